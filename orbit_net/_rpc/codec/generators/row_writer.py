"""Generates the *row writer*: an encoder for a list of flat messages that encodes a value again only if it changes.

Neighbouring messages of a list, the *rows*, often share values, such as a type's name or a status. The row writer keeps
the bytes of each field from the previous row, and reuses them if the field holds the same object again. Equality would
not do, because ``1.0`` equals ``1`` but is not a valid integer.

A row is *flat* if only its singular strings, bytes, bools and plain integers are set. Any other row goes to the general
encoder (:mod:`.encoder`), as does any unusual value. So the bytes and the errors are always those of that encoder.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._rpc.codec.fields import RANGES, fields_of
from orbit_net._rpc.codec.generators.decoder import has_hooks
from orbit_net._rpc.codec.generators.encoder import write_single
from orbit_net._rpc.codec.runtime import FIRST, lengths, write
from orbit_net._rpc.codec.source import Source

if TYPE_CHECKING:
    from orbit_net._rpc.codec.fields import Field

_FLAT_TYPES: Final = frozenset({"string", "bytes", "bool", "enum", "int32", "int64", "uint32", "uint64"})
_MAX_FIELDS: Final = 16
"""A wider class usually has few fields set, which the general encoder skips faster."""


def row_writer_source(field: Field) -> Source | None:
    """Return ``def rows(values, whole)``, or None if the class of the rows does not suit.

    The function appends the list ``field`` to ``whole``, and returns True. It needs the rows' encoder as ``general``.
    """
    cls = field.kind.cls
    fields = fields_of(cls)
    flat = [one for one in fields if _is_flat(one)]
    others = [one for one in fields if not _is_flat(one)]
    if not flat or len(fields) > _MAX_FIELDS or has_hooks(cls) or not all(map(_can_be_absent, others)):
        return None
    if any(one.repeated and one.kind.type == "message" for one in others):
        return None  # in a tree, the writer's frame would halve the depth that can be encoded
    source = Source()
    tag = repr(write(field.tag()))
    heads = source.constant("HEADS", lengths(field.tag()))
    unset = source.constant("UNSET", object())
    is_unusual = [f"type(row) is not {source.constant('Row', cls)}", *map(_is_set, others), "row._unknown_fields"]
    with source.block("def rows(values, whole):"):
        source.lines(*(f"last_{one.number} = {unset}; high_{one.number} = 0" for one in flat))
        with source.block("for row in values:"):
            with source.block(f"if {' or '.join(is_unusual)}:"):
                source.lines("if type(row) is not Row: expect(row, Row)", "other = general(row)")
                source.line(f"if len(other) < 128: whole += ({heads}[len(other)], other)")
                source.lines(f"else: whole += ({tag}, write(len(other)), other)", "continue")
            for one in flat:
                with source.block(f"if (value := row.{one.name}) is not last_{one.number}:"):
                    source.lines(f"last_{one.number} = value", "data = None")
                    _piece(source, one)
            with source.block("if data is None:"):
                source.line(f"data = b''.join(({''.join(f'piece_{one.number}, ' for one in flat)}))")
                source.line(f"head = {heads}[size] if (size := len(data)) < 128 else {tag} + write(size)")
            source.lines("whole.append(head)", "whole.append(data)")
        source.line("return True")
    return source


def _is_flat(field: Field) -> bool:
    is_singular = not (field.presence or field.repeated or field.key)
    return is_singular and field.kind.type in _FLAT_TYPES and not field.kind.closed


def _can_be_absent(field: Field) -> bool:
    return bool(field.presence or field.repeated or field.key) and not field.required


def _is_set(field: Field) -> str:
    """Return the condition that a field which is not flat has anything but its usual empty value."""
    value = f"row.{field.name}"
    if field.key is None and not field.repeated:
        return f"{value} is not None"
    return f"type({value}) is not {'list' if field.key is None else 'dict'} or {value}"


def _piece(source: Source, field: Field) -> None:
    """Encode the field's ``value`` into the variable ``piece_NUMBER``."""
    kind, piece, tag = field.kind, f"piece_{field.number}", repr(write(field.tag()))
    short = source.constant(f"SHORT_{field.number}", lengths(field.tag()))
    if kind.type == "bool":
        source.line(f"if value is True: {piece} = {short}[1]")
        source.line(f"elif value is False: {piece} = b''")
    elif kind.type in ("string", "bytes"):
        with source.block(f"if type(value) is {'str' if kind.type == 'string' else 'bytes'} and value:"):
            if kind.type == "string":
                errors = "" if kind.verify_utf8 else "'utf-8', 'surrogateescape'"
                source.line(f"value = value.encode({errors})")
            source.line(f"{piece} = ({short}[size] if (size := len(value)) < 128 else {tag} + write(size)) + value")
    else:
        highest = RANGES["int32" if kind.type == "enum" else kind.type][1]
        source.line(f"if 0 < value < 128: {piece} = {short}[value]")
        with source.block(f"elif type(value) is int and 0 < value <= {highest}:"):
            # Numbers that count up differ only in their first byte.
            high, rest = f"high_{field.number}", f"rest_{field.number}"
            firsts = source.constant(f"FIRST_{field.number}", [write(field.tag()) + first for first in FIRST])
            source.line(f"if value >> 7 != {high}: {high} = value >> 7; {rest} = write({high})")
            source.line(f"{piece} = {firsts}[value & 127] + {rest}")
    with source.block("else:"):
        source.line("parts = []")
        write_single(source, field, None)
        source.line(f"{piece} = b''.join(parts)")
