"""The base class of the events that :mod:`orbit_net.observe` delivers, and their dataclass decorator."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, TypeVar, dataclass_transform

from orbit_net._base.observe.topics import Topics
from orbit_net._base.public import set_module

Kind = TypeVar("Kind")


@set_module("orbit_net.observe")
class Event:
    """The base class of observer events. Events are dataclasses; do not modify them.

    Times are in seconds and sizes in bytes. ``topics`` names the groups of related events that the library starts to
    emit once this class has a subscriber.
    """

    __slots__ = ()
    topics: ClassVar[tuple[str, ...]] = Topics.__slots__


@dataclass_transform(frozen_default=True)
def event(kind: type[Kind]) -> type[Kind]:
    """Make an event class a slotted dataclass that type checkers treat as frozen.

    It is not frozen at run time, which would make creating events several times slower.
    """
    return dataclass(slots=True)(kind)
