"""Per-message compression: gzip (RFC 1952), deflate (the zlib format, RFC 1950) and zstd (RFC 8878).

Source: gRPC's compression.md and PROTOCOL-HTTP2 "Message-Encoding". zstd is neither announced nor accepted unless it is
configured, so what an endpoint accepts never depends on the packages that happen to be installed.

A zstd message must be one frame. Its window may be 8 MiB, or as large as the size limit up to 128 MiB.
"""

from __future__ import annotations

import zlib
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from grpclib.const import Status

from orbit_net._rpc.http2 import zstd
from orbit_net._rpc.http2.deframer import CompressedMessage, MessageError
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Collection


IDENTITY: Final = "identity"
"""The encoding of uncompressed messages, which every peer accepts."""

_WINDOW_BITS: Final = {"gzip": 16 + zlib.MAX_WBITS, "deflate": zlib.MAX_WBITS}

ENCODINGS: Final = tuple(_WINDOW_BITS)
"""The values of ``grpc-encoding`` that every Python supports, and that are accepted by default."""

ZSTD: Final = "zstd"

KNOWN_ENCODINGS: Final = (*ENCODINGS, ZSTD)
"""The values of ``grpc-encoding`` that a program can configure."""

_KNOWN: Final = "'gzip', 'deflate' and 'zstd' are known"

_LEVEL: Final = 6
"""zlib's own default. Level 1 takes 40 % of its time for 16 % more bytes of JSON, level 9 four times for 1 % less."""

_SMALLEST: Final = 64
"""Smaller messages are not compressed: gzip alone adds 18 bytes."""

_PIECE: Final = 16_384
"""Bytes of input and output per decompression step. zlib copies the input that it does not consume."""

_STEPS: Final = 32
"""Steps after which other tasks get the event loop: up to 512 KiB, or 3 ms."""

_BEST_RATIO: Final = 1_032
"""The highest compression that deflate can reach."""


def compress(message: bytes, encoding: str) -> bytes:
    """Return ``message`` as a :class:`CompressedMessage`, or unchanged if compression would not shrink it.

    Runs in the caller's task, at about 10 ms per MiB of text.
    """
    if len(message) < _SMALLEST:
        return message
    compressed = zstd.compress(message) if encoding == ZSTD else zlib.compress(message, _LEVEL, _WINDOW_BITS[encoding])
    if len(compressed) >= len(message):
        return message
    marked = CompressedMessage(compressed)
    marked.size = len(message)
    return marked


def stored(message: bytes, encoding: str) -> bytes:
    """Return ``message`` in the format of ``encoding``, but not compressed."""
    if encoding == ZSTD:
        return zstd.stored(message)
    return zlib.compress(message, 0, _WINDOW_BITS[encoding])


def decompress(message: bytes, encoding: str | None, accepted: Collection[str], limit: int) -> bytes:
    """Decompress a received message in one step. :class:`Inflater` describes the arguments and errors."""
    inflater = Inflater(message, encoding, accepted, limit)
    while not inflater.advance():
        pass
    return inflater.take()


def decompress_if_small(
    message: bytes, encoding: str | None, accepted: Collection[str], limit: int, small: int
) -> bytes | Inflater:
    """Return the decompressed bytes if neither they nor ``message`` exceed ``small``, and else a new inflater."""
    inflater = Inflater(message, encoding, accepted, limit)
    if len(message) <= small and min(limit, inflater.declared_size or 0) <= small:
        while inflater.size <= small:
            if inflater.advance(steps=1) and inflater.size <= small:
                return inflater.take()
    # Not the one above: a message that waits for its turn should hold no more than has arrived.
    return Inflater(message, encoding, accepted, limit)


