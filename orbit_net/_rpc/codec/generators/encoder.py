"""Generates the Python source of a protobuf message's encoder: straight-line code with one block per field.

For an invalid value, the generated code may raise any exception. :mod:`orbit_net._rpc.codec.explain` then walks the
message again to find the cause.
"""

from __future__ import annotations

from contextlib import nullcontext
from struct import Struct
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.codec.fields import FIXED
from orbit_net._rpc.codec.generators.decoder import has_rows
from orbit_net._rpc.codec.runtime import Members, lengths, write

if TYPE_CHECKING:
    from orbit_net._rpc.codec.fields import Field, Kind
    from orbit_net._rpc.codec.source import Source


_WRITERS = {
    "int32": "signed32",
    "int64": "signed64",
    "uint32": "unsigned32",
    "uint64": "unsigned64",
    "sint32": "unsigned32",
    "sint64": "unsigned64",
    "enum": "signed32",
}
_MIN_ROWS: Final = 8
"""The length from which a list goes to its row writer. That is slower than the general encoder for the first row."""


def write_encoder(source: Source, fields: list[Field]) -> None:
    """Add ``def encode(message)``, which returns bytes."""
    with source.block("def encode(message):"):
        source.line("parts = []")
        flags = _flags(fields)
        for flag in dict.fromkeys(flags.values()):
            source.line(f"{flag} = False")
        for field in fields:
            source.line(f"value = message.{field.name}")
            if field.key is not None:
                write_map(source, field, field.key)
            elif field.repeated:
                write_repeated(source, field, has_writer=has_rows(field))
            else:
                write_single(source, field, flags.get(field.group))
        # Fields of a newer schema must survive forwarding (protobuf, "Unknown Fields").
        with source.block("if message._unknown_fields:"):
            source.line("parts.append(message._unknown_fields)")
        source.line('return b"".join(parts)')


def _flags(fields: list[Field]) -> dict[str | None, str]:
    """Return a variable for each oneof that has several members: whether one of them was seen."""
    members = [field.group for field in fields if field.group is not None]
    several = [group for group in dict.fromkeys(members) if members.count(group) > 1]
    return {group: f"seen_{number}" for number, group in enumerate(several)}


def write_single(source: Source, field: Field, flag: str | None) -> None:
    """Add the singular field with ``value``, if it is set. ``flag`` is the variable of its oneof."""
    kind, label = field.kind, str(field.number)
    if field.presence:
        with source.block("if value is not None:"):
            if flag:
                with source.block(f"if {flag}:"):
                    source.line("raise Broken")
                source.line(f"{flag} = True")
            write_value(source, kind, label, field.tag())
        if field.required:
            with source.block("else:"):
                source.line("raise Broken")
    elif kind.type in FIXED:
        # Compared as bytes: the zero that is not written is the positive one.
        zero = "ZERO" if kind.type in ("float", "double") else source.constant("INTEGER_ZERO", 0)
        packed = f"(data := {_packer(source, kind, label)}(value))"
        with source.block(f"if value is not {zero} and {packed} != {bytes(FIXED[kind.type][1])!r}:"):
            source.line(f"parts += ({write(field.tag())!r}, data)")
    else:
        # Implicit presence: the default value is not written (protobuf, "Field Presence").
        default = {"string": 'value != ""', "bytes": 'value != b""', "bool": "value is not False and value != 0"}
        with source.block(f"if {default.get(kind.type, 'value != 0')}:"):
            write_value(source, kind, label, field.tag())


def write_value(source: Source, kind: Kind, label: str, tag: int) -> None:
    """Add the field with ``value``, whatever the value is."""
    prefix = repr(write(tag))
    if kind.type == "bool":
        source.line(f"parts += ({prefix}, b'\\x01' if value is True else b'\\0' if value is False else boolean(value))")
    elif kind.type in _WRITERS:
        if kind.closed:
            with source.block(f"if value not in {_members(source, kind, label)}:"):
                source.line("raise Broken")
        if kind.type in ("sint32", "sint64"):
            # ZigZag: 0, -1, 1, -2 become 0, 1, 2, 3, so that small negative numbers are short.
            source.line("if type(value) is not int: value = index(value)")
            source.line("value = value << 1 if value >= 0 else ~(value << 1)")
        with source.block("if 0 <= value < 128:"):
            source.line(f"parts.append({source.constant(f'SHORT_{label}', lengths(tag))}[value])")
        with source.block("elif type(value) is int and 0 < value < 16384:"):
            source.line(f"parts += ({prefix}, FIRST[value & 127], BYTES[value >> 7])")
        with source.block("else:"):
            source.line(f"parts += ({prefix}, {_WRITERS[kind.type]}(value))")
    elif kind.type in FIXED:
        source.line(f"parts += ({prefix}, {_packer(source, kind, label)}(value))")
    elif kind.delimited:
        _bytes_of(source, kind, label)
        # The end of a group has wire type 4, its start 3.
        source.line(f"parts += ({prefix}, value, {write(tag + 1)!r})")
    else:
        _bytes_of(source, kind, label)
        source.line("size = len(value)")
        table = source.constant(f"SHORT_{label}", lengths(tag))
        with source.block("if size < 128:"):
            source.lines(f"parts.append({table}[size])", "parts.append(value)")
        with source.block("else:"):
            source.line(f"parts += ({prefix}, write(size), value)")


