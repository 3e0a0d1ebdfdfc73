"""Generates the *row loop*: a decoder for a list of messages that needs no function call per row or nested message.

The problem
-----------

Most large messages are lists of small messages, the *rows*. The general decoder (:mod:`.decoder`) accepts any valid
encoding. So for each row it pays for a function call, a check of each length, and a loop over the remaining tags. It
also charges each row to the *budget*, which limits the memory that one decoded message may take.

The idea
--------

The row loop accepts only what encoders usually write: known fields, in the order of their numbers, and each singular
field at most once. Any other row is a *miss*. The loop stops before a miss, and the general decoder continues there.
Three rules ensure that a program cannot tell which of the two has decoded a row:

- The loop raises no error of its own. An invalid row is a miss, so the general decoder raises the error.
- The loop stores a row only once it has decoded all of it, and runs none of the program's code. So if the loop stops
  within a row, the general decoder can safely decode that row again.
- The loop counts memory and work exactly as the general decoder does. It charges the memory to the message's memory
  budget (:class:`~orbit_net._rpc.codec.runtime.Blocks`), and reports the work to :mod:`orbit_net._rpc.codec.meter`.

Unlike the general decoder, the loop charges and reports a whole batch of rows together. If a batch exceeds the budget,
the loop discards the batch. The general decoder then reads those rows again, reaches the limit, and raises the error.

An example
----------

A list has 1,000 rows, and row 501 has a field that the class does not know.

1. The general decoder reads row 1, and calls the loop. The loop decodes rows 2 to 500, and stops before row 501.
2. The general decoder reads row 501, and keeps its unknown field.
3. The loop is called again, and continues with row 502.

If every row had an unknown field, each call of the loop would be wasted. So after a call that decodes fewer than 4
rows, the general decoder reads about 32 rows before it calls the loop again.

Some lists repeat one row many times, such as the results of a batch. After two equal rows without a list, a map or a
nested message, the loop copies the message for as long as the same bytes follow. A loop that counts does not.

:mod:`.row_fields` writes the code for the fields of a row.

Which lists get a loop
----------------------

Compiling a row loop takes about 8 ms. So the codec compiles one only after it has decoded 256 KiB of messages that
contain the list. Some lists never get a row loop, chiefly these:

- The list's field number is above 2,047.
- The class of the rows has 32 or more fields.
- The class of the rows has hooks that run the program's own code, such as a custom ``__setattr__`` or a ``__del__``.

In a list that has a loop, a row of 1 KiB or more is a miss.

Which messages are counted
--------------------------

Counting memory and work takes time, so a decoder does not count in every message:

- A message of up to 32 KiB is normally not counted.
- A larger one within an RPC is always counted, because the count also determines the pauses between slices.
- A larger one outside an RPC is counted only if a message of that class and size could exceed the limit.

A program can set the codec's option ``max_elements``, to limit a message's number of fields instead of its memory. The
row loop does not count fields. So with this option, RPC messages above 32 KiB use only the general decoder.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.codec.classes.oneofs import assignment
from orbit_net._rpc.codec.fields import fields_of
from orbit_net._rpc.codec.generators.decoder import SLICED, is_tag_at
from orbit_net._rpc.codec.generators.row_fields import MAX_DEPTH, FieldWriter
from orbit_net._rpc.codec.runtime import write
from orbit_net._rpc.codec.source import Source

if TYPE_CHECKING:
    from orbit_net._rpc.codec.fields import Field

_BATCH: Final = 1_000
"""Blocks that are taken together: a twelfth of a slice, so that slices keep their length."""
_MIN_HITS: Final = 4
"""Rows that save about as much time as a miss wastes."""
_PAUSE: Final = 32
"""Rows that are left to the general decoder after a miss with fewer hits. That bounds the waste on a list of misses."""
_MISSES: Final = (IndexError, KeyError, TypeError, ValueError, struct.error)


def rows_source(field: Field, *, counted: bool) -> Source | None:
    """Return ``def rows(data, position, end, depth, state, found)``, or None if the class of the rows does not suit.

    The function starts at a tag of ``field``, and appends rows to ``found``. It returns the position after them, and
    the position up to which it should not be called again. If ``counted``, ``state`` must be a budget of blocks.
    """
    source = Source()
    writer = FieldWriter(source, counted=counted)
    if not writer.admits(field.kind.cls):
        return None
    with source.block("def rows(data, position, end, depth, state, found):"):
        source.line(f"if depth <= {MAX_DEPTH}: return position, end")
        source.lines("first = len(found)", "size = 0", "has_next = True", "previous = b''")
        if counted:
            source.lines("paid_rows = first", "paid_position = position", "blocks = 0")
        # CPython 3.11 specialises a function in the middle of a call only at an unconditional jump back.
        with source.block("while True:"):
            with source.block("try:"):
                _copy_row(source, field)
                writer.row(field)
            source.line(f"except {source.constant('MISSES', _MISSES)}: break")
            source.line("found.append(message)")
            if not counted:
                _repetitions(source, field)
            source.line("position = stop")
            if counted:
                source.line("blocks += cost")
                with source.block(f"if blocks > {_BATCH}:"):
                    source.line("if not state.reserve.take(blocks): break")
                    source.lines("paid_rows = len(found)", "paid_position = position", "blocks = 0")
            source.line("if not has_next: break")
        if counted:
            with source.block("if not state.reserve.take(blocks):"):
                source.lines("del found[paid_rows:]", "return paid_position, end")
        source.line(f"if len(found) - first >= {_MIN_HITS}: return position, position")
        source.line(f"return position, position + {_PAUSE} * (size + {_header_size(field)})")
    return source


def _repetitions(source: Source, field: Field) -> None:
    """If ``row`` equals the previous one, append a copy of ``message`` for each further repetition of its bytes."""
    cls = field.kind.cls
    fields = fields_of(cls)
    if any(one.repeated or one.key for one in fields):
        return
    # The copies share their values, so those must be immutable.
    is_flat = [f"message.{one.name} is None" for one in fields if one.kind.type == "message"]
    # A NaN differs from every other one, but containers take it for equal to itself.
    has_no_nan = [f"message.{one.name} == message.{one.name}" for one in fields if one.kind.type in ("float", "double")]
    with source.block(f"if {' and '.join(['row == previous', *is_flat, *has_no_nan])}:"):
        source.lines("framed = data[position:stop]", "step = stop - position")
        with source.block("while data.startswith(framed, stop, end):"):
            source.line(f"copy = new({source.constant('Row', cls)})")
            for name in (*(one.name for one in fields), "_unknown_fields"):
                source.line(assignment(source, cls, name, f"message.{name}", "copy"))
            source.lines("found.append(copy)", "stop += step")
        source.line(f"has_next = data.startswith({write(field.tag())!r}, stop, end)")
    source.line("previous = row")


def _header_size(field: Field) -> int:
    """Return the bytes before the content of a short row: its tag, and one for its length."""
    return len(write(field.tag())) + 1


def _copy_row(source: Source, field: Field) -> None:
    """Copy the ``size`` bytes of the row at ``position``, and one more, into ``row``. The row ends at ``stop``."""
    header = _header_size(field)
    source.lines(f"size = data[position + {header - 1}]", f"start = position + {header}")
    with source.block("if size > 127:"):
        # A varint has 7 bits per byte. Subtracting 1 from the second byte cancels the first one's continuation bit.
        # A length of three bytes also comes out as too large.
        source.lines("size += (data[start] - 1) * 128", "start += 1", f"if size >= {SLICED}: break")
    # The general decoder reads an empty row.
    source.lines("if not size: break", "stop = start + size")
    with source.block(f"if stop < end and {is_tag_at(field, 'stop')}:"):
        source.line("row = data[start:stop + 1]")
    with source.block("else:"):
        source.lines("if stop > end: break", r"row = data[start:stop] + b'\0'", "has_next = False")
