"""Finds the parts of a state object, and the attributes of an actor that refer to one. No I/O.

Each turn has a state object of its own. So after ``self.items = self.state.items``, a later turn's change of
``self.items`` would not be saved.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, MutableMapping, MutableSequence
from enum import Enum
from typing import TYPE_CHECKING, Any

from orbit_net._actors.classes.encoding.message_fields import is_google

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


def parts_of(state: Any) -> Iterator[Any]:
    """Yield the containers, dataclasses and messages within a state, each once."""
    left = [state]
    seen: dict[int, Any] = {}  # keeps each identity in use: Google's messages create their parts on demand
    while left:
        value = left.pop()
        if id(value) not in seen and (children := _children(value)) is not None:
            seen[id(value)] = value
            left += children
            yield value


def _children(value: Any) -> Iterable[Any] | None:
    """Return the values directly within a value, or None for one without parts."""
    if isinstance(value, (str, int, float, type, Enum)) or value is None:
        return None
    if isinstance(value, (list, tuple, set, frozenset)):
        return value
    if dataclasses.is_dataclass(value):
        return [getattr(value, field.name, None) for field in dataclasses.fields(value)]
    if isinstance(value, Mapping):
        return value.values()
    if isinstance(value, MutableSequence):
        return value
    if is_google(type(value)):  # a proxy has every attribute
        return _google_fields(value)
    return None


def _google_fields(message: Any) -> list[Any]:
    """Return the fields of a message, except unset messages, which may nest without end."""
    return [
        getattr(message, field.name)
        for field in message.DESCRIPTOR.fields
        if not field.has_presence or message.HasField(field.name)
    ]


def _is_mutable(part: Any) -> bool:
    if dataclasses.is_dataclass(part):
        return not part.__dataclass_params__.frozen  # type: ignore[union-attr]
    return isinstance(part, (set, MutableSequence, MutableMapping)) or is_google(type(part))


def _may_be_part(kind: type) -> bool:
    containers = (tuple, set, frozenset, Mapping, MutableSequence)
    return issubclass(kind, containers) or dataclasses.is_dataclass(kind) or is_google(kind)


def attribute_within(actor: object, state: Any) -> str | None:
    """Return the name of an attribute through which the actor could change ``state``, or None."""
    # Only the type of an attribute is read: its value may be any object, such as a dead proxy.
    names = {id(value): name for name, value in vars(actor).items() if _may_be_part(type(value))}
    if not names:
        return None
    for part in parts_of(state):
        if id(part) in names and any(map(_is_mutable, parts_of(part))):
            return names[id(part)]
    return None
