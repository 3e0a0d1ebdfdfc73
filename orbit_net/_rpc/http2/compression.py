"""Per-message compression: gzip (RFC 1952) and deflate (the zlib format, RFC 1950).

Source: gRPC's compression.md and PROTOCOL-HTTP2 "Message-Encoding". These are the algorithms that other gRPC
implementations support.
"""

from __future__ import annotations

import zlib
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from grpclib.const import Status

from orbit_net._rpc.http2.deframer import CompressedMessage, MessageError
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Collection


IDENTITY: Final = "identity"
"""The encoding of uncompressed messages, which every peer accepts."""

_WINDOW_BITS: Final = {"gzip": 16 + zlib.MAX_WBITS, "deflate": zlib.MAX_WBITS}

ENCODINGS: Final = tuple(_WINDOW_BITS)
"""The supported values of ``grpc-encoding``."""

_LEVEL: Final = 6
"""zlib's own default. Level 1 takes 40 % of its time for 16 % more bytes of JSON, level 9 four times for 1 % less."""

_SMALLEST: Final = 64
"""Smaller messages are not compressed: gzip alone adds 18 bytes."""

_PIECE: Final = 16_384
"""Bytes of input and output per decompression step. zlib copies the input that it does not consume."""


def compress(message: bytes, encoding: str) -> bytes:
    """Return ``message`` as a :class:`CompressedMessage`, or unchanged if compression would not shrink it.

    Runs in the caller's task, at about 10 ms per MiB of text.
    """
    if len(message) < _SMALLEST:
        return message
    compressed = zlib.compress(message, _LEVEL, _WINDOW_BITS[encoding])
    if len(compressed) >= len(message):
        return message
    marked = CompressedMessage(compressed)
    marked.size = len(message)
    return marked


def stored(message: bytes, encoding: str) -> bytes:
    """Return ``message`` in the format of ``encoding``, but not compressed."""
    return zlib.compress(message, 0, _WINDOW_BITS[encoding])


def decompress(message: bytes, encoding: str | None, accepted: Collection[str], limit: int) -> bytes:
    """Decompress a received message.

    Args:
        message: The compressed bytes.
        encoding: The stream's ``grpc-encoding``.
        accepted: The encodings that are allowed.
        limit: The maximum decompressed size, enforced while decompressing (CVE-2024-37168).

    Raises:
        MessageError: RESOURCE_EXHAUSTED above the limit. INTERNAL for an encoding that is not accepted, or for data
            that is invalid, truncated or followed by more bytes (such as a second gzip member).
    """
    if encoding not in _WINDOW_BITS or encoding not in accepted:
        shown = "a grpc-encoding" if encoding is None else f"the grpc-encoding {encoding[:64]!r}"
        raise MessageError(Status.INTERNAL, f"cannot decompress a message: it uses {shown} that is not accepted")
    inflater = zlib.decompressobj(_WINDOW_BITS[encoding])
    try:
        inflated, rest = _inflate(inflater, message, limit)
    except zlib.error:
        # zlib's own message has only an error number.
        raise MessageError(Status.INTERNAL, f"a compressed message is not in the {encoding} format") from None
    if not inflater.eof:
        raise MessageError(Status.INTERNAL, f"a message compressed with {encoding} is truncated")
    if inflater.unused_data or rest:
        raise MessageError(Status.INTERNAL, f"a message compressed with {encoding} is followed by other bytes")
    return inflated


def _inflate(inflater: zlib._Decompress, message: bytes, limit: int) -> tuple[bytes, int]:
    """Return the decompressed bytes, and the number of input bytes left unread."""
    pieces: list[bytes] = []
    room = limit
    taken = 0
    while taken < len(message) and not inflater.eof:
        step = message[taken : taken + _PIECE]
        taken += len(step)
        full = False
        while (step or full) and not inflater.eof:
            piece = inflater.decompress(step, _PIECE)
            room -= len(piece)
            if room < 0:
                text = f"a message is larger than the limit of {limit} bytes after decompression"
                raise MessageError(Status.RESOURCE_EXHAUSTED, text)
            pieces.append(piece)
            step = inflater.unconsumed_tail
            full = len(piece) == _PIECE  # zlib may have more output, even with all input consumed
    return b"".join(pieces), len(message) - taken


def accept_header(accepted: Collection[str]) -> bytes:
    """Return the value of ``grpc-accept-encoding``."""
    return ",".join([IDENTITY, *accepted]).encode()


@lru_cache(maxsize=32)  # each peer sends the same one with every call
def accepted_by(header: bytes | None) -> frozenset[str]:
    """Return the :data:`ENCODINGS` that a peer's ``grpc-accept-encoding`` lists; none without that header."""
    if header is None:
        return frozenset()
    return frozenset(name for name in map(str.strip, header.decode("latin-1").split(",")) if name in _WINDOW_BITS)


def check_encodings(compression: str | None, accepted: Collection[str]) -> None:
    """Check the compression settings of a channel or a server; raises :class:`ConfigurationError`."""
    known = f"{' and '.join(map(repr, ENCODINGS))} are known"
    if compression is not None and compression not in _WINDOW_BITS:
        raise ConfigurationError(f"compression is {compression!r}; {known}, and None disables compression")
    unknown = [accepted] if isinstance(accepted, str) else [name for name in accepted if name not in _WINDOW_BITS]
    if unknown or len(set(accepted)) < len(accepted):
        raise ConfigurationError(f"accept_compression is {accepted!r}; it must be a collection of names, {known}")
