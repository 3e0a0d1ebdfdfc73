"""Notices assignments to the fields of some dataclass instances, including those that change nothing. No I/O.

Suppose that a class has the new field ``limit: int = 10``, which an actor's record does not have yet. The assignment
``state.limit = 10`` leaves the object unchanged. The value must still be saved: a later version of the class may have
another default, and the actor must keep its 10.

So while a turn works on a state that has such unstored fields, the state's classes get a ``__setattr__`` that reports
each assignment to the turn. A state whose fields are all stored needs no such hook.
"""

from __future__ import annotations

import dataclasses
from threading import RLock
from typing import TYPE_CHECKING, Any, Final

import betterproto2

if TYPE_CHECKING:
    from collections.abc import Iterable

_lock: Final = RLock()
_watches: Final[dict[int, Watch]] = {}
"""By the identity of the watched object."""
_hooked: Final[dict[type, tuple[int, Any]]] = {}
"""By class, the number of its watches and its own ``__setattr__``, if it has one."""


class Watch:
    """Sets ``assigned`` when a field of one of ``objects`` is assigned, until :meth:`close`."""

    __slots__ = ("_kinds", "_objects", "assigned")

    def __init__(self, objects: Iterable[Any]) -> None:
        self.assigned = False
        self._objects = [one for one in objects if _is_mutable(type(one))]
        self._kinds = set(map(type, self._objects))
        with _lock:
            _watches.update(dict.fromkeys(map(id, self._objects), self))
            for kind in self._kinds:
                count, own = _hooked.get(kind) or (0, _hook(kind))
                _hooked[kind] = count + 1, own

    def close(self) -> None:
        """Stop watching, and restore the classes that no other turn watches. May be called again."""
        with _lock:
            while self._objects:
                _watches.pop(id(self._objects.pop()), None)
            while self._kinds:
                kind = self._kinds.pop()
                count, own = _hooked.pop(kind)
                if count > 1:
                    _hooked[kind] = count - 1, own
                elif own is None:
                    del kind.__setattr__
                else:
                    kind.__setattr__ = own  # type: ignore[method-assign]


def _is_mutable(kind: Any) -> bool:
    # The defaults of a protobuf message never change.
    is_ours = dataclasses.is_dataclass(kind) and not issubclass(kind, betterproto2.Message)  # type: ignore[arg-type]
    return is_ours and not kind.__dataclass_params__.frozen


def _hook(kind: Any) -> Any:
    """Install the reporting ``__setattr__``, and return the one that it replaces in the class itself."""
    own, fields = vars(kind).get("__setattr__"), kind.__dataclass_fields__

    def report(self: Any, name: str, value: Any) -> None:
        if own is None:
            super(kind, self).__setattr__(name, value)
        else:
            own(self, name, value)
        if (watch := _watches.get(id(self))) is not None and name in fields:
            watch.assigned = True

    kind.__setattr__ = report
    return own