def _bytes_of(source: Source, kind: Kind, label: str) -> None:
    """Turn ``value`` into the bytes behind its length."""
    if kind.type == "string":
        source.line(
            "value = value.encode()" if kind.verify_utf8 else "value = value.encode('utf-8', 'surrogateescape')"
        )
    elif kind.type == "bytes":
        with source.block("if type(value) is not bytes:"):
            source.line("value = octets(value)")
    elif kind.type == "message":
        name = source.constant(f"Message_{label}", kind.cls)
        if kind.wrapper and kind.native:
            source.line(f"value = {kind.native}(value)")
            return
        if kind.wrapper:
            source.line(f"value = {name}.from_wrapped(value)")
        else:
            with source.block(f"if type(value) is not {name}:"):
                source.line(f"expect(value, {name})")
        source.line(f"value = encode_{label}(value)")


def _members(source: Source, kind: Kind, label: str) -> str:
    return source.constant(f"MEMBERS_{label}", Members(kind.cls))


def _packer(source: Source, kind: Kind, label: str) -> str:
    return source.constant(f"pack_{label}", Struct("<" + FIXED[kind.type][0]).pack)


def write_repeated(source: Source, field: Field, *, has_writer: bool = False) -> None:
    """Add the repeated field whose elements are in ``value``.

    With ``has_writer``, a long list is first offered to ``rows_NUMBER``, its row writer (:mod:`.row_writer`).
    """
    kind, label = field.kind, str(field.number)
    append = f"parts += ({write(field.tag(2))!r}, write(len(value)), value)"
    if field.packed and kind.type in FIXED:
        with source.block(f"if (type(value) is not list or value) and (value := pack_fixed(value, {field.letter!r})):"):
            source.line(append)
        return
    with source.block("if type(value) is not list:"):
        source.line("value = sequence(value)")
    with source.block("if value:"):
        if not field.packed:
            is_left = f"if len(value) < {_MIN_ROWS} or not rows_{label}(value, parts):"
            with source.block(is_left) if has_writer else nullcontext(), source.block("for value in value:"):
                write_value(source, kind, label, field.tag())
            return
        if kind.type == "bool":
            source.line("value = b''.join([boolean(one) for one in value])")
        else:
            _pack_varints(source, kind, label)
        source.line(append)


def _pack_varints(source: Source, kind: Kind, label: str) -> None:
    """Turn the list ``value`` into varints; numbers of one byte need no loop."""
    if kind.closed:
        with source.block(f"if not {_members(source, kind, label)}.keys() >= set(value):"):
            source.line("raise Broken")
    if kind.type in ("sint32", "sint64"):
        source.line("value = [one + one if one >= 0 else -1 - one - one for one in map(index, value)]")
    with source.block("try:"):
        # bytes() makes varints of a whole list when all are below 128. It refuses negative numbers and those above 255;
        # the byte that stands for such a list then is not ASCII, which leads the same way as 128 to 255 do.
        source.line("data = bytes(value)")
    with source.block("except ValueError:"):
        source.line("data = b'\\xff'")
    with source.block("if not data.isascii():"):
        writer = _WRITERS[kind.type]
        source.line(f"data = pack_varints(value, {writer})")
    source.line("value = data")


def write_map(source: Source, field: Field, key: Kind) -> None:
    """Add the map field whose entries are in ``value``."""
    label = str(field.number)
    with source.block("if value:"):
        # An entry is a message within its own length, so what writes its two values must not write to the message
        # itself: the name ``parts`` means the entry for as long.
        source.line("whole = parts")
        with source.block("for value, item in value.items() if type(value) is dict else entries(value):"):
            source.line("parts = []")
            # Key and value are written also when they are defaults, as google's serializers do.
            write_value(source, key, f"{label}_key", 8 | key.wire)
            source.line("value = item")
            write_value(source, field.kind, label, 16 | field.kind.wire)
            source.line('value = b"".join(parts)')
            source.line(f"whole += ({write(field.tag(2))!r}, write(len(value)), value)")
        source.line("parts = whole")
