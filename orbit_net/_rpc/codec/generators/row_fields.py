"""Generates the code that reads the fields of one *row*, which is one message in a list of messages.

The code becomes part of the *row loop* (:mod:`.rows`), a fast decoder for such lists that handles only the usual
encoding. A row that the loop cannot handle is a *miss*, and the general decoder (:mod:`.decoder`) reads it instead. The
generated code signals a miss by raising an exception, which the loop catches.

The generated code uses these variables:

- ``row`` has the row's bytes.
- ``at`` is the position of the next tag, and ``tag`` is that tag's first byte.
- ``cost`` adds up the row's memory in blocks of 64 bytes, exactly as the general decoder would count it. It exists only
  in a loop that counts memory.

For speed, the code does not check each field's length against the end of its message. It compares ``at`` with the end
only once, after the last field. That is enough because ``at`` only grows: if it is beyond the end, a field has overrun
the message, and if it is before the end, a field is unread.

Reading the next tag needs no bounds check either, because ``row`` has one extra byte after the row's own bytes.
"""

from __future__ import annotations

from datetime import timedelta
from struct import Struct
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._rpc.codec.classes.oneofs import assignment
from orbit_net._rpc.codec.fields import FIXED, VARINT, Kind, fields_of
from orbit_net._rpc.codec.generators.decoder import FOLD, FOLD_MANY, MAX_ROW_NUMBER, WIDE, default_of, has_hooks
from orbit_net._rpc.codec.generators.expansion import blocks_of, note_class
from orbit_net._rpc.codec.runtime import SECONDS_BY_BYTE, Members, write

if TYPE_CHECKING:
    from orbit_net._rpc.codec.fields import Field
    from orbit_net._rpc.codec.source import Source

_MAX_LEVELS: Final = 3
"""The row, and two levels of messages in it. After a miss, each level may repeat the work of the one below."""
MAX_DEPTH: Final = 2 * _MAX_LEVELS + 1
"""The levels of nesting that a row may use: each message may have a map entry, and the last entry a timestamp."""
_MAX_FIELDS: Final = 80
"""Fields of all classes in one loop. That bounds the time to compile it."""

_TOO_SHORT: Final[list[Any]] = [None] * 128
"""The half of a table for the bytes that end a varint too early. Adding None raises, which saves a comparison."""
_TIME_TABLES: Final = {
    **{f"SECONDS_{place}": _TOO_SHORT + table[128:] for place, table in enumerate(SECONDS_BY_BYTE[:4])},
    "SECONDS_4": SECONDS_BY_BYTE[4],
    "MILLISECONDS": [timedelta(0, 0, 1_000 * number) for number in range(1_000)],
    "MICROSECONDS": [timedelta(0, 0, number) for number in range(1_000)],
}
"""The parts of a time. Adding them is faster than constructing a timedelta."""
_LABEL_READERS: Final = [Struct(f"2xBx{length}sBB").unpack_from for length in range(128)]
"""By the length of its key, the reader of a short map entry: the key's tag, the key, and the value's tag and length."""


class _Place(NamedTuple):
    """The place of a value in a row.

    Attributes:
        name: A prefix for variables and constants that no other place has.
        outer: The classes of the messages around it.
        followers: The first bytes of the tags that may come after it.
    """

    name: str
    outer: tuple[Any, ...]
    followers: frozenset[int]


