"""Notices copies of dataclasses and named tuples, so that unknown fields pass to a copy and to nothing else. No I/O.

No comparison of values distinguishes ``replace(old, id=2)`` from ``Invoice(2, old.customer)``. So a class that is read
with unknown fields gets wrappers around the methods that copying calls. Other classes are left as they are.
"""

from __future__ import annotations

import copy
import dataclasses
import sys
from functools import wraps
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

if TYPE_CHECKING:
    from collections.abc import Callable

    Report = Callable[[Any, Any], None]

_tracked: Final = WeakSet[type]()


def track_copies(kind: Any, report: Report) -> None:
    """Call ``report(original, copy)`` for each later copy of an instance. No effect the second time for a class."""
    if kind in _tracked or not (issubclass(kind, tuple) or dataclasses.is_dataclass(kind)):
        return
    _tracked.add(kind)
    wrappers = {"__reduce_ex__": _reducer, "__copy__": _copier, "__deepcopy__": _copier}
    wrappers |= {"_replace": _copier, "__replace__": _copier} if issubclass(kind, tuple) else {"__init__": _constructor}
    for name, wrap in wrappers.items():
        if (method := getattr(kind, name, None)) is not None:
            setattr(kind, name, wraps(method)(wrap(method, report)))


def _copier(method: Any, report: Report) -> Any:
    def make(self: Any, /, *positional: Any, **named: Any) -> Any:
        made = method(self, *positional, **named)
        report(self, made)
        return made

    return make


def _constructor(method: Any, report: Report) -> Any:
    def initialize(self: Any, /, *positional: Any, **named: Any) -> None:
        method(self, *positional, **named)
        caller = sys._getframe().f_back  # noqa: SLF001 - replace() calls nothing on the original, its first argument
        if caller and caller.f_globals is vars(dataclasses) and caller.f_code.co_name in ("replace", "_replace"):
            report(caller.f_locals[caller.f_code.co_varnames[0]], self)

    return initialize


def _reducer(method: Any, report: Report) -> Any:
    def reduce(self: Any, protocol: int) -> Any:
        recipe = method(self, protocol)
        caller = sys._getframe().f_back  # noqa: SLF001 - pickle calls this too, and must get the plain recipe
        if caller is None or caller.f_globals is not vars(copy) or isinstance(recipe, str):
            return recipe

        def make(*arguments: Any) -> Any:
            made = recipe[0](*arguments)
            report(self, made)
            return made

        return make, *recipe[1:]

    return reduce