class Inflater:
    """Decompresses a received message in steps.

    Args:
        message: The compressed bytes.
        encoding: The stream's ``grpc-encoding``.
        accepted: The encodings that are allowed.
        limit: The maximum decompressed size, enforced while decompressing (CVE-2024-37168).

    Attributes:
        size: The bytes of output so far.

    Raises:
        MessageError: RESOURCE_EXHAUSTED above the limit. INTERNAL for an encoding that is not accepted, or for data
            that is invalid, truncated or followed by more bytes (such as a second gzip member or zstd frame).
    """

    def __init__(self, message: bytes, encoding: str | None, accepted: Collection[str], limit: int) -> None:
        if encoding not in KNOWN_ENCODINGS or encoding not in accepted:
            shown = "a grpc-encoding" if encoding is None else f"the grpc-encoding {encoding[:64]!r}"
            raise MessageError(Status.INTERNAL, f"cannot decompress a message: it uses {shown} that is not accepted")
        self.size = 0
        self._message = message
        self._encoding = encoding
        self._limit = limit
        self._stream: Any = None
        self._taken = 0
        self._has_more_output = False
        self._pieces: list[bytes] = []

    @property
    def declared_size(self) -> int | None:
        """The decompressed size that gzip's trailer or zstd's header claims, or None."""
        if self._encoding == "gzip":
            return int.from_bytes(self._message[-4:], "little")
        return zstd.declared_size(self._message) if self._encoding == ZSTD else None

    @property
    def expected_size(self) -> int:
        """The declared size, or else the largest that is possible."""
        if (declared := self.declared_size) is not None:
            return min(self._limit, max(len(self._message), declared))
        ratio = zstd.BEST_RATIO if self._encoding == ZSTD else _BEST_RATIO
        return min(self._limit, len(self._message) * ratio)

    def advance(self, steps: int = _STEPS) -> bool:
        """Decompress a part, and return whether the message is complete."""
        if self._stream is None:
            self._stream = self._new_stream()
        stream = self._stream
        for _ in range(steps):
            if not stream.eof:
                self._step(stream)
        if stream.eof and (stream.unused_data or self._taken < len(self._message)):
            raise self._invalid("is followed by other bytes")
        return bool(stream.eof)

    def take(self) -> bytes:
        """Return the complete message."""
        return b"".join(self._pieces)

    def _new_stream(self) -> Any:
        if self._encoding == ZSTD:
            return zstd.decompressor(self._limit)
        return zlib.decompressobj(_WINDOW_BITS[self._encoding])

    def _step(self, stream: Any) -> None:
        data = b"" if self._encoding == ZSTD else stream.unconsumed_tail  # zstd keeps what it has not consumed
        if not (data or self._has_more_output):
            data = self._message[self._taken : self._taken + _PIECE]
            self._taken += len(data)
            if not data:
                raise self._invalid("is truncated")
        try:
            piece = stream.decompress(data, _PIECE)
        except zlib.error:
            # zlib's own message has only an error number.
            text = f"a compressed message is not in the {self._encoding} format"
            raise MessageError(Status.INTERNAL, text) from None
        except zstd.errors() as error:
            raise self._invalid(f"cannot be read: {error}") from None
        self.size += len(piece)
        if self.size > self._limit:
            text = f"a message is larger than the limit of {self._limit} bytes after decompression"
            raise MessageError(Status.RESOURCE_EXHAUSTED, text)
        self._pieces.append(piece)
        self._has_more_output = len(piece) == _PIECE  # even with all input consumed

    def _invalid(self, fault: str) -> MessageError:
        return MessageError(Status.INTERNAL, f"a message compressed with {self._encoding} {fault}")


def accept_header(accepted: Collection[str]) -> bytes:
    """Return the value of ``grpc-accept-encoding``."""
    return ",".join([IDENTITY, *accepted]).encode()


@lru_cache(maxsize=32)  # each peer sends the same one with every call
def accepted_by(header: bytes | None) -> frozenset[str]:
    """Return the known encodings that a peer's ``grpc-accept-encoding`` lists; none without that header."""
    if header is None:
        return frozenset()
    return frozenset(map(str.strip, header.decode("latin-1").split(","))).intersection(KNOWN_ENCODINGS)


def encoding_problem(name: object) -> str | None:
    """Return why messages cannot be compressed with the encoding ``name`` here, or None if they can."""
    if name not in KNOWN_ENCODINGS:
        return _KNOWN
    return zstd.MISSING if name == ZSTD and zstd.library() is None else None


def accepted_with(compression: str | None, accepted: Collection[str]) -> Collection[str]:
    """Return ``accept_compression``, with zstd if that is sent and the setting has its default.

    Some peers, such as grpc-go, respond in the encoding of the request, whatever the client has announced.
    """
    return KNOWN_ENCODINGS if compression == ZSTD and accepted is ENCODINGS else accepted


def check_encodings(compression: str | None, accepted: Collection[str]) -> None:
    """Check the compression settings of a channel or a server; raises :class:`ConfigurationError`."""
    if compression is not None and (problem := encoding_problem(compression)):
        raise ConfigurationError(f"compression is {compression!r}; {problem}, and None disables compression")
    is_unknown = isinstance(accepted, str) or any(name not in KNOWN_ENCODINGS for name in accepted)
    if is_unknown or len(set(accepted)) < len(accepted):
        raise ConfigurationError(f"accept_compression is {accepted!r}; it must be a collection of names, {_KNOWN}")
    if ZSTD in accepted and (problem := encoding_problem(ZSTD)):
        raise ConfigurationError(f"accept_compression is {accepted!r}; {problem}")
