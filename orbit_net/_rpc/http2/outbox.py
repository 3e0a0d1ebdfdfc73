"""The HTTP/2 send scheduler: control frames first, then DATA round-robin among streams.

Each stream sends one frame per turn, so a large message delays other streams by at most a frame. A stream leaves the
rotation while its window is closed. Trailers and an empty END_STREAM frame need no window, so a stream can send them
even while the connection's window is closed.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.http2.frames import (
    DATA,
    DEFAULT_MAX_FRAME_SIZE,
    DEFAULT_WINDOW,
    END_STREAM,
    headers_frames,
    pack_header,
    settings_frame,
)
from orbit_net._rpc.http2.small_frames import SmallFrameBudget

if TYPE_CHECKING:
    from orbit_net._rpc.http2.hpack import HeaderEncoder
    from orbit_net._rpc.http2.settings import WireSettings
    from orbit_net._rpc.http2.stream import H2Stream


_BULK: Final = 16_384
"""Pieces of at least this size are written as views. Copying is cheaper for smaller ones."""


class Outbox:
    """The queued control frames and ready streams of one connection.

    ``window`` is the connection's send window, and ``grants`` counts its WINDOW_UPDATEs. ``finished`` collects streams
    whose last byte was taken, and ``drained`` watched streams whose queue fell to ``low_water``. The connection empties
    both lists. ``settings_due`` counts unacknowledged SETTINGS.
    """

    __slots__ = (
        "_control",
        "_encoder",
        "_is_bulky",
        "_ready",
        "_starved",
        "control_size",
        "data_frames",
        "data_size",
        "drained",
        "finished",
        "grants",
        "low_water",
        "max_frame_size",
        "settings_due",
        "small_frames",
        "window",
    )

    def __init__(self, encoder: HeaderEncoder, settings: WireSettings) -> None:
        self._encoder = encoder
        self._control: list[bytes | memoryview] = []
        self._is_bulky = False
        self._ready: deque[H2Stream] = deque()
        self._starved: dict[int, H2Stream] = {}
        self.control_size = 0
        self.data_frames = 0
        self.data_size = 0
        self.drained: list[H2Stream] = []
        self.finished: list[H2Stream] = []
        self.grants = 0
        self.low_water = settings.send_high_water // 2
        self.max_frame_size = DEFAULT_MAX_FRAME_SIZE
        self.settings_due = 0
        self.small_frames = SmallFrameBudget()
        self.window = DEFAULT_WINDOW

    @property
    def pending(self) -> bool:
        """Whether :meth:`take` would return bytes now."""
        return bool(self._control or self._ready)

    @property
    def ready_streams(self) -> int:
        """The number of streams that have output to send now."""
        return len(self._ready)

    def control(self, frame: bytes) -> None:
        """Queue a frame that is not flow-controlled. HEADERS must be queued in the order of their encoding."""
        self._control.append(frame)
        self.control_size += len(frame)

    def settings(self, pairs: list[tuple[int, int]]) -> None:
        """Queue a SETTINGS frame."""
        self.settings_due += 1
        self.control(settings_frame(pairs))

    def schedule(self, stream: H2Stream) -> None:
        """Add a stream with pending output to the rotation."""
        # Trailers and an empty END_STREAM need no window (RFC 9113 §6.9).
        if not stream.queued and (stream.send_window > 0 or not stream.out_size):
            stream.queued = True
            self._ready.append(stream)

    def drop(self, stream: H2Stream) -> None:
        """Discard a stream's pending output. It leaves the rotation at its next turn."""
        self.data_size -= stream.discard_output()
        self._starved.pop(stream.id, None)
        if stream.watched:
            self._note_drained(stream)

    def clear(self) -> None:
        """Discard all queued output, because the connection is lost."""
        self._control.clear()
        self._ready.clear()
        self._starved.clear()
        self.control_size = 0

    def open_window(self, increment: int) -> None:
        """The peer allows ``increment`` more bytes on the connection."""
        self.window += increment
        self.grants += 1
        self.small_frames.on_credit(self.window)
        # Blocked streams rejoin the rotation at its end, in order.
        if self.window > 0 and self._starved:
            self._ready.extend(self._starved.values())
            self._starved.clear()

    def take(self, budget: int) -> list[bytes | memoryview]:
        """Return what can be sent now: all control frames, then data until ``budget`` bytes are reached.

        Small pieces are joined, large ones are views of the messages: they need not be copied to be written.
        """
        # Control frames go before data, and the headers of new calls are among them: a PING's answer, credit and a
        # short call must not wait for a long message.
        parts, self._control = self._control, []
        self.control_size = 0
        ready = self._ready
        while ready and budget > 0:
            budget -= self._turn(ready.popleft(), parts)
        if self._is_bulky:
            self._is_bulky = False
            return _gathered(parts)
        return [b"".join(parts)] if parts else []

    def _turn(self, stream: H2Stream, parts: list[bytes | memoryview]) -> int:
        """Let one stream send one frame, and its end when nothing else is left; return the bytes of payload."""
        size = stream.out_size
        stream.queued = False
        if size:
            if size > stream.send_window or size > self.window or size > self.max_frame_size:
                size = min(stream.send_window, self.window, self.max_frame_size)
                # Blocked by a window. The stream's WINDOW_UPDATE reschedules it, or the connection's releases it from
                # _starved.
                if size <= 0:
                    self._park(stream)
                    return 0
            stream.send_window -= size
            self.window -= size
            self.data_size -= size
            self.data_frames += 1
            stream.answered = True
            payload = stream.cut(size)
            if size >= _BULK:
                self._is_bulky = True
            # The end of a request rides on its last DATA frame; a response ends with
            # trailers, which are a frame of their own.
            ends = not stream.out_size and stream.tail is not None and stream.tail[0] is None
            parts.append(pack_header(DATA, size, END_STREAM if ends else 0, stream.id))
            parts.extend(payload)
            if stream.watched and stream.out_size <= self.low_water:
                self._note_drained(stream)
            if ends:
                self._finish(stream)
                return size
            if stream.out_size:
                self.schedule(stream)
                return size
        if stream.tail is not None:
            parts.append(self._end(stream))
            self._finish(stream)
        return size or 1

    def _park(self, stream: H2Stream) -> None:
        if stream.send_window > 0:
            stream.queued = True
            self._starved[stream.id] = stream

    def _note_drained(self, stream: H2Stream) -> None:
        stream.watched = False
        self.drained.append(stream)

    def _end(self, stream: H2Stream) -> bytes:
        """Encode the end of a stream; only now, because blocks must be encoded in the order of sending."""
        assert stream.tail is not None
        template, extra = stream.tail
        if template is None:
            return pack_header(DATA, 0, END_STREAM, stream.id)
        block = self._encoder.encode(template, extra)
        return headers_frames(stream.id, block, end_stream=True, max_frame_size=self.max_frame_size)

    def _finish(self, stream: H2Stream) -> None:
        stream.tail = None
        self.finished.append(stream)


def _gathered(parts: list[bytes | memoryview]) -> list[bytes | memoryview]:
    """Join the small pieces between the large ones."""
    gathered: list[bytes | memoryview] = []
    small: list[bytes | memoryview] = []
    for part in parts:
        if len(part) < _BULK:
            small.append(part)
            continue
        if small:
            gathered.append(b"".join(small))
            small.clear()
        gathered.append(part)
    if small:
        gathered.append(b"".join(small))
    return gathered
