"""Cuts an encoded message between its fields, and has a library's parser merge each piece into one message.

Protobuf defines the concatenation of two encodings as their merge, so the result is that of parsing the whole. A long
nested message is first merged as an empty one, and then filled in the same way. Long packed numbers become several
packed fields. Any other long field is one piece.

This code rejects nothing, because the parsers differ in the damage that they tolerate. If it cannot find the end of a
field, the parser gets the rest of that message as one piece, and usually fails at its start.

A piece normally has 4 KiB. These parts are one piece, however long they are:

- for all parsers, content that is nested 96 or more levels deep;
- for google.protobuf, a group that the schema declares, or an item of a MessageSet;
- for protobuf-py, a group, or a map entry other than a key followed by a message;
- for betterproto and betterproto2, a field with a padded tag, or one that becomes a plain Python value, such as a
  wrapper type.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._rpc.codec.runtime import CONTINUED, Broken, write
from orbit_net._rpc.codec.steps import PIECE, Steps

if TYPE_CHECKING:
    from collections.abc import Iterator

_DEEPEST: Final = 96
"""The depth from which nothing is cut, so that the parser itself applies its limit of about 100 levels."""
_FIXED_SIZES: Final = {1: 8, 5: 4}
"""The bytes of a value, by its wire type."""


class LongField(NamedTuple):
    """A field of more than a piece: its tag, the offsets of its content, and the depth of its message."""

    tag: int
    start: int
    end: int
    depth: int


def framed(tag: int, content: bytes = b"") -> bytes:
    """Return a length-delimited field."""
    return write(tag) + write(len(content)) + content


def read_field(data: bytes, position: int) -> tuple[int, int, int]:
    """Return a field's tag, and the start and end of its content. Raises :class:`Broken` or :class:`IndexError`.

    The tags that open and close a group count as fields without content.
    """
    tag, start = _varint(data, position)
    if tag & 7 == 2:
        size, start = _varint(data, start)
        return tag, start, start + size
    if tag & 7 == 0:
        return tag, start, _varint(data, start)[1]
    return tag, start, start + _FIXED_SIZES.get(tag & 7, 0)


def _varint(data: bytes, position: int) -> tuple[int, int]:
    """Read a varint as leniently as any parser does: with padding, and up to 70 bits."""
    if data[position] < 128:
        return data[position], position + 1
    value = 0
    for index in range(10):
        byte = data[position + index]
        value |= (byte & 127) << 7 * index
        if byte < 128:
            return value, position + index + 1
    raise Broken


class Merging(ABC):
    """The parsing of ``data``, in pieces of about ``piece`` bytes, a multiple of 8. Each library has a subclass."""

    checks_framing = True
    """Whether the parser knows groups, and notices a field that is longer than its message."""

    def __init__(self, data: bytes, piece: int = PIECE) -> None:
        self._data = data
        self._piece = piece

    @staticmethod
    @abstractmethod
    def supports(cls: Any) -> bool:
        """Return whether ``cls`` is parsed by the library's own Python code."""

    def steps(self, cls: Any) -> Steps:
        """Return the message of the class ``cls``."""
        message = cls()
        yield from self.fill(message, 0, len(self._data), 0)
        return message

    @abstractmethod
    def _merge(self, message: Any, data: bytes, start: int, end: int, depth: int) -> int:
        """Have the parser merge ``data[start:end]``. Return the offset where it stopped, which damage may move."""

    @abstractmethod
    def _merge_long(self, message: Any, field: LongField) -> Steps:
        """Merge a field in steps and return the offset after it, or do nothing and return None."""

    def _reject_group(self, message: Any, open_tags: list[int], fault: int, end: int) -> None:  # noqa: B027
        """Raise the parser's error for a damaged group, if that is possible without parsing all of the group."""

    def fill(self, message: Any, start: int, end: int, depth: int) -> Steps:
        """Like :meth:`_merge`, in steps."""
        data = self._data
        position = start
        while position < end:
            if position - start > self._piece:
                position = start = self._merge(message, data, start, position, depth)
                yield
                continue
            try:
                tag, content, after = read_field(data, position)
            except (Broken, IndexError):
                break
            open_tags: list[int] = []
            if not self.checks_framing:
                after = min(after, end)
            elif tag & 7 == 3:
                open_tags.append(tag)
                after = yield from self._skip_group(open_tags, content, end, depth)
            is_long = after - content > self._piece
            if is_long and start < position:  # the earlier fields come first
                position = start = self._merge(message, data, start, position, depth)
                continue
            if is_long and open_tags:
                self._reject_group(message, open_tags, after, end)
            if open_tags or after > end:
                break
            if is_long and depth < _DEEPEST and data.startswith(write(tag), position):
                yield
                merged = yield from self._merge_long(message, LongField(tag, content, after, depth))
                if merged is not None:
                    after = start = merged
            position = after
        return self._merge(message, data, start, end, depth)

    def _skip_group(self, open_tags: list[int], position: int, end: int, depth: int) -> Steps:
        """Return the offset after a group. At a fault, return its offset, and leave the groups in ``open_tags``."""
        pause = position + self._piece
        while open_tags and depth + len(open_tags) < _DEEPEST:
            if position > pause:
                pause = position + self._piece
                yield
            try:
                tag, _, after = read_field(self._data, position)
            except (Broken, IndexError):
                break
            if after > end or not self._data.startswith(write(tag), position):
                break
            if tag == open_tags[-1] + 1:
                open_tags.pop()
            elif tag < 8 or tag & 7 in (4, 6, 7):
                break
            elif tag & 7 == 3:
                open_tags.append(tag)
            position = after
        return position

    def _runs(self, field: LongField, *, is_fixed: bool) -> Iterator[bytes]:
        """Cut packed numbers into several packed fields."""
        start = field.start
        while start < field.end:
            run = self._data[start : min(field.end, start + self._piece)]
            if not is_fixed:
                run = run.rstrip(CONTINUED) or run
            start += len(run)
            yield framed(field.tag, run)
