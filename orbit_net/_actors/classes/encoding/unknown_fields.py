"""Keeps the stored fields that this node's version of a class lacks, and writes them back. No I/O.

A newer version of the class may have written such *unknown fields*. They are not attributes, so a program cannot see
them. They are kept separately, and looked up by the identity of the object that they belong to. For protobuf messages,
see :mod:`message_fields`.

A copy of an object, such as one from ``dataclasses.replace``, inherits the object's unknown fields. A newly constructed
object has none. There is one exception: if a turn replaces the whole state with a new object, that object inherits the
top-level unknown fields of the old state.

What old code does with an object decides what happens to its unknown fields:

- Changes or moves it: They stay with the object.
- Copies it with ``dataclasses.replace``, ``_replace``, ``copy.copy`` or ``copy.deepcopy``: They pass to the copy, like
  all other fields.
- Calls the constructor, even with the old object's values, as in ``Invoice(**asdict(old))``: They are not in the new
  object. If the schema history shows that newer code has added one, the turn fails and saves nothing. That applies
  whenever a turn both drops such an object and builds one of its class.
  A field that was removed is lost, with a warning.
- Copies a message of Google's protobuf library: They pass to the copy. ``target.CopyFrom(source)`` and
  ``target.Clear()`` drop the unknown fields that ``target`` had before.
- Copies a ``TypedDict``: As for a constructor. Change a ``TypedDict`` in place.
- Passes or returns it to another ``Actor``: They go with the object.
- Reads it in a client, or in an actor whose class does not derive from ``Actor``, and sends it back: They go with the
  object and its copies, if its class allows weak references. A dataclass with slots, a ``NamedTuple``, a ``TypedDict``
  and a message of Google's library lose them, and the caller's proxy logs a warning. Upgrade such callers first.
- Removes it: They are dropped.
- Assigns a newly built object to ``self.state``: The state's top-level unknown fields pass to the new object. Nested
  objects follow the rules above.
- Calls ``delete_state()``: They are all dropped, including the state's top-level ones.

Arguments can gain fields during a rolling upgrade too:

- A node with the old code accepts an argument's new field from a typed actor proxy, such as the one that
  ``actor(Wallet, key)`` returns. The old method does not use the field, so its value is lost unless the method stores
  the whole argument in the state. In an untyped call, the node rejects the field as a possible misspelling.
- A call may be repeated with the same idempotency key by a caller that runs the other version of the code. Say that an
  old caller sends ``Payment(5)``, and a new caller sends ``Payment(5, note="")``, where ``""`` is the new field's
  default. It does not matter which caller comes first. The outcome depends on the code of the nodes that host the actor
  during the two calls:
  - If a node with the new code handles at least one of the two calls, the actor recognises the repetition.
  - If nodes with the old code handle both calls, the repetition is rejected, because its arguments seem to differ.

  If the new caller sends a ``note`` other than the default, the arguments do differ, so every node rejects the
  repetition.

- A method may gain a parameter with a default. A node with the old code rejects a call that passes that parameter.
"""

from __future__ import annotations

import logging
import weakref
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._actors.actor_type import name_of
from orbit_net._actors.classes.encoding import tags
from orbit_net._actors.classes.encoding.conversion import Mismatch, Visitor, visiting, visitor
from orbit_net._actors.classes.encoding.copies import track_copies
from orbit_net._actors.classes.encoding.message_fields import (
    Parsed,
    is_google,
    mark,
    markers_of,
    messages_in,
    unknown_fields,
)
from orbit_net._transports.streams.chain import calling

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from orbit_net._actors.classes.encoding.conversion import Layout

_log: Final = logging.getLogger("orbit_net.messaging")


class _Kept(NamedTuple):
    owner: Any
    """Keeps the object's identity in use."""
    kind: type
    fields: Any

    def names(self) -> list[str]:
        fields = self.fields.stored if isinstance(self.fields, Parsed) else self.fields
        return [f"{self.kind.__name__}.{name}" for name in (fields if isinstance(fields, dict) else ["…"])]

    def names_among(self, newer: Collection[str]) -> list[str]:
        """Return those of its fields that are in ``newer``. The items of an array have no names, so all may be."""
        fields = self.fields.stored if isinstance(self.fields, Parsed) else self.fields
        return [f"{self.kind.__name__}.{name}" for name in newer if not isinstance(fields, dict) or name in fields]


