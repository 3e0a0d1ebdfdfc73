"""Keeps most garbage collections out of the loop's thread.

CPython runs a garbage collection in whichever thread allocates the object that crosses a threshold. That is usually the
event loop's thread, which allocates most objects.

A collection runs finalizers, and in the loop's thread a finalizer delays all calls. A finalizer can also deadlock
there. Suppose that a thread holds a lock while it waits for a call of the blocking API. If a finalizer in the loop's
thread needs that lock, the loop stops, and the call never finishes.

So when a collection is nearly due, a caller of the blocking API triggers the collection in its own thread, before the
loop's thread can.
"""

from __future__ import annotations

import gc
import sys
from typing import Final

_HEADROOM: Final = 350
"""Objects that the loop may allocate for a call without causing a collection."""
_COUNTS_OBJECTS: Final = sys.implementation.name == "cpython"


class _Counted:
    """An object that the collector counts. Lists and tuples may come from a free list, which it does not count."""

    __slots__ = ("_reference",)


def collect_here_if_due() -> None:
    """Make a collection that is nearly due happen in this thread, by the collector's own rules."""
    if _COUNTS_OBJECTS:
        threshold = gc.get_threshold()[0]
        left = threshold - gc.get_count()[0]
        if threshold and left < _HEADROOM and gc.isenabled():
            _ = [_Counted() for _ in range(left + 1)]
