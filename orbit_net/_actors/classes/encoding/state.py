"""Converts between an actor's state as JSON text and the state object that a turn works on. No I/O.

Between turns, an activation keeps its state only as JSON text. Each turn decodes a new object from that text. This has
three consequences:

- The next turn sees exactly the state that a new activation would see.
- A failed turn leaves no change behind, because its object is discarded.
- No state object is shared with another turn or actor.

``self.state`` is available in methods, ``on_activate`` and ``on_deactivate``.

The state is saved by value. So if it refers to one object twice, the next turn sees two separate objects.

The runtime saves only state that would be read back unchanged. If a turn leaves any of the following in the state, it
saves nothing, and fails with an error that names the field:

- A value that does not fit its annotation.
- A value or dictionary key that, once saved and read back, would not equal the original.
- A dictionary key that is not a string, in a field annotated with ``Any``.
- A value that the class's ``__post_init__`` rejects or changes.
- A new object in place of one that has a field from newer code (see :mod:`.unknown_fields`).
- An attribute that is not a field, such as ``paid = False`` without an annotation.

Two kinds of attribute are allowed although they are not fields. One is a ``cached_property``. The other is an attribute
that ``__post_init__`` derives from the fields, as long as it has the value that loading the state would give it.

A field's default value is not saved until the actor's state first changes. The first turn that changes any field saves
the defaults too. Assigning a field counts as a change here, even if the field keeps its value.

For example, take a state class with ``limit: int = 100``, and an actor whose methods have only read the state. Nothing
is stored for ``limit``, so if you change the default to 200, that actor shows 200.

A default that differs each time, such as ``default_factory=uuid4``, is saved even if the state does not change. It is
saved by the first turn that uses the state and is not ``@reentrant``. A default that changes rarely, such as
``date.today``, counts as constant, with a warning only if it changes while the node runs. Assign such a field in a
method.
"""

from __future__ import annotations

import logging
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._actors.classes.encoding import tags
from orbit_net._actors.classes.encoding.assignments import Watch
from orbit_net._actors.classes.encoding.attributes import Derived, derived
from orbit_net._actors.classes.encoding.conversion import Mismatch, below, visiting, within
from orbit_net._actors.classes.encoding.parts import parts_of
from orbit_net._actors.classes.encoding.unknown_fields import UnknownFields
from orbit_net._actors.classes.encoding.values import Converters
from orbit_net._base.strict_json import read_own_json, write_unicode_json, write_value_json

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from orbit_net._actors.classes.encoding.conversion import Visitor

_log: Final = logging.getLogger("orbit_net.messaging")

_SAMPLES: Final = 32
"""Default values that must be equal to count as constant. A random choice often gives the same one twice."""
_SAMPLED: Final = 1 << 18
"""Characters of stored state that may be converted for that."""
_MAX_REPORTED: Final = 256
"""Maximum unknown fields that are logged per actor class."""


class Defaults(Enum):
    """Whether a state's text has default values that its record does not have yet."""

    NONE = auto()
    CONSTANT = auto()
    """They are saved by the first turn that changes or assigns anything."""
    GENERATED = auto()
    """They differ each time, like a new UUID, so the first turn that sees them saves them."""


COMPLETE: Final = Defaults.NONE
_CONSTANT: Final = Defaults.CONSTANT


class StoredState(NamedTuple):
    """The JSON of a state in the current schema, and that of its tags or nothing.

    ``unknown`` names the unknown fields of a state that comes from a record, as ``Class.field``.
    """

    text: str
    tags: str = ""
    defaults: Defaults = Defaults.NONE
    unknown: frozenset[str] = frozenset()


def stored_json(value: Any, *, may_be_deep: bool = True) -> str:
    """Return the JSON of a part of a record, leaving room for the three levels of nesting around it."""
    try:
        return write_value_json([[[value]]])[3:-3] if may_be_deep else write_value_json(value, may_be_deep=False)
    except ValueError as error:
        raise Mismatch(str(error), _path_of_invalid(value)) from None


