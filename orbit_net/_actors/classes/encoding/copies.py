"""Detects when a dataclass or named tuple is copied, so that saving the copy loses no stored data.

Suppose that a newer version of the class ``Invoice`` has saved an invoice with the fields ``id``, ``customer`` and
``tax``. This node's version of the class does not define ``tax``. The node still keeps the value of ``tax`` for the
decoded object, and writes it back when it saves that object. Such a field is called an *unknown field*.

If ``old`` is the decoded invoice, ``replace(old, id=2)`` is a copy, and must keep the unknown fields of ``old``.
``Invoice(2, old.customer)`` is a new object, and must not get them. The two results can be equal, so comparing values
cannot distinguish them.

So this module observes the copying itself. Once an object is read with unknown fields, the module wraps the methods of
its class that take part in copying, such as ``__copy__``. Other classes are left as they are.

A copy that bypasses the wrapped methods does not get the unknown fields. If such a copy replaces the original in the
state, the node logs a warning when it saves the state.

This module performs no I/O, and only :mod:`unknown_fields` uses it.
"""

from __future__ import annotations

import copy
import copyreg
import dataclasses
import inspect
from functools import wraps
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

if TYPE_CHECKING:
    from collections.abc import Callable

    Report = Callable[[Any, Any], None]

_MAX_FRAMES: Final = 8
"""The frames of a metaclass's ``__call__``, with its bases and decorators, that may separate it from ``replace``."""

_tracked: Final = WeakSet[type]()


def track_copies(kind: Any, report: Report) -> None:
    """Call ``report(original, copy)`` for each later copy of an instance. No effect the second time for a class."""
    if kind in _tracked or not (issubclass(kind, tuple) or dataclasses.is_dataclass(kind)):
        return
    _tracked.add(kind)
    wrappers = {"__copy__": _copier, "__deepcopy__": _copier}
    wrappers |= {"_replace": _copier, "__replace__": _copier} if issubclass(kind, tuple) else {"__init__": _constructor}
    for name, wrap in wrappers.items():
        if (method := getattr(kind, name, _DEFAULTS.get(name))) is not None:
            type.__setattr__(kind, name, wraps(method)(wrap(method, report)))


def _copier(method: Any, report: Report) -> Any:
    def make(self: Any, /, *positional: Any, **named: Any) -> Any:
        made = method(self, *positional, **named)
        report(self, made)
        return made

    return make


def _constructor(method: Any, report: Report) -> Any:
    def initialize(self: Any, /, *positional: Any, **named: Any) -> None:
        original = _replaced(type(self))
        method(self, *positional, **named)
        if original is not None:
            report(original, self)

    return initialize


def _replaced(kind: type) -> Any:
    """Return the object whose ``dataclasses.replace`` has called the running constructor, or None.

    That function calls nothing on the original, its first argument, so only its frame has it.
    """
    frame = inspect.currentframe()
    frame = frame and frame.f_back
    for _ in range(1 if type(kind).__call__ is type.__call__ else _MAX_FRAMES):
        frame = frame and frame.f_back
        if frame is None or frame.f_globals is globals():  # the constructor of another object
            break
        if frame.f_globals is vars(dataclasses) and frame.f_code.co_name in ("replace", "_replace"):
            return frame.f_locals[frame.f_code.co_varnames[0]]
    return None


class _Recipe:
    """Lets the module ``copy`` treat an object as if its class had neither ``__copy__`` nor ``__deepcopy__``."""

    def __init__(self, original: Any, memo: dict[int, Any]) -> None:
        self._original = original
        self._memo = memo

    def __reduce_ex__(self, protocol: Any) -> Any:
        original, reduce = self._original, copyreg.dispatch_table.get(type(self._original))
        recipe = reduce(original) if reduce else original.__reduce_ex__(protocol)
        if isinstance(recipe, str):  # a singleton
            return lambda: original, ()

        def make(*arguments: Any) -> Any:
            made = self._memo[id(original)] = recipe[0](*arguments)  # for its parts that refer back to it
            return made

        return make, *recipe[1:]


_DEFAULTS: Final[dict[str, Any]] = {
    "__copy__": lambda self: copy.copy(_Recipe(self, {})),
    "__deepcopy__": lambda self, memo: copy.deepcopy(_Recipe(self, memo), memo),
}
