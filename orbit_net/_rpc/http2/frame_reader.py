"""The HTTP/2 frame parser: one pass over each received chunk.

The parser buffers only an incomplete frame header, or an incomplete frame of a type other than DATA. It passes the
payload of a DATA frame on as it arrives, so those bytes are copied only once, into their message.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from h2.errors import ErrorCodes

from orbit_net._rpc.http2 import preface
from orbit_net._rpc.http2.frames import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_HEADER_SIZE,
    HEADERS,
    PADDED,
    PREFACE,
    PRIORITY_FLAG,
    unpack_header,
)
from orbit_net.errors import RemoteProtocolError

if TYPE_CHECKING:
    from collections.abc import Callable


_ID_MASK = 0x7FFFFFFF


class FrameReader:
    """Parses one peer's byte stream into frames and passes them to callbacks.

    ``on_data(stream_id, flags, charge, data, start, end)`` may be called several times per frame: the first call
    charges the whole flow-controlled length, and the last carries END_STREAM. ``on_headers(stream_id, block,
    end_stream)`` is called once per header block, and ``on_frame(type, flags, stream_id, data, start, end)`` for all
    other frames.

    ``unfinished_since`` is the ``now`` at which the current incomplete header block or non-DATA frame started. If
    ``is_time_up`` is set and returns true after a frame, the remaining bytes are left in ``unprocessed``, and the owner
    must feed them next.
    """

    __slots__ = (
        "_block",
        "_block_frames",
        "_block_stream",
        "_data_flags",
        "_data_left",
        "_data_stream",
        "_from_client",
        "_max_block",
        "_max_continuations",
        "_max_frame",
        "_needed",
        "_on_data",
        "_on_frame",
        "_on_headers",
        "_started",
        "_tail",
        "is_time_up",
        "now",
        "unfinished_since",
        "unprocessed",
    )

    def __init__(
        self,
        *,
        from_client: bool,
        max_frame: int,
        max_block: int,
        max_continuations: int,
        on_data: Callable[[int, int, int, bytes, int, int], None],
        on_headers: Callable[[int, bytes, bool], None],
        on_frame: Callable[[int, int, int, bytes, int, int], None],
    ) -> None:
        self._from_client = from_client
        self._max_frame = max_frame
        self._max_block = max_block
        self._max_continuations = max_continuations
        self._on_data = on_data
        self._on_headers = on_headers
        self._on_frame = on_frame
        self._started = False
        self._tail = bytearray()
        self._needed = 1
        self._data_left = 0
        self._data_flags = 0
        self._data_stream = 0
        self._block = bytearray()
        self._block_frames = 0
        self._block_stream = 0
        self.now = 0.0
        self.is_time_up: Callable[[], bool] | None = None
        self.unprocessed = b""
        self.unfinished_since: float | None = None

    @property
    def inside_frame(self) -> bool:
        """Whether the bytes so far end in the middle of a frame or of a header block."""
        return bool(self._tail or self._data_left or self._block_stream)

    def describe_start(self) -> str | None:
        """Describe the peer's protocol if it sent only an incomplete connection preface, else return None."""
        if self._started or not self._tail:
            return None
        describe = preface.describe_cut_client if self._from_client else preface.describe_cut_server
        return describe(bytes(self._tail))

    def feed(self, data: bytes) -> None:
        """Parse the next bytes. Raises :class:`RemoteProtocolError` at the first violation."""
        if self._tail:
            self._tail += data
            if len(self._tail) < self._needed:
                return
            data = bytes(self._tail)
            self._tail.clear()
            # The frame is complete; a header block in several frames keeps the time
            # of its first (CVE-2019-9518, Slowloris).
            if not self._block_stream:
                self.unfinished_since = None
        position = 0 if self._started else self._start(data)
        if position < 0:
            return
        size = len(data)
        if self._data_left and position < size:
            position = self._continue_data(data, position)
        while size - position >= FRAME_HEADER_SIZE:
            word, flags, stream_id = unpack_header(data, position)
            length = word >> 8
            kind = word & 0xFF
            stream_id &= _ID_MASK
            # RFC 9113 §4.2. The length is untrusted: check it before buffering anything.
            if length > self._max_frame:
                raise RemoteProtocolError(
                    f"received a frame of {length} bytes, the limit is {self._max_frame}", ErrorCodes.FRAME_SIZE_ERROR
                )
            # RFC 9113 §6.10: nothing may come between HEADERS and the last CONTINUATION,
            # or two blocks would be mixed in one table.
            if self._block_stream and (kind != CONTINUATION or stream_id != self._block_stream):
                raise RemoteProtocolError(
                    f"frame of type {kind} inside the header block of stream {self._block_stream}"
                )
            start = position + FRAME_HEADER_SIZE
            end = start + length
            if end > size:
                # The only frame that may be large is passed on in parts. A padded one is not: how much of it is payload
                # is known at its end, and clients pad rarely.
                if kind == DATA and not flags & PADDED:
                    self._begin_data(stream_id, flags, length, data, start)
                    return
                self._needed = FRAME_HEADER_SIZE + length
                break
            position = end
            if kind == DATA:
                if flags & PADDED:
                    self._padded_data(stream_id, flags, data, start, end)
                else:
                    self._on_data(stream_id, flags, length, data, start, end)
            elif kind == HEADERS:
                self._headers(stream_id, flags, data, start, end)
            elif kind == CONTINUATION:
                self._continuation(stream_id, flags, data, start, end)
            else:
                self._on_frame(kind, flags, stream_id, data, start, end)
            if self.is_time_up is not None and self.is_time_up():
                self.unprocessed = data[position:]
                return
        else:
            self._needed = FRAME_HEADER_SIZE
        if position < size:
            self._tail += data[position:]
            self._unfinished()

    def _unfinished(self) -> None:
        if self.unfinished_since is None:
            self.unfinished_since = self.now

    def _start(self, data: bytes) -> int:
        """Check the connection preface. Return the offset of the first frame, or -1 if more bytes are needed."""
        opening = PREFACE if self._from_client else b""
        needed = len(opening) + FRAME_HEADER_SIZE
        if not opening.startswith(data[: len(opening)]):
            # Not HTTP/2. Wait for enough bytes to distinguish TLS from HTTP/1.1 in the error message.
            needed = preface.TELLING
            if len(data) >= needed:
                raise RemoteProtocolError(preface.describe_client(data))
        if len(data) < needed:
            self._tail += data
            return -1
        if not preface.is_settings(data[len(opening) :]):
            if self._from_client:
                raise RemoteProtocolError("the first frame of a client must be SETTINGS")
            raise RemoteProtocolError(preface.describe_server(data))
        self._started = True
        return len(opening)

    def _begin_data(self, stream_id: int, flags: int, length: int, data: bytes, start: int) -> None:
        size = len(data)
        self._data_left = length - (size - start)
        self._data_stream = stream_id
        self._data_flags = flags
        self._on_data(stream_id, flags & ~END_STREAM, length, data, start, size)

    def _continue_data(self, data: bytes, position: int) -> int:
        end = min(len(data), position + self._data_left)
        self._data_left -= end - position
        flags = self._data_flags if not self._data_left else self._data_flags & ~END_STREAM
        self._on_data(self._data_stream, flags, 0, data, position, end)
        return end

    def _padded_data(self, stream_id: int, flags: int, data: bytes, start: int, end: int) -> None:
        first, last = _unpad(data, start, end)
        self._on_data(stream_id, flags, end - start, data, first, last)

    def _headers(self, stream_id: int, flags: int, data: bytes, start: int, end: int) -> None:
        if flags & PADDED:
            start, end = _unpad(data, start, end)
        # Deprecated by RFC 9113 §5.3.2 and still sent by some: five bytes before the block, to be skipped.
        if flags & PRIORITY_FLAG:
            start += 5
            if start > end:
                raise RemoteProtocolError("HEADERS too short for its priority", ErrorCodes.FRAME_SIZE_ERROR)
        if flags & END_HEADERS:
            if end - start > self._max_block:
                raise self._block_too_large()
            self._on_headers(stream_id, data[start:end], flags & END_STREAM == END_STREAM)
            return
        if not stream_id:
            raise RemoteProtocolError("HEADERS on stream 0")
        self._block_stream = stream_id
        self._block_frames = 0
        self._data_flags = flags
        self._unfinished()
        self._collect(data, start, end)

    def _continuation(self, stream_id: int, flags: int, data: bytes, start: int, end: int) -> None:
        if not self._block_stream:
            raise RemoteProtocolError("CONTINUATION without HEADERS before it")
        self._block_frames += 1
        # CONTINUATION flood (CVE-2024-27316 and similar): empty frames would pass every size limit.
        if self._block_frames > self._max_continuations:
            raise RemoteProtocolError(
                f"a header block in more than {self._max_continuations} CONTINUATION frames",
                ErrorCodes.ENHANCE_YOUR_CALM,
            )
        self._collect(data, start, end)
        if flags & END_HEADERS:
            block = bytes(self._block)
            self._block.clear()
            self._block_stream = 0
            self.unfinished_since = None
            self._on_headers(stream_id, block, self._data_flags & END_STREAM == END_STREAM)

    def _collect(self, data: bytes, start: int, end: int) -> None:
        if len(self._block) + end - start > self._max_block:
            raise self._block_too_large()
        self._block += data[start:end]

    def _block_too_large(self) -> RemoteProtocolError:
        return RemoteProtocolError(f"a header block of more than {self._max_block} bytes", ErrorCodes.ENHANCE_YOUR_CALM)


def _unpad(data: bytes, start: int, end: int) -> tuple[int, int]:
    """Return where the content of a padded payload lies (RFC 9113 §6.1)."""
    if start == end:
        raise RemoteProtocolError("a padded frame without a pad length", ErrorCodes.FRAME_SIZE_ERROR)
    last = end - data[start]
    if last < start + 1:
        raise RemoteProtocolError("the padding is longer than the frame")
    return start + 1, last
