"""Reassembly of gRPC messages from DATA payloads (PROTOCOL-HTTP2, "Length-Prefixed-Message").

A message may span frames, and a frame may hold many messages. A message that lies within one frame and has arrived in
one read is sliced out of the received bytes. The parts of any other message are copied, as they arrive, into a buffer
that becomes the message.

Joining the parts at the end instead would need twice the memory. For a message of megabytes the resulting page faults
would cost more than the rest of the call.
"""

from __future__ import annotations

from io import BytesIO
from struct import Struct
from typing import Final

from grpclib.const import Status

PREFIX_SIZE: Final = 5

_PREFIX = Struct(">BI")

pack_prefix = _PREFIX.pack
"""``pack_prefix(compressed, length)`` → the five bytes before a message."""

_unpack_prefix = _PREFIX.unpack_from


class CompressedMessage(bytes):
    """The bytes of a message whose compressed flag is set.

    ``size`` is its uncompressed size if it was compressed here, else 0.
    """

    size = 0


class MessageError(Exception):
    """An invalid or oversized message, which ends the call with ``status``. Never reaches users."""

    def __init__(self, status: Status, reason: str) -> None:
        super().__init__(reason)
        self.status = status
        self.reason = reason

    def explain(self, limit: int, configured: int, *, client: bool) -> str:
        """Return the reason, with the name of the setting if a message was too large.

        ``limit`` is that of the call. A service config or a handler may have set it below the ``configured`` one.
        """
        if self.status is not Status.RESOURCE_EXHAUSTED:
            return self.reason
        lowered = "maxResponseMessageBytes" if client else "set by the handler"
        return f"{self.reason} ({'max_receive_message' if limit == configured else lowered})"


class Deframer:
    """Reassembles the messages of one direction of one stream.

    Invariant: ``missing`` is the number of bytes that the current message lacks, 0 between messages. Its size was
    checked against ``limit`` before any of it was buffered.
    """

    __slots__ = ("_buffer", "_compressed", "_prefix", "compression_allowed", "limit", "missing")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.missing = 0
        self.compression_allowed = False
        self._prefix = b""
        self._buffer: BytesIO | None = None
        self._compressed = False

    @property
    def between_messages(self) -> bool:
        """Whether the stream may end here."""
        return not self.missing and not self._prefix

    @property
    def kept(self) -> int:
        """The bytes of the current message that have arrived."""
        return 0 if self._buffer is None else self._buffer.tell()

    def discard(self) -> None:
        """Free the partial message of a stream that is no longer read."""
        self._buffer = None

    def feed(self, data: bytes, position: int, end: int, messages: list[bytes]) -> None:
        """Append to ``messages`` every message that ``data[position:end]`` completes.

        Raises :class:`MessageError` for a message over the limit or a wrong compressed flag; what came before it has
        been appended.
        """
        if self.missing or self._prefix:
            position = self._resume(data, position, end, messages)
        limit = self.limit
        while end - position >= PREFIX_SIZE:
            flag, length = _unpack_prefix(data, position)
            if flag or length > limit:
                self._check(flag, length)
            start = position + PREFIX_SIZE
            position = start + length
            # The message continues in the next DATA frame.
            if position > end:
                self._compressed = flag == 1
                self.missing = length
                self._keep(data, start, end)
                return
            messages.append(CompressedMessage(data[start:position]) if flag else data[start:position])
        if position < end:
            self._prefix = data[position:end]

    def _check(self, flag: int, length: int) -> None:
        # The length is untrusted: check it before buffering anything.
        if length > self.limit:
            text = f"a message of {length} bytes is larger than the limit of {self.limit}"
            raise MessageError(Status.RESOURCE_EXHAUSTED, text)
        if flag > 1:
            raise MessageError(Status.INTERNAL, f"the compressed flag of a message is {flag}, not 0 or 1")
        if not self.compression_allowed:
            raise MessageError(Status.INTERNAL, "a message is marked as compressed without a grpc-encoding header")

    def _resume(self, data: bytes, position: int, end: int, messages: list[bytes]) -> int:
        """Finish the prefix and the message that an earlier chunk began; return where the next message starts."""
        # The five-byte prefix may itself be split across frames.
        if self._prefix:
            wanted = PREFIX_SIZE - len(self._prefix)
            self._prefix += data[position : min(end, position + wanted)]
            position += wanted
            if len(self._prefix) < PREFIX_SIZE:
                return end
            flag, length = _unpack_prefix(self._prefix)
            self._prefix = b""
            self._check_if_needed(flag, length)
            self._compressed = flag == 1
            self.missing = length
        stop = min(end, position + self.missing)
        buffer = self._keep(data, position, stop)
        if not self.missing:
            whole, self._buffer = buffer.getvalue(), None
            messages.append(CompressedMessage(whole) if self._compressed else whole)
        return stop

    def _check_if_needed(self, flag: int, length: int) -> None:
        if flag or length > self.limit:
            self._check(flag, length)

    def _keep(self, data: bytes, start: int, stop: int) -> BytesIO:
        """Buffer a part of the current message, and return the buffer."""
        buffer = self._buffer = self._buffer or BytesIO()
        kept = buffer.tell()
        size = kept + self.missing
        last_quarter = size // 4
        self.missing -= stop - start
        # The buffer grows with what arrives, since the announced length is untrusted. But BytesIO over-allocates, and
        # a buffer that outgrows its message cannot reuse the memory of the previous one. So reserve the end exactly.
        if 0 < self.missing <= last_quarter < size - kept:
            buffer.seek(size - 1)
            buffer.write(b"\0")
            buffer.seek(kept)
        buffer.write(memoryview(data)[start:stop])
        return buffer


class RawBody(Deframer):
    """Replaces the deframer for a body that is not native gRPC, and passes on each payload as it is.

    While ``lingers`` is set, a response that ends before the request does not reset the stream.
    """

    lingers = False

    def feed(self, data: bytes, position: int, end: int, messages: list[bytes]) -> None:
        """Append ``data[position:end]`` to ``messages``."""
        messages.append(data[position:end])