class UnknownFields(Visitor):
    """The objects that one turn has read, with their unknown fields."""

    __slots__ = ("_new_kinds", "_newer", "_objects", "_restored", "_state", "_unknown")

    def __init__(self) -> None:
        self._objects: dict[int, Any] = {}
        self._unknown: dict[int | bytes, _Kept] = {}
        """By the identity of the object, and for Google's messages also by marker."""
        self._newer: dict[int, list[str]] = {}
        """By the identity of a stored object's ``fields``: the names of those that newer code has added."""
        self._state: Any = None
        self._restored: set[int] | None = None
        """While a state is written: the identities of the ``fields`` that it has."""
        self._new_kinds: set[type] | None = None
        """While a state is written: the classes of its objects that have no unknown fields and were not read."""

    @property
    def objects(self) -> Iterable[Any]:
        """All objects that were read."""
        return self._objects.values()

    def clear_objects(self) -> None:
        """Empty :attr:`objects`. Their unknown fields are kept, but may be lost from now on."""
        self._objects.clear()
        self._newer.clear()

    def count(self) -> int:
        """Return the number of entries so far, for :meth:`protect`."""
        return len(self._unknown)

    def protect(self, newer_fields: Mapping[str, Collection[str]], *, start: int) -> None:
        """Forbid the loss of ``newer_fields`` from the objects that were read since :meth:`count` was ``start``."""
        for kept in islice(self._unknown.values(), start, None):
            self._newer[id(kept.fields)] = kept.names_among(newer_fields.get(name_of(kept.kind), ()))

    def keeps_unknown(self) -> bool:
        """Return whether any object has unknown fields."""
        return bool(self._unknown)

    def names(self) -> set[str]:
        """Return the unknown fields as ``Class.field``."""
        return {name for kept in self._unknown.values() for name in kept.names()}

    def decoded(self, layout: Layout, value: Any, unknown: Any) -> None:
        """Record an object."""
        self._objects[id(value)] = value
        if isinstance(unknown, Parsed):
            self._objects.update((id(message), message) for message, _ in messages_in(value, unknown.known))
            for message, fields in list(unknown_fields(value, unknown)):
                kept = _Kept(message, type(message), fields)
                self._keep(
                    self._unknown.setdefault(mark(message, fields), kept) if is_google(message) else kept, message
                )
        elif unknown is not None:
            self._keep(_Kept(value, layout.kind, unknown), value)

    def _keep(self, kept: _Kept, owner: Any) -> None:
        self._unknown[id(owner)] = kept._replace(owner=owner)
        track_copies(kept.kind, _on_copy)

    def pass_on(self, original: Any, successor: Any) -> None:
        """Give the unknown fields of an object to another of its class, unless that has its own."""
        if (kept := self._unknown.get(id(original))) is not None and type(successor) is type(original):
            self._unknown.setdefault(id(successor), kept._replace(owner=successor))

    def encoded(self, layout: Layout, value: Any, written: Any) -> None:
        """Add the unknown fields to an object's JSON."""
        if not self._unknown:
            return
        if layout.fields is not None or isinstance(value, dict):
            self._write(layout.kind, value, written, [id(value)])
            return
        for message, part in messages_in(value, written):
            keys: list[int | bytes] = [*markers_of(message)] if is_google(message) else []
            if not is_google(message) or (message is self._state and not keys):
                keys = [id(message)]
            self._write(type(message), message, part, keys)

    def _write(self, kind: type, value: Any, written: Any, keys: Iterable[int | bytes]) -> None:
        found = [self._unknown[key].fields for key in keys if key in self._unknown]
        for fields in found:
            _restore(written, fields)
        if self._restored is not None and self._new_kinds is not None:
            self._restored.update(map(id, found))
            if not found and id(value) not in self._objects:
                self._new_kinds.add(kind)

    def encode_state(self, encode: Callable[[Any], Any], original: Any, state: Any) -> tuple[Any, set[str]]:
        """Return the JSON of a state. ``original`` is the one that was read, whose fields pass to any successor.

        Also returns the unknown fields that are gone with their object while there is a new one of its class, which
        may be a copy that could not be tracked. Raises :class:`Mismatch` if one of them is protected.
        """
        self.pass_on(original, state)
        restored, new_kinds = set[int](), set[type]()
        self._state, self._restored, self._new_kinds = state, restored, new_kinds
        try:
            written = visiting(self, encode, state)
        finally:
            self._state = self._restored = self._new_kinds = None
        lost = [kept for kept in self._unknown.values() if kept.kind in new_kinds and id(kept.fields) not in restored]
        if newer := {name for kept in lost for name in self._newer.get(id(kept.fields), ())}:
            raise Mismatch(
                f"a new object replaces one with {', '.join(sorted(newer))}, which newer code has stored and which "
                "would be lost; change the object in place, or copy it with dataclasses.replace. If the field was "
                "removed on purpose, run 'orbit-net state migrate'"
            )
        return written, {name for kept in lost for name in kept.names()}