def _path_of_invalid(value: Any) -> str:
    """Return the path of the field that JSON cannot hold, down to the first array."""
    for name, part in value.items() if isinstance(value, dict) else ():
        try:
            stored_json(part)
        except Mismatch as error:
            return f".{name:.80}{error.path}"
        except RecursionError:
            return f".{name:.80}"
    return ""


class StateCodec:
    """Converts the state of one actor class. Its methods raise :class:`Mismatch`."""

    def __init__(self, kind: type, actor_name: str) -> None:
        self._kind = kind
        self._actor_name = actor_name
        converters = Converters(stored=True)
        self._encode, self._decode, *_ = converters.of(kind)
        self._may_be_deep = converters.is_unbounded
        self.has_constructors = converters.has_constructors
        self._default = self._write_new(kind())
        self._generates = any(self._write_new(kind()) != self._default for _ in range(_SAMPLES))
        """Whether two default states have ever differed."""
        self._reported: set[str] = set()

    def write(self, state: Any, unknown: UnknownFields | None = None, original: Any = None) -> StoredState:
        """Return the text of a state. ``unknown`` has the fields that were read with ``original``."""
        before = tags.latest[0]
        try:
            if unknown is None or not unknown.keeps_unknown():
                written = self._encode(state)
            else:
                written, replaced = unknown.encode_state(self._encode, original, state)
                self._report_replaced(replaced)
            text = stored_json(written, may_be_deep=self._may_be_deep)
            tree = None if tags.latest[0] is before else tags.tags_of(written)
            return StoredState(text, "" if tree is None else stored_json(tree))
        except (Mismatch, RecursionError) as error:
            raise below("state", error) from None

    def _report_replaced(self, names: set[str]) -> None:
        for name in sorted(names):
            if self._is_new(f"replaced {name}"):
                text = (
                    "%s has replaced an object that had the unknown field %s, and the new one does not have it; "
                    "if that is meant as a copy, change the object in place"
                )
                _log.warning(text, self._actor_name, name)

    def read(self, stored: StoredState, unknown: Visitor | None = None) -> Any:
        """Return a new object. Without ``unknown``, a field that the class does not have is an error."""
        data = read_own_json(stored.text)
        try:
            if stored.tags:
                data = tags.with_tags(data, read_own_json(stored.tags))
            return self._decode(data) if unknown is None else visiting(unknown, self._decode, data)
        except (Mismatch, RecursionError) as error:
            raise below("state", error) from None

    def default(self) -> StoredState:
        """Return the state of an actor that has none stored."""
        text, tree, *_ = self._write_new(self._kind())
        if not self._generates and (text != self._default.text or tree != self._default.tags):
            self._generates = True
            line = (
                "the default state of %s has changed, so actors that have only read theirs now see other values; "
                "to save a default, assign it"
            )
            _log.warning(line, self._actor_name)
        return StoredState(text, tree, Defaults.GENERATED if self._generates else Defaults.CONSTANT)

    def fields_among(self, names: list[str]) -> list[str]:
        """Return those of ``names`` that the default state has as stored fields."""
        default = read_own_json(self._default.text)
        return [name for name in names if name in default] if isinstance(default, dict) else []

    def completed(self, data: Any) -> StoredState:
        """Return the JSON value of a record as the class would write it: checked, tagged and with all defaults."""
        stored = self._rewritten(data)
        try:
            is_complete = stored.text == write_unicode_json(data)
        except (TypeError, ValueError):  # from an upgrade step
            is_complete = False
        if is_complete:
            return stored
        samples = min(_SAMPLES, 1 + _SAMPLED // len(stored.text)) if self._generates else 1
        is_constant = all(stored == self._rewritten(data) for _ in range(samples))
        return stored._replace(defaults=Defaults.CONSTANT if is_constant else Defaults.GENERATED)

    def known(self, data: Any) -> Any:
        """Return the JSON value of a record with all defaults, and without the fields that the class lacks."""
        return read_own_json(self._write_new(self.decoded(data)).text)

    def decoded(self, data: Any, unknown: Visitor | None = None) -> Any:
        """Return a new object for the JSON value of a record. The fields that the class lacks go to ``unknown``."""
        return visiting(unknown or UnknownFields(), within, "state", self._decode, data)

    def copied(self, data: Any, unknown: Visitor) -> Any:
        """Do what :meth:`decoded` does, for an ``unknown`` that needs to see only the objects with such fields."""
        try:
            return self._decode(data)  # a visitor would turn the compiled converters off
        except (Mismatch, RecursionError):
            return self.decoded(data, unknown)

    def rewritten_if_known(self, data: Any) -> StoredState | None:
        """Return a JSON value as the class would write it, or None if that needs a visitor, as for an unknown field."""
        if self.has_constructors:
            return None
        try:
            return self.write(self._decode(data))
        except (Mismatch, RecursionError):
            return None

    def _rewritten(self, data: Any) -> StoredState:
        unknown = UnknownFields()
        state = self.decoded(data, unknown)
        names = frozenset(unknown.names())
        for name in sorted(names):
            if self._is_new(name):
                text = "the stored state of %s has the unknown field %s, which is kept as it is"
                _log.warning(text, self._actor_name, name)
        stored = self.write_derived(Derived(unknown.objects), state, unknown, state)
        return stored._replace(unknown=names) if names else stored

    def _write_new(self, state: Any) -> StoredState:
        """Write a state that only constructors have touched."""
        return self.write_derived(Derived(parts_of(state)), state) if self.has_constructors else self.write(state)

    def write_derived(
        self, attributes: Derived, state: Any, unknown: UnknownFields | None = None, original: Any = None
    ) -> StoredState:
        """Write a state, which may have the ``attributes`` that its constructors have set."""
        token = derived.set(attributes)
        try:
            return self.write(state, unknown, original)
        finally:
            derived.reset(token)

    def _is_new(self, name: str) -> bool:
        is_new = name not in self._reported and len(self._reported) < _MAX_REPORTED
        if is_new:
            self._reported.add(name)
        return is_new


class WorkingState:
    """The state object of one turn.

    ``unknown`` has the unknown fields of the turn's arguments, if there are any. ``newer_fields`` are the stored fields
    that newer code has added, by class: the turn must not lose them by rebuilding their object.
    """

    __slots__ = ("_codec", "_derived", "_original", "_stored", "_watch", "replaced", "unknown", "value")

    def __init__(
        self,
        codec: StateCodec,
        stored: StoredState | None,
        unknown: UnknownFields | None,
        newer_fields: Mapping[str, Collection[str]],
    ) -> None:
        self._codec = codec
        # A default goes through its text too: a factory may return an object that others have.
        self._stored = stored = stored or codec.default()
        self._watch: Watch | None = None
        self.replaced = False
        """Whether the turn has assigned the state as a whole."""
        self._derived: Derived | None = None
        self.unknown = unknown
        if unknown is None and stored.defaults is not _CONSTANT and not codec.has_constructors:
            try:
                self.value = self._original = codec.read(stored)  # hot path: no object needs tracking
            except Mismatch:  # it may have unknown fields
                pass
            else:
                return
        self._read_tracked(unknown or UnknownFields(), newer_fields)

    def _read_tracked(self, unknown: UnknownFields, newer_fields: Mapping[str, Collection[str]]) -> None:
        of_arguments = unknown.count()
        self.value = self._original = self._codec.read(self._stored, unknown)
        self.unknown = unknown
        if newer_fields:
            unknown.protect(newer_fields, start=of_arguments)
        if self._stored.defaults is _CONSTANT:
            self._watch = Watch(unknown.objects)
        if self._codec.has_constructors:
            self._derived = Derived(unknown.objects)

    def changed(self, *, may_save: bool) -> StoredState | None:
        """Return the state if it has to be saved. Without ``may_save``, only if its content differs."""
        codec, old = self._codec, self._stored
        if self._derived is None:
            new = codec.write(self.value, self.unknown, self._original)
        else:
            new = codec.write_derived(self._derived, self.value, self.unknown, self._original)
        if new.text != old.text or new.tags != old.tags:
            return new
        if old.defaults is COMPLETE or not may_save:
            return None
        is_assigned = self.replaced or (self._watch is not None and self._watch.assigned)
        return new if is_assigned or old.defaults is Defaults.GENERATED else None

    def close(self) -> None:
        """Stop watching for assignments."""
        if self._watch is not None:
            self._watch.close()
