"""Recognises the default factories that read the clock, such as ``date.today``. No I/O.

A default that differs each time is saved by the first turn that sees it. Comparing samples finds a new UUID, but not a
date, which is the same in every sample and different tomorrow. So these factories are recognised by what they call.
"""

from __future__ import annotations

import dataclasses
import time
from datetime import date
from types import FunctionType
from typing import Any, Final

_CLOCK_METHODS: Final = frozenset({"today", "now", "utcnow"})
_DEPTH: Final = 4
"""Levels of helper functions and nested dataclasses that are searched. The limit also ends a recursion."""


def reads_clock(factory: Any, depth: int = _DEPTH) -> bool:
    """Return whether calling a function or a dataclass without arguments is known to read the clock."""
    if depth < 0:
        return False
    if type(factory) is FunctionType:
        names = factory.__code__.co_names
        used = [factory.__globals__.get(name) for name in names]
        if not _CLOCK_METHODS.isdisjoint(names) or any(one is time or one is time.time for one in used):
            return True
        helpers = (one for one in used if type(one) is FunctionType and one.__module__ == factory.__module__)
        return any(reads_clock(helper, depth - 1) for helper in helpers)
    if isinstance(factory, type) and dataclasses.is_dataclass(factory):
        return any(reads_clock(field.default_factory, depth - 1) for field in dataclasses.fields(factory))
    owner = getattr(factory, "__self__", None)
    return isinstance(owner, type) and issubclass(owner, date) and factory.__name__ in _CLOCK_METHODS
