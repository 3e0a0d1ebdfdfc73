"""Keeps the fields that a newer class has written and this node's class lacks, and writes them back. No I/O.

They are kept beside the objects, by identity, so a program cannot see them. A copy of an object, as by
``dataclasses.replace``, has them too, and a newly constructed object never does.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Any

from orbit_net._base.strict_json import write_json
from orbit_net._cluster.actors.chain import calling
from orbit_net._cluster.actors.durable import tags
from orbit_net._cluster.actors.durable.conversion import Mismatch, Visitor, visiting, visitor
from orbit_net._cluster.actors.durable.copies import track_copies

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._cluster.actors.durable.conversion import Shape


class UnknownFields(Visitor):
    """The objects that one turn has read, with their unknown fields."""

    __slots__ = ("_objects", "_unknown")

    def __init__(self) -> None:
        self._objects: dict[int, Any] = {}
        self._unknown: dict[int, tuple[Any, Shape, Any]] = {}
        """By identity: the object, which keeps that identity in use, its shape and its unknown fields."""

    @property
    def objects(self) -> Iterable[Any]:
        """All objects that were read."""
        return self._objects.values()

    def clear_objects(self) -> None:
        """Empty :attr:`objects`. Their unknown fields are kept."""
        self._objects.clear()

    def keeps_unknown(self) -> bool:
        """Return whether any object has unknown fields."""
        return bool(self._unknown)

    def names(self) -> set[str]:
        """Return the unknown fields as ``Class.field``."""
        return {
            f"{shape.kind.__name__}.{name}"
            for _, shape, unknown in self._unknown.values()
            for name in (unknown if isinstance(unknown, dict) else ["…"])
        }

    def decoded(self, shape: Shape, value: Any, unknown: Any) -> None:
        """Record an object."""
        self._objects[id(value)] = value
        if unknown is not None:
            self._unknown[id(value)] = value, shape, unknown
            track_copies(shape.kind, _on_copy)

    def pass_on(self, original: Any, successor: Any) -> None:
        """Give the unknown fields of an object to another of its class, unless that has its own."""
        if (kept := self._unknown.get(id(original))) is not None and type(successor) is type(original):
            self._unknown.setdefault(id(successor), (successor, *kept[1:]))

    def encoded(self, shape: Shape, value: Any, written: Any) -> None:
        """Add the unknown fields to an object's JSON."""
        if id(value) in self._unknown:
            _restore(written, self._unknown[id(value)][2])

    def encode_state(self, encode: Callable[[Any], Any], original: Any, state: Any) -> Any:
        """Return the JSON of a state. ``original`` is the one that was read, whose fields pass to any successor."""
        self.pass_on(original, state)
        return visiting(self, encode, state)


def _on_copy(original: Any, copy: Any) -> None:
    # During a conversion, a constructor may copy its fields.
    unknown = visitor.get() or getattr(calling.get(), "unknown", None)
    if isinstance(unknown, UnknownFields):
        unknown.pass_on(original, copy)


def _restore(written: Any, unknown: Any) -> None:
    tags.latest[0] = object()  # the fields may have tags
    if isinstance(unknown, MessageRest):
        unknown.restore(written)
    elif isinstance(written, list):
        written.extend(unknown)
    else:
        written.update(unknown)


class MessageRest:
    """The parts of a message's ProtoJSON that parsing has dropped, at any depth. ``known`` is the JSON of the rest."""

    def __init__(self, stored: Any, known: Any) -> None:
        self._own: dict[str, Any] = {}
        self._inside: dict[Any, MessageRest] = {}
        self._items: list[str] = []
        if isinstance(stored, dict) and isinstance(known, dict):
            spellings = set(map(_spelling, known))
            self._own = {name: one for name, one in stored.items() if _spelling(name) not in spellings}
            self._inside = {name: MessageRest(one, known[name]) for name, one in stored.items() if name in known}
        elif isinstance(stored, list) and isinstance(known, list):
            if len(stored) != len(known):
                raise Mismatch("a repeated field has an enum value that this node's class lacks")
            self._inside = dict(enumerate(map(MessageRest, stored, known)))
            self._items = list(map(write_json, known))
        self._inside = {step: rest for step, rest in self._inside.items() if rest}

    def __bool__(self) -> bool:
        return bool(self._own or self._inside)

    def restore(self, written: Any) -> None:
        """Add the parts to new JSON of the message. An item is recognised by its content, or else by its index."""
        if isinstance(written, dict):
            spellings = set(map(_spelling, written))
            for name, rest in self._inside.items():
                rest.restore(written.get(name))
            written.update({name: one for name, one in self._own.items() if _spelling(name) not in spellings})
        elif isinstance(written, list) and self._inside:
            positions = defaultdict[str, list[int]](list)
            for index in reversed(range(len(written))):
                positions[write_json(written[index])].append(index)
            moved = [positions[text].pop() if positions[text] else None for text in self._items]
            changed = {index for left in positions.values() for index in left}
            # With as many items as before and none moved, an item that differs was changed in place.
            in_place = len(written) >= len(moved) and all(new in (None, old) for old, new in enumerate(moved))
            for old, rest in self._inside.items():
                if (new := moved[old]) is not None:
                    rest.restore(written[new])
                elif in_place and old in changed:
                    rest.restore(written[old])


def without_dropped_names(stored: Any, known: Any) -> Any:
    """Return a message's JSON in which each string that parsing has dropped is replaced by an invalid value.

    Parsing drops unknown enum values like unknown fields. With this it fails for the first, and ignores the second.
    """
    if isinstance(stored, list) and isinstance(known, list):
        return list(map(without_dropped_names, stored, known))
    if not (isinstance(stored, dict) and isinstance(known, dict)):
        return stored
    kept = {_spelling(name): one for name, one in known.items()}

    def replaced(name: str, one: Any) -> Any:
        if _spelling(name) in kept:
            return without_dropped_names(one, kept[_spelling(name)])
        names = one.values() if isinstance(one, dict) else one if isinstance(one, list) else [one]
        return [[None]] if any(isinstance(part, str) and part.isidentifier() for part in names) else one

    return {name: replaced(name, one) for name, one in stored.items()}


def _spelling(name: str) -> str:
    """Return what the two spellings of a field's name in ProtoJSON have in common."""
    return name.replace("_", "").lower()