class _Received(NamedTuple):
    owner: weakref.ref[Any]
    """Removes the entry when the object is collected."""
    fields: Any


received: Final[dict[int, _Received]] = {}
"""The unknown fields of the live objects that this process has read outside a turn, by the identity of the object."""


def _received_with(owner: Any) -> Any:
    """Return the unknown fields of an object in :data:`received`, or None."""
    kept = received.get(id(owner))
    return kept.fields if kept is not None and kept.owner() is owner else None  # PyPy may remove an entry late


def _keep_weakly(owner: Any, fields: Any) -> bool:
    """Keep the unknown fields of an object for as long as it lives. Return whether its class allows that."""
    if is_google(owner):  # its library copies it into a parent, and overwrites it in place
        return False
    identity = id(owner)
    remove = received.pop  # bound now, because the module's names may be gone when the process exits
    try:
        received[identity] = _Received(weakref.ref(owner, lambda _: remove(identity, None)), fields)
    except TypeError:
        return False
    track_copies(type(owner), _on_copy)
    return True


class DroppedFields(Visitor):
    """Handles the unknown fields of results and scans where no turn keeps them, and reports those that it drops.

    They stay in :data:`received` if possible. Dropping them is harmless until the caller sends such an object back.
    That call is not refused, because a caller cannot distinguish a removed field from a newer one.
    """

    __slots__ = ("_seen", "unreported")

    def __init__(self) -> None:
        self._seen: set[type] = set()
        self.unreported: set[type] = set()

    def decoded(self, layout: Layout, value: Any, unknown: Any) -> None:
        """Keep the unknown fields of an object, or else record its class."""
        if unknown is None:
            return
        owners = unknown_fields(value, unknown) if isinstance(unknown, Parsed) else [(value, unknown)]
        for owner, fields in owners:
            if not _keep_weakly(owner, fields) and layout.kind not in self._seen:
                self._seen.add(layout.kind)
                self.unreported.add(layout.kind)

    def encoded(self, layout: Layout, value: Any, written: Any) -> None:
        """Add the unknown fields to an argument's JSON. Log the first argument of each class that has lost some."""
        is_message = layout.fields is None and not isinstance(value, dict)
        for owner, part in messages_in(value, written) if is_message else [(value, written)]:
            if (fields := _received_with(owner)) is not None:
                _restore(part, fields)
        if layout.kind in self.unreported:
            self.unreported.remove(layout.kind)
            text = (
                "sending a %s to an actor, after receiving one with fields that this program's class lacks: "
                "an object that is sent back loses those fields; upgrade this caller"
            )
            _log.warning(text, layout.kind.__name__)


def _on_copy(original: Any, copy: Any) -> None:
    fields = _received_with(original)
    if fields is not None and type(copy) is type(original) and _received_with(copy) is None:
        _keep_weakly(copy, fields)
    # During a conversion, a constructor may copy its fields.
    unknown = visitor.get() or getattr(calling.get(), "unknown", None)
    if isinstance(unknown, UnknownFields):
        unknown.pass_on(original, copy)


def _restore(written: Any, unknown: Any) -> None:
    tags.latest[0] = object()  # the fields may have tags
    if isinstance(unknown, Parsed):
        unknown.restore(written)
    elif isinstance(written, list):
        written.extend(unknown)
    else:
        written.update(unknown)
