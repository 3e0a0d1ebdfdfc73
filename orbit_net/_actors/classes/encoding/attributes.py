"""Checks the attributes of a state's dataclasses that are not fields, and so are not saved. No I/O.

For example, ``__post_init__`` may compute an attribute ``total`` from the fields. Such a derived attribute is allowed,
because the constructor computes it again whenever the state is read. But suppose that a turn sets ``total`` to a value
that the constructor would not compute. That change would be lost without notice, so the turn fails.
"""

from __future__ import annotations

import dataclasses
import inspect
from contextlib import suppress
from contextvars import ContextVar
from copy import deepcopy
from enum import Enum
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

_CONTAINERS: Final = (list, dict, set)


def shared_attributes(kind: Any) -> dict[str, Any]:
    """Return copies of the containers that look like fields but have no annotation, such as ``tags = []``.

    All instances, and so all actors, would share them. Each instance that is read gets its own instead.
    """
    annotated = {name for one in kind.__mro__ for name in inspect.get_annotations(one)}
    found = {}
    for name in dir(kind):
        value = inspect.getattr_static(kind, name, None)
        if type(value) in _CONTAINERS and not (name in annotated or name.isupper() or name.startswith("_")):
            with suppress(Exception):  # it holds objects that cannot be state
                if (copy := deepcopy(value)) == value:
                    found[name] = copy
    return found


class Derived:
    """The attributes that constructors have set on the ``objects`` of a state that was just read."""

    __slots__ = ("_names", "_values")

    def __init__(self, objects: Iterable[Any]) -> None:
        self._values: dict[tuple[int, str], tuple[Any, Any]] = {}
        self._names: set[tuple[type, str]] = set()
        for one in objects:
            if dataclasses.is_dataclass(one) and hasattr(one, "__dict__"):
                for name in vars(one).keys() - one.__dataclass_fields__.keys():
                    value = vars(one)[name]
                    self._values[id(one), name] = value, _outline(value)
                    self._names.add((type(one), name))

    def is_unchanged(self, owner: Any, name: str, value: Any) -> bool:
        """Return whether an attribute is as it was read."""
        read = self._values.get((id(owner), name))
        return read is not None and read[0] is value and read[1] == _outline(value)

    def is_link(self, owner: Any, name: str, value: Any) -> bool:
        """Return whether an attribute refers to a dataclass, and constructors set it on others of the owner's class."""
        return dataclasses.is_dataclass(value) and (type(owner), name) in self._names


derived: Final[ContextVar[Derived | None]] = ContextVar("orbit_net_derived", default=None)
"""Set while a state with such attributes is written."""


def _outline(value: Any) -> Any:
    """Return a copy of nested containers, with the objects in them as they are."""
    if isinstance(value, dict):
        return {key: _outline(one) for key, one in value.items()}
    return [*map(_outline, value)] if isinstance(value, list) else set(value) if isinstance(value, set) else value


def is_kept(owner: Any, name: str, copy: Any) -> bool:
    """Return whether saving ``owner`` loses nothing in an attribute. ``copy`` is what reading it would give."""
    mine, other, read = getattr(owner, name), getattr(copy, name, dataclasses.MISSING), derived.get()
    if isinstance(inspect.getattr_static(type(owner), name, None), cached_property):
        return True
    if other is dataclasses.MISSING and read is not None and read.is_link(owner, name, mine):
        return True  # such as the parent, which the parent's constructor sets
    try:
        if (read is not None and read.is_unchanged(owner, name, mine)) or mine == other:
            return True
    except (TypeError, ValueError):  # an array, whose comparison has no truth value
        return type(mine) is type(other)
    # An object without a value to compare, such as a lock.
    has_value = isinstance(mine, Enum) or any("__eq__" in vars(kind) for kind in type(mine).__mro__[:-1])
    return type(mine) is type(other) and not has_value
