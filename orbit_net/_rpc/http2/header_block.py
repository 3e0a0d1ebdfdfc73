"""A decoded HTTP/2 header list and its validation (RFC 9113 §8.2)."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.http2.grpc_timeout import decode_timeout
from orbit_net._rpc.http2.metadata import NODE_TOKEN

if TYPE_CHECKING:
    from collections.abc import Sequence


Field = tuple[bytes, bytes]
"""One header: name and value, both bytes, the name in lower case."""

# Connection-specific fields have no place in HTTP/2 (RFC 9113 §8.2.2).
_FORBIDDEN: Final = frozenset({b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"})
_UNUSUAL: Final = _FORBIDDEN | {b"", b"content-length"}
"""Names that force field-by-field validation."""

_DECISIVE: Final = frozenset({b"te", b"content-length", b"grpc-status", b"grpc-encoding"})
"""Names whose values affect how the whole list is interpreted."""

_PARSED: Final = frozenset(
    {
        b"content-type",
        b"user-agent",
        b"grpc-accept-encoding",
        b"grpc-previous-rpc-attempts",
        b"grpc-message",
        NODE_TOKEN,
    }
)
"""Names whose values ``HeaderBlock.parsed`` may depend on, besides the decisive ones and binary metadata."""

_TOKEN: Final = b"!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyz"
_UNSAFE: Final = b"\0\r\n"
_NAME = re.compile(rb"[!#$%&'*+\-.^_`|~0-9a-z]+").fullmatch
_BAD_VALUE = re.compile(rb"[\0\r\n]").search


class HeaderBlock:
    """A received header list.

    ``pseudo`` holds the pseudo-headers and ``fields`` the others, in order. ``fault`` is why the list is malformed, or
    None. ``encoding`` is the ``grpc-encoding`` (None for ``identity``), ``ok`` whether ``grpc-status`` is 0, and
    ``timeout`` the ``grpc-timeout`` in seconds (None if missing or malformed).

    Equal blocks are one object while the HPACK table is unchanged, so results are cached here. ``valid_as`` is the
    position that the block was validated for: whether it opens, and whether it ends, its direction of a stream.
    ``parsed`` and ``metadata`` belong to the layer above. Blocks that differ only in a valid timeout and in text
    metadata share ``parsed``.
    """

    __slots__ = (
        "_first",
        "content_length",
        "encoding",
        "fault",
        "fields",
        "metadata",
        "ok",
        "parsed",
        "pseudo",
        "size",
        "timeout",
        "valid_as",
    )

    def __init__(self, fields: Sequence[Field], size: int) -> None:
        self.size = size
        self.valid_as: tuple[bool, bool] | None = None
        self.parsed: Any = None
        self.metadata: Any = None
        self.fault: str | None = None
        self.content_length: int | None = None
        pseudo = 0
        for name, _ in fields:
            if name[:1] != b":":
                break
            pseudo += 1
        self.pseudo: dict[bytes, bytes] = dict(fields[:pseudo])
        self.fields: list[Field] = list(fields[pseudo:])
        first = self._first = dict(reversed(self.fields))
        if len(self.pseudo) != pseudo or not self._is_plain(first, fields):
            self._inspect(fields)
            first = self._first
        self.ok = first.get(b"grpc-status") == b"0"
        encoding = first.get(b"grpc-encoding")
        self.encoding = None if encoding in (None, b"identity") else encoding.decode("latin-1")
        timeout = first.get(b"grpc-timeout")
        self.timeout = None if timeout is None else _seconds(timeout)

    def _is_plain(self, first: dict[bytes, bytes], fields: Sequence[Field]) -> bool:
        """Fast check that the list is valid and has no content-length, on all fields joined together.

        Checking each field separately would cost more than decoding it.
        """
        values = b"".join([value for _, value in fields])
        return (
            _UNUSUAL.isdisjoint(first)
            and not b"".join(first).translate(None, _TOKEN)
            and len(values.translate(None, _UNSAFE)) == len(values)
            and first.get(b"te", b"trailers") == b"trailers"
            and (len(first) == len(self.fields) or sum(name == b"te" for name, _ in self.fields) < 2)
        )

    def _inspect(self, fields: Sequence[Field]) -> None:
        """Validate the list field by field."""
        self.pseudo, self.fields = {}, []
        for name, value in fields:
            self._add(name, value)
        self._first = dict(reversed(self.fields))

    def _add(self, name: bytes, value: bytes) -> None:
        if name[:1] == b":":
            # RFC 9113 §8.3: a proxy and we must not disagree on which of two paths is meant (request smuggling).
            if self.fields or name in self.pseudo:
                self.fault = f"pseudo header {name!r} is repeated or follows a regular field"
            self.pseudo[name] = value
        else:
            if _NAME(name) is None:
                self.fault = f"header name {name[:64]!r} is empty or has a character outside RFC 9113 §8.2.1"
            elif name in _FORBIDDEN or (name == b"te" and value != b"trailers"):
                self.fault = f"connection-specific header {name!r}"
            elif name == b"content-length":
                self._measure(value)
            self.fields.append((name, value))
        if _BAD_VALUE(value) is not None:
            self.fault = f"the value of header {name[:64]!r} has a NUL, CR or LF"

    def _measure(self, value: bytes) -> None:
        """Parse a content-length. Repeated ones must agree (RFC 9110 §8.6)."""
        if not value.isdigit() or len(value) > 18 or self.content_length not in (None, int(value)):
            self.fault = f"the content-length is {value[:64]!r}"
        else:
            self.content_length = int(value)

    def get(self, name: bytes) -> bytes | None:
        """Return the first value of ``name``, or None."""
        return self._first.get(name)

    @property
    def may_be_binary(self) -> bool:
        """Whether any name contains ``-bin``, the suffix of binary metadata."""
        return b"-bin" in b" ".join(self._first)

    def having(self, changes: Sequence[tuple[int, Field]]) -> HeaderBlock | None:
        """Return a copy with new values for the ``fields`` at the given indexes.

        Return None if a name differs or a value needs validation. The block must then be decoded in full.
        """
        fields, size, lasting = self.fields.copy(), self.size, True
        first = self._first.copy() if len(self._first) == len(fields) else None  # no name is there twice
        for position, field in changes:
            name, value = field
            old_name, old_value = fields[position]
            if name != old_name or name in _DECISIVE or len(value.translate(None, _UNSAFE)) != len(value):
                return None
            fields[position] = field
            if first is not None:
                first[name] = value
            size += len(value) - len(old_value)
            if name in _PARSED or name[-4:] == b"-bin":
                lasting = False
        other = HeaderBlock.__new__(HeaderBlock)
        other.size = size
        other.fault = self.fault
        other.content_length = self.content_length
        other.pseudo = self.pseudo
        other.fields = fields
        first = dict(reversed(fields)) if first is None else first
        other._first = first  # noqa: SLF001 - same class
        other.ok = self.ok
        other.encoding = self.encoding
        timeout = first.get(b"grpc-timeout")
        other.timeout = None if timeout is None else _seconds(timeout)
        # The parsed request is reusable unless a timeout is malformed, or the size (which has a limit) changed.
        same = lasting and size == self.size and (timeout is None or None not in (self.timeout, other.timeout))
        other.parsed = self.parsed if same else None
        other.valid_as = self.valid_as if size <= self.size else None
        other.metadata = None
        return other

    def __repr__(self) -> str:
        names = b", ".join([*self.pseudo, *(name for name, _ in self.fields)])
        return f"<HeaderBlock {names.decode('latin-1')}>"


def _seconds(timeout: bytes) -> float | None:
    try:
        return decode_timeout(timeout)
    except ValueError:
        return None