class FieldWriter:
    """Writes the code for one row into ``source``. The code for a value starts at its tag, and ends at the next."""

    def __init__(self, source: Source, *, counted: bool) -> None:
        self._source = source
        self._counted = counted
        self._fields_left = _MAX_FIELDS

    def admits(self, cls: Any, outer: tuple[Any, ...] = ()) -> bool:
        """Decide whether to read messages of ``cls`` inside those of ``outer``. If not, a row with one is a miss."""
        if len(outer) >= _MAX_LEVELS or cls in outer or self._fields_left <= 0:
            return False
        try:
            fields = fields_of(cls)
        except Exception:  # noqa: BLE001 - the general decoder raises it, but only if such a message arrives
            return False
        self._fields_left -= len(fields)
        return len(fields) < WIDE and self._fields_left >= 0 and not has_hooks(cls) and not hasattr(cls, "__del__")

    def row(self, field: Field) -> None:
        """Read an element of the list ``field``, which has ``size`` bytes, into ``message``."""
        self._source.lines("at = 0", "tag = row[0]")
        self._message(field.kind.cls, _Place("message", (), frozenset({_tag_of(field)[0]})), "size")

    def _charge(self, blocks: int | str) -> None:
        if self._counted and blocks:
            self._source.line(f"cost += {blocks}")

    # --- messages and their fields ---

    def _message(self, cls: Any, place: _Place, end: str) -> None:
        """Read fields up to ``end`` into a new message, which has the name of ``place``."""
        source, fields, name = self._source, fields_of(cls), place.name
        note_class(fields)
        outer = (*place.outer, cls)
        readable = [field for field in fields if self._can_read(field, outer)]
        # Singular fields are charged in advance and refunded if absent, so that a full row does little arithmetic.
        blocks = blocks_of(fields) + sum(_blocks_of(field.kind) for field in readable if not _has_many_tags(field))
        if place.outer:
            self._charge(blocks)
        elif self._counted:
            source.line(f"cost = {_blocks_of(Kind('message')) + blocks}")
        source.line(f"{name} = new({source.constant(f'CLASS_{name}', cls)})")
        for field in fields:
            later = {_tag_of(one)[0] for one in fields if one.number > field.number}
            own = _Place(f"{name}_{field.number}", outer, place.followers | later)
            if field not in readable:
                self._absent(field, name, own)
                continue
            is_next = _is_next(field, fields, place, end)
            if _has_many_tags(field):
                self._many(field, name, own._replace(followers=own.followers | {_tag_of(field)[0]}), is_next)
            else:
                self._single(field, name, own, is_next)
        source.line(f"if at != {end}: raise Broken")
        source.line(assignment(source, cls, "_unknown_fields", "b''", name))

    def _can_read(self, field: Field, outer: tuple[Any, ...]) -> bool:
        kind = field.kind
        if field.number > MAX_ROW_NUMBER or kind.delimited or (kind.wrapper and not kind.native):
            return False
        return kind.type != "message" or kind.native == "timestamp" or self.admits(kind.cls, outer)

    def _assign(self, field: Field, message: str, place: _Place, value: str) -> None:
        self._source.line(assignment(self._source, place.outer[-1], field.name, value, message))

    def _absent(self, field: Field, message: str, place: _Place) -> None:
        if field.required:
            self._source.line("raise Broken")
        else:
            self._assign(field, message, place, default_of(self._source, field, place.name))

    def _single(self, field: Field, message: str, place: _Place, is_next: str) -> None:
        with self._source.block(f"if {is_next}:"):
            self._skip_to_last_byte(field)
            value = self._packed(field, place) if field.packed else self._value(field.kind, place)
            self._assign(field, message, place, value)
            self._read_tag(field.kind, is_packed=field.packed)
        with self._source.block("else:"):
            self._absent(field, message, place)
            self._charge(-_blocks_of(field.kind))

    def _many(self, field: Field, message: str, place: _Place, is_next: str) -> None:
        source, kind, values = self._source, field.kind, f"{place.name}_values"
        source.line(f"{values} = {default_of(source, field, place.name)}")
        self._assign(field, message, place, values)
        with source.block(f"while {is_next}:"):
            self._skip_to_last_byte(field)
            if field.key is not None:
                self._charge(2 + _blocks_of(kind))  # the entry and its key
                self._entry(field.key, kind, place, values)
            else:
                self._charge(_blocks_of(kind))
                source.line(f"{values}.append({self._value(kind, place, is_element=True)})")
                self._read_tag(kind)

    def _entry(self, key: Kind, kind: Kind, place: _Place, values: str) -> None:
        """Read a map entry that has a key and then a value."""
        source, name = self._source, place.name
        if key == kind == Kind("string"):
            with source.block("if (length := row[at + 1]) < 128:"):
                readers = source.constant("LABEL_READERS", _LABEL_READERS)
                source.lines("key_length = row[at + 3]", f"key_tag, key, tag, rest = {readers}[key_length](row, at)")
                source.line("if key_tag != 10 or tag != 18 or key_length + rest + 4 != length: raise Broken")
                source.lines("at += length + 2", f"{values}[key.decode()] = row[at - rest:at].decode()")
                source.lines("tag = row[at]", "continue")
        self._length()
        source.lines(f"{name}_entry_end = at + length", f"if row[at] != {8 | key.wire}: raise Broken")
        source.line(f"{name}_key = {self._value(key, place._replace(name=f'{name}_key'))}")
        self._read_tag(key)
        source.line(f"if tag != {16 | kind.wire}: raise Broken")
        source.line(f"{values}[{name}_key] = {self._value(kind, place)}")
        self._read_tag(kind)
        source.line(f"if at != {name}_entry_end: raise Broken")

    def _skip_to_last_byte(self, field: Field) -> None:
        if len(_tag_of(field)) > 1:
            self._source.line("at += 1")

    # --- values ---

    def _value(self, kind: Kind, place: _Place, *, is_element: bool = False) -> str:
        """Read a value, and return its expression. That must be evaluated once, and before :meth:`_read_tag`."""
        source = self._source
        if kind.type in VARINT:
            return self._varint(kind, place)
        if kind.type in FIXED:
            letter, size = FIXED[kind.type]
            unpack = source.constant(f"unpack_{letter}", Struct(f"<x{letter}B").unpack_from)
            source.lines(f"value, tag = {unpack}(row, at)", f"at += {1 + size}")
            return "value"
        if kind.native == "timestamp":
            return self._timestamp()
        self._length()
        if kind.type == "bytes":
            return "row[at:(at := at + length)]"
        if kind.type == "string":
            errors = "" if kind.verify_utf8 else "'utf-8', 'surrogateescape'"
            return f"row[at:(at := at + length)].decode({errors})"
        if is_element:
            source.line("if not length: raise Broken")  # the general decoder reads an empty row
        name = place.name
        source.lines(f"{name}_end = at + length", "tag = row[at]")
        self._message(kind.cls, place, f"{name}_end")
        return f"{kind.native}_value({name}.seconds, {name}.nanos)" if kind.native else name

    def _read_tag(self, kind: Kind, *, is_packed: bool = False) -> None:
        """Read the next tag, unless the code for the value has done so."""
        if is_packed or kind.type in ("string", "bytes"):
            self._source.line("tag = row[at]")

    def _length(self) -> None:
        self._source.lines("length = row[at + 1]", "at += 2", "if length > 127: length, at = prefix(row, at - 1)")

    def _varint(self, kind: Kind, place: _Place) -> str:
        source = self._source
        source.lines("value = row[at + 1]", "at += 2", "tag = row[at]")
        with source.block("if value > 127:"):
            # Each byte's term also removes the continuation bit of the one before. 31 bits fit every type.
            source.lines("value += (tag - 1) * 128", "at += 1")
            source.line("if tag < 128: pass")
            source.line("elif (third := row[at]) < 128: value += (third - 1) * 16384; at += 1")
            source.line("elif (fourth := row[at + 1]) < 128: value += (third + fourth * 128 - 129) * 16384; at += 2")
            with source.block("elif (fifth := row[at + 2]) < 8:"):
                source.lines("value += (third + (fourth + fifth * 128) * 128 - 16513) * 16384", "at += 3")
            with source.block("else:"):
                source.line("value, at = varint(row, at - 2)")
                source.lines(*(text.format("value") for text in FOLD[kind.type]))
            source.line("tag = row[at]")
        if kind.type == "enum":
            return f"{self._members(kind, place)}[value]"
        if kind.type in ("sint32", "sint64"):
            return "value >> 1 ^ -(value & 1)"
        return "value != 0" if kind.type == "bool" else "value"

    def _members(self, kind: Kind, place: _Place) -> str:
        """Return the name of a plain dictionary of an enum's members, so that a number without a name is a miss."""
        return self._source.constant(f"MEMBERS_{place.name}", dict(Members(kind.cls)))

    def _timestamp(self) -> str:
        """Read a Timestamp in the form of :func:`~orbit_net._rpc.codec.runtime.usual_timestamp`."""
        source = self._source
        source.constants |= _TIME_TABLES
        unpack = source.constant("unpack_seconds", Struct("x8B").unpack_from)
        source.lines(f"length, inner, a, b, c, d, e, tag = {unpack}(row, at)", "if inner != 8: raise Broken")
        source.line("value = SECONDS_4[e] + (SECONDS_3[d] + SECONDS_2[c] + SECONDS_1[b] + SECONDS_0[a])")
        source.line("if length == 6: at += 8")
        with source.block("else:"):
            self._charge(1)
            self._nanos()
        return "value"

    def _nanos(self) -> None:
        """Add the nanos of a Timestamp to ``value``. All but the first two milliseconds take four or five bytes."""
        source = self._source
        unpack = source.constant("unpack_nanos", Struct("9x5B").unpack_from)
        source.line("if tag != 16 or length > 12: raise Broken")
        source.line("nanos = -1")
        with source.block("if length > 10:"):
            source.line(f"a, b, c, d, e = {unpack}(row, at)")
            with source.block("if a > 127 and b > 127 and c > 127:"):
                source.line("if length == 11 and d < 128: nanos = a + 128 * (b + 128 * (c + 128 * d)) - 0x204080")
                with source.block("elif length == 12 and d > 127 and e < 4:"):
                    source.line("nanos = a + 128 * (b + 128 * (c + 128 * (d - 128 + 128 * e))) - 0x204080")
        with source.block("if nanos % 1000:"):
            source.line("value = usual_timestamp(row, at + 2, at + 2 + length)")
            source.line("if length < 8 or value is None: raise Broken")
        source.line("else: value += MILLISECONDS[nanos // 1000000] + MICROSECONDS[nanos // 1000 % 1000]")
        source.lines("at += length + 2", "tag = row[at]")

    def _packed(self, field: Field, place: _Place) -> str:
        """Read a short run of packed numbers, and return the expression for all of them."""
        source, kind = self._source, field.kind
        source.lines("length = row[at + 1]", "if length > 127: raise Broken")
        source.lines("at += length + 2", "run = row[at - length:at]")
        if kind.type in FIXED:
            numbers = f"fixed({field.letter!r}, run)"
            return numbers if field.array else f"list({numbers})"
        source.line("if run.isascii(): values = list(run)")
        with source.block("else:"):
            source.line("values = varints(run)")
            if kind.type != "enum":
                self._charge("(len(values) >> 2) + (len(values) * 3 >> 2)")
        if kind.type in FOLD_MANY:
            source.line(f"values = {FOLD_MANY[kind.type]}")
        if kind.type == "enum":
            self._charge("len(values)")
            return f"[{self._members(kind, place)}[one] for one in values]"
        return "list(map(bool, values))" if kind.type == "bool" else "values"


def _has_many_tags(field: Field) -> bool:
    return field.key is not None or (field.repeated and not field.packed)


def _tag_of(field: Field) -> bytes:
    return write(field.tag(2 if field.packed or field.key else None))


def _blocks_of(kind: Kind) -> int:
    """Return the blocks of a field, without those of a message in it. The seconds of a timestamp are another field."""
    return 2 if kind.native == "timestamp" else 1


def _is_next(field: Field, fields: list[Field], message: _Place, end: str) -> str:
    """Return the condition that ``field`` of a message is next in the row."""
    first, *second = _tag_of(field)
    conditions = [f"tag == {first}"]
    if first in message.followers:  # reading a field of the outer message would make the row a miss
        conditions.append(f"at < {end}")
    conditions += [f"row[at + 1] == {byte}" for byte in second]
    if field.group is not None:  # a second member of a oneof is a miss
        earlier = [one for one in fields if one.group == field.group and one.number < field.number]
        conditions += [f"{message.name}.{one.name} is None" for one in earlier]
    return " and ".join(conditions)
