"""Keeps the fields that a newer class has written and this node's class lacks, and writes them back. No I/O.

They are kept beside the objects, by identity, so a program cannot see them. An object that a turn replaces with a
modified copy, as by ``dataclasses.replace``, passes them to that copy.
"""

from __future__ import annotations

from collections import defaultdict
from enum import Enum
from typing import TYPE_CHECKING, Any

from orbit_net._base.strict_json import write_json
from orbit_net._cluster.actors.durable import tags
from orbit_net._cluster.actors.durable.conversion import Mismatch, Visitor, visiting

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._cluster.actors.durable.conversion import Shape


class UnknownFields(Visitor):
    """The objects that one turn has read, with their unknown fields."""

    __slots__ = ("_new", "_objects", "_unknown", "_written")

    def __init__(self) -> None:
        self._objects: dict[int, Any] = {}
        self._unknown: dict[int, tuple[Shape, Any]] = {}
        self._written: set[int] = set()
        self._new: list[tuple[Shape, Any]] | None = None
        """While the state is written: the objects that were not read."""

    @property
    def objects(self) -> Iterable[Any]:
        """All objects that were read."""
        return self._objects.values()

    def keeps_unknown(self) -> bool:
        """Return whether any object has unknown fields."""
        return bool(self._unknown)

    def names(self) -> set[str]:
        """Return the unknown fields as ``Class.field``."""
        return {
            f"{shape.kind.__name__}.{name}"
            for shape, unknown in self._unknown.values()
            for name in (unknown if isinstance(unknown, dict) else ["…"])
        }

    def decoded(self, shape: Shape, value: Any, unknown: Any) -> None:
        """Record an object."""
        self._objects[id(value)] = value
        if unknown is not None:
            self._unknown[id(value)] = shape, unknown

    def encoded(self, shape: Shape, value: Any, written: Any) -> None:
        """Add the unknown fields to an object's JSON."""
        if id(value) in self._unknown:
            self._written.add(id(value))
            _restore(written, self._unknown[id(value)][1])
        elif self._new is not None and id(value) not in self._objects:
            self._new.append((shape, value))

    def encode_state(self, encode: Callable[[Any], Any], original: Any, state: Any) -> Any:
        """Return the JSON of a state. ``original`` is the one that was read, whose fields pass to any successor."""
        if state is not original and id(original) in self._unknown and id(state) not in self._unknown:
            self.decoded(self._unknown[id(original)][0], state, self._unknown[id(original)][1])
        self._written, self._new = {id(original)}, []
        try:
            written = visiting(self, encode, state)
            new = self._new
        finally:
            self._new = None
        return visiting(self, encode, state) if new and self._pass_on(new) else written

    def _pass_on(self, new: list[tuple[Shape, Any]]) -> bool:
        """Give the fields of each removed object to its modified copy, and return whether there was any.

        A copy has some of the very same field values. Small integers and the like are the same everywhere, so they
        count only for an object that has no other values.
        """
        sharing = defaultdict[tuple[type, str, int], list[Any]](list)
        for shape, value in reversed(new):
            for name, part in _parts(shape, value):
                sharing[shape.kind, name, id(part)].append(value)
        passed = False
        for identity, (shape, unknown) in list(self._unknown.items()):
            if identity in self._written:
                continue
            parts = _parts(shape, self._objects[identity])
            evidence = [(name, part) for name, part in parts if not _is_interned(part)] or parts
            for candidates in sorted((sharing[shape.kind, name, id(part)] for name, part in evidence), key=len):
                while candidates and id(candidates[-1]) in self._objects:
                    candidates.pop()
                if candidates:
                    self.decoded(shape, candidates.pop(), unknown)
                    passed = True
                    break
        return passed


def _parts(shape: Shape, value: Any) -> list[tuple[str, Any]]:
    if isinstance(value, dict):
        return list(value.items())
    if isinstance(value, (list, tuple)):
        return list(zip(shape.fields or (), value, strict=False))
    names: Any = shape.fields or getattr(value, "__dataclass_fields__", ())
    return [(name, getattr(value, name, None)) for name in names]


def _is_interned(value: Any) -> bool:
    if isinstance(value, (str, bytes, tuple)):
        return len(value) <= (0 if isinstance(value, tuple) else 1)
    return value is None or isinstance(value, Enum) or (isinstance(value, int) and -5 <= value <= 256)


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
