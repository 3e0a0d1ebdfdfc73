"""What all events have in common."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, TypeVar, dataclass_transform

from orbit_net._base.observe.topics import Topics
from orbit_net._base.public import set_module

Kind = TypeVar("Kind")


@set_module("orbit_net.observe")
class Occurrence:
    """Something that has happened: a dataclass that is not to be changed. Times are in seconds, sizes in bytes.

    ``topics`` are those that have to be observed for it to be told: all of them, for whoever asks for this class.
    """

    __slots__ = ()
    topics: ClassVar[tuple[str, ...]] = Topics.__slots__


@dataclass_transform(frozen_default=True)
def event(kind: type[Kind]) -> type[Kind]:
    """Make a dataclass of an event, with slots; for type checkers it is frozen.

    At run time it is not: to make one of thirteen fields took 2.6 µs then, and takes 0.4 µs so, and each call has some.
    """
    return dataclass(slots=True)(kind)
