"""Finds the unknown fields of a protobuf message and of each message within it. No I/O.

*Unknown fields* are stored fields that this node's version of the message lacks. Parsing ProtoJSON drops them, so they
are found by comparing the stored JSON with the JSON of the parsed message.

To write unknown fields back, the runtime must know which message they belong to. Normally it looks them up by the
identity of the Python object. With Google's protobuf library, that lookup would fail in two ways:

- The library copies a message into its parent. The copy is a different Python object, so it would lose its unknown
  fields.
- The library replaces a message by overwriting it in place. The Python object stays the same, so the new message would
  inherit the old message's unknown fields.

So a message of Google's library carries a *marker* instead: a digest that identifies its unknown fields. The marker is
stored inside the message, as an undeclared field of the binary format. When the library copies or clears the message,
it therefore copies or clears the marker too.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Mapping, Sequence
from hashlib import blake2b
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import betterproto2

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._base.strict_json import write_json

if TYPE_CHECKING:
    from collections.abc import Iterator

_MARKER_NUMBER: Final = 19_999
"""In the range that protobuf reserves, so no message declares it."""
_MARKER_PREFIX: Final = b"\xfa\xe1\x09\x10"
"""That number with the wire type LEN, and a length of 16."""
_PACKED: Final = "@type"
"""The key of a ``google.protobuf.Any``, whose content is not an object of its own."""
_ZERO: Final = re.compile(r"(-?0+(\.0+)?([eE][-+]?\d+)?)?")
"""The strings that parsing drops as the default of a field."""


class Parsed(NamedTuple):
    """The ``stored`` JSON of a message, and the ``known`` JSON of what parsing has made of it."""

    stored: Any
    known: Any

    def restore(self, written: Any) -> None:
        """Add the unknown fields to new JSON of the message."""
        if _PACKED not in self.known:
            written.update(_missing(self.stored, written))
        elif written == self.known:
            written.update(self.stored)


def unknown_fields(message: Any, parsed: Parsed) -> Iterator[tuple[Any, Parsed]]:
    """Yield each message that has unknown fields of its own, with only those as ``stored``."""
    stored, known = parsed
    if stored == known or not (isinstance(stored, dict) and isinstance(known, dict)):
        return
    if _PACKED in known:
        yield message, parsed
        return
    if own := _missing(stored, known):
        yield message, Parsed(own, {})
    for (inner, part), (_, kept) in zip(_children(message, stored), _children(message, known), strict=True):
        yield from unknown_fields(inner, Parsed(part, kept))


def messages_in(message: Any, written: Any) -> list[tuple[Any, dict[str, Any]]]:
    """Return a message and all those within it, each with its part of ``written``."""
    found = [(message, written)] if isinstance(written, dict) else []
    for outer, fields in found:
        found += [(inner, part) for inner, part in _children(outer, fields) if isinstance(part, dict)]
    return found


def _children(message: Any, written: dict[str, Any]) -> Iterator[tuple[Any, Any]]:
    """Yield the messages in the fields of a message, each with its JSON or None."""
    if is_google(message):
        fields = [(one.json_name, one.name, value) for one, value in message.ListFields() if one.message_type]
    else:
        fields = [(one.name, one.name, getattr(message, one.name)) for one in dataclasses.fields(message)]
    parts = {_spelling(str(name)): part for name, part in written.items()}
    for json_name, name, value in fields:
        part = parts.get(_spelling(json_name), parts.get(_spelling(name)))
        if _is_message(value):
            yield value, part
        elif isinstance(value, Mapping):
            entries = {_key(key): one for key, one in part.items()} if isinstance(part, dict) else {}
            yield from ((value[key], entries.get(_key(key))) for key in sorted(value) if _is_message(value[key]))
        elif isinstance(part, list) and isinstance(value, Sequence):
            yield from ((one, item) for one, item in zip(value, part, strict=False) if _is_message(one))


def _key(key: Any) -> str:
    return key if isinstance(key, str) else write_json(key)


def _missing(fields: dict[str, Any], written: dict[str, Any]) -> dict[str, Any]:
    spellings = set(map(_spelling, written))
    return {name: one for name, one in fields.items() if _spelling(name) not in spellings}


def _is_message(value: Any) -> bool:
    return isinstance(value, betterproto2.Message) or is_google(value)


def is_google(value: Any) -> bool:
    """Return whether a value is a message of Google's library."""
    return hasattr(value, "DiscardUnknownFields")


def mark(message: Any, fields: Parsed) -> bytes:
    """Give one of Google's messages the marker of its unknown fields, and return that."""
    marker = blake2b(write_json([message.DESCRIPTOR.full_name, fields]).encode(), digest_size=16).digest()
    message.MergeFromString(_MARKER_PREFIX + marker)
    return marker


def markers_of(message: Any) -> list[bytes]:
    """Return the markers of one of Google's messages. It has several after ``MergeFrom``; the last one is first."""
    fields = import_module("google.protobuf.unknown_fields").UnknownFieldSet(message)
    return [one.data for one in fields if one.field_number == _MARKER_NUMBER and isinstance(one.data, bytes)][::-1]


def without_dropped_names(stored: Any, known: Any) -> Any:
    """Return a message's JSON in which each string that parsing has dropped is replaced by an invalid value.

    Parsing drops unknown enum values like unknown fields. With this it fails for the first, and ignores the second.
    """
    if isinstance(stored, list) and isinstance(known, list):
        if len(stored) != len(known):
            raise Mismatch("a repeated field has an enum value that this node's class lacks")
        return list(map(without_dropped_names, stored, known))
    if not (isinstance(stored, dict) and isinstance(known, dict)):
        return stored
    kept = {_spelling(name): one for name, one in known.items()}
    kept_strings = {text for one in known.values() for text in _strings(one)}

    def replaced(name: str, one: Any) -> Any:
        if _spelling(name) in kept:
            return without_dropped_names(one, kept[_spelling(name)])
        return [[None]] if any(map(may_be_enum_value, _strings(one))) else one

    def may_be_enum_value(text: str) -> bool:
        # In edition 2026, its JSON name may be any text.
        return text.isidentifier() or not (text in kept_strings or _ZERO.fullmatch(text))

    return {name: replaced(name, one) for name, one in stored.items()}


def _strings(value: Any) -> list[str]:
    """Return the strings in the JSON of a singular, repeated or map field."""
    if isinstance(value, dict):
        value = list(value.values())
    return [part for part in (value if isinstance(value, list) else [value]) if isinstance(part, str)]


def _spelling(name: str) -> str:
    """Return what the two spellings of a field's name in ProtoJSON have in common."""
    return name.replace("_", "").lower()
