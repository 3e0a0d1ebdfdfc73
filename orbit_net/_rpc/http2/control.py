"""What the frames of the peer mean that are neither DATA nor headers: settings, resets, pings, windows, GOAWAY."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from grpclib.const import Status
from h2.errors import ErrorCodes

from orbit_net._rpc.http2.events import (
    GoAwayReceived,
    PingAcknowledged,
    SettingsReceived,
    StreamFailed,
    StreamReset,
)
from orbit_net._rpc.http2.frames import (
    ACK,
    GOAWAY,
    MAX_STREAM_ID,
    MAX_WINDOW,
    PING,
    PRIORITY,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    ping_frame,
    settings_frame,
)
from orbit_net._rpc.http2.grammar import Phase
from orbit_net._rpc.http2.settings import parse_settings
from orbit_net.errors import RemoteProtocolError

if TYPE_CHECKING:
    from orbit_net._rpc.http2.goaway import Goaway
    from orbit_net._rpc.http2.receiver import Receiver
    from orbit_net._rpc.http2.state import ConnectionState


_PAIRS: Final = 64
"""So many settings count as a frame of their own: a frame may hold thousands, and each costs as much as a ping."""


class ControlFrames:
    """Handles one frame a call; raises :class:`RemoteProtocolError` for what ends the connection."""

    __slots__ = ("_goaways", "_guard", "_receiver", "_state", "_streams")

    def __init__(self, state: ConnectionState, receiver: Receiver, goaways: Goaway) -> None:
        self._state = state
        self._receiver = receiver
        self._goaways = goaways
        self._streams = state.streams
        self._guard = state.guard

    def frame(self, kind: int, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        """Take a frame that is neither DATA nor part of a header block."""
        handle = _FRAMES.get(kind)
        if handle is None:
            self._guard.control()  # RFC 9113 §5.5: unknown types are ignored
        else:
            handle(self, flags, stream_id, data, start, end)

    def _priority(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        self._guard.control()
        if not stream_id:
            raise RemoteProtocolError("PRIORITY on stream 0")
        if end - start != 5:
            raise RemoteProtocolError("a PRIORITY frame is not 5 bytes long", ErrorCodes.FRAME_SIZE_ERROR)

    def _push_promise(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        raise RemoteProtocolError("PUSH_PROMISE, which was never allowed")

    def _reset(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        error_code = _word(data, start, end, "RST_STREAM")
        stream = self._streams.get(stream_id)
        if stream is None:
            self._receiver.check_not_idle(stream_id, "RST_STREAM")
        # It crossed the end of the stream on the line (RFC 9113 §5.1, "closed"): no fault, and not for nothing either.
        if stream is None or stream.closed:
            self._guard.rider()
            return
        # Rapid reset (CVE-2023-44487): a client opens and resets without end, and each call costs the server a handler.
        if not (self._state.client or stream.answered):
            self._guard.call_cancelled(stream.opened_at, stream.timeout, self._state.stream_limit)
        done = stream.receive_phase is Phase.DONE and error_code == ErrorCodes.NO_ERROR and self._state.client
        # RFC 9113 §8.1: a server that has answered in full may say with NO_ERROR that it wants no more of the request.
        # The response stands; that this direction was reset is not the call's failure.
        deaf = stream.deaf
        self._state.abandon(stream)
        if not (done or deaf):
            self._receiver.events.append(StreamReset(stream_id, error_code))

    def _settings(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        state = self._state
        if stream_id:
            raise RemoteProtocolError(f"SETTINGS on stream {stream_id}")
        if flags & ACK:
            if start != end:
                raise RemoteProtocolError("SETTINGS acknowledgement with a payload", ErrorCodes.FRAME_SIZE_ERROR)
            self._settings_acknowledged()
            return
        first = not state.peer.received
        pairs = parse_settings(data, start, end)
        # The first SETTINGS are every connection's own (§3.4); after it each one is a frame that we must answer
        # (CVE-2019-9515).
        for _ in range(int(first), 1 + len(pairs) // _PAIRS):
            self._guard.control()
        # All of a SETTINGS frame holds before it is acknowledged, and nothing is sent in between (RFC 9113 §6.5.3): the
        # acknowledgement tells the peer from which of our bytes on it may count with its new values.
        before = state.peer.initial_window
        state.peer.apply(pairs)
        self._shift_windows(state.peer.initial_window - before)
        state.encoder.limit_table(state.peer.header_table_size)
        state.outbox.max_frame_size = min(state.peer.max_frame_size, state.settings.max_frame_size)
        state.outbox.control(settings_frame(ack=True))
        self._receiver.events.append(SettingsReceived(first))

    def _settings_acknowledged(self) -> None:
        state = self._state
        if not state.settings_due:
            self._guard.control()
            return
        state.settings_due -= 1
        if state.settings_acknowledged:
            return
        state.settings_acknowledged = True
        # Until now the peer may have counted with the protocol's default window, if that is larger than ours.
        if state.stream_window != state.settings.stream_window:
            state.stream_window = state.settings.stream_window
            for stream in self._streams.values():
                stream.receive_window.resize(state.stream_window)

    def _shift_windows(self, difference: int) -> None:
        """Apply a new SETTINGS_INITIAL_WINDOW_SIZE to the open streams; it may make a window negative (§6.9.2)."""
        if not difference:
            return
        for stream in self._streams.values():
            stream.send_window += difference
            if stream.send_window > MAX_WINDOW:
                raise RemoteProtocolError("a setting makes a window overflow", ErrorCodes.FLOW_CONTROL_ERROR)
            # It may have waited for the window that has just grown.
            if stream.out_size or stream.tail is not None:
                self._state.outbox.schedule(stream)

    def _ping(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        if stream_id:
            raise RemoteProtocolError(f"PING on stream {stream_id}")
        if end - start != 8:
            raise RemoteProtocolError(f"PING of {end - start} bytes", ErrorCodes.FRAME_SIZE_ERROR)
        opaque = data[start:end]
        if not flags & ACK:
            self._guard.ping(calls=self._state.open_streams > 0)
            self._state.outbox.control(ping_frame(opaque, ack=True))
            return
        if self._goaways.acknowledge_ping(opaque):
            self._receiver.events.append(PingAcknowledged(opaque))
        else:
            self._guard.control()

    def _goaway(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        state = self._state
        if stream_id:
            raise RemoteProtocolError(f"GOAWAY on stream {stream_id}")
        if end - start < 8:
            raise RemoteProtocolError(f"GOAWAY of {end - start} bytes", ErrorCodes.FRAME_SIZE_ERROR)
        # A peer may say GOAWAY several times (RFC 9113 §6.8): a graceful end says it twice, and an error may follow.
        self._guard.control()
        last = int.from_bytes(data[start : start + 4], "big") & MAX_STREAM_ID
        error_code = int.from_bytes(data[start + 4 : start + 8], "big")
        # Streams above the id were failed as never processed, and may have been sent again elsewhere by now: taking the
        # word back would have them run twice.
        if state.goaway_received is not None and last > state.goaway_received:
            raise RemoteProtocolError("GOAWAY with a higher id than the one before")
        state.receive_goaway(last, error_code)
        if state.client:
            self._fail_unprocessed(last)
        self._receiver.events.append(GoAwayReceived(last, error_code, data[start + 8 : end]))

    def _fail_unprocessed(self, last: int) -> None:
        for stream in [stream for stream in self._streams.values() if stream.id > last and not stream.closed]:
            deaf = stream.deaf
            self._state.abandon(stream)
            reason = "the server went away before it saw the call"
            if not deaf:
                self._receiver.events.append(StreamFailed(stream.id, Status.UNAVAILABLE, reason, unprocessed=True))

    def _window_update(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        increment = _word(data, start, end, "WINDOW_UPDATE") & MAX_WINDOW
        state = self._state
        self._guard.window_update()
        if not stream_id:
            if not increment:
                raise RemoteProtocolError("WINDOW_UPDATE of 0")
            # RFC 9113 §6.9.1: no window may exceed 2^31-1; on the connection's that ends the connection, on a stream's
            # the stream.
            if state.outbox.window + increment > MAX_WINDOW:
                raise RemoteProtocolError("the connection's window overflows", ErrorCodes.FLOW_CONTROL_ERROR)
            state.outbox.open_window(increment)
            return
        stream = self._streams.get(stream_id)
        if stream is None or stream.closed:
            # Credit for what the peer read before it saw the end; §5.1 has us take
            # it for a short time, and it costs nothing.
            if stream is None:
                self._receiver.check_not_idle(stream_id, "WINDOW_UPDATE")
            return
        if not increment:
            self._receiver.break_stream(stream, ErrorCodes.PROTOCOL_ERROR, "WINDOW_UPDATE of 0")
        elif stream.send_window + increment > MAX_WINDOW:
            self._receiver.break_stream(stream, ErrorCodes.FLOW_CONTROL_ERROR, "the stream's window overflows")
        else:
            stream.send_window += increment
            stream.grants += 1
            if stream.out_size:
                state.outbox.schedule(stream)


_FRAMES: Final = {
    PRIORITY: ControlFrames._priority,  # noqa: SLF001 - one table for all connections, below their class
    RST_STREAM: ControlFrames._reset,  # noqa: SLF001
    SETTINGS: ControlFrames._settings,  # noqa: SLF001
    PUSH_PROMISE: ControlFrames._push_promise,  # noqa: SLF001
    PING: ControlFrames._ping,  # noqa: SLF001
    GOAWAY: ControlFrames._goaway,  # noqa: SLF001
    WINDOW_UPDATE: ControlFrames._window_update,  # noqa: SLF001
}


def _word(data: bytes, start: int, end: int, what: str) -> int:
    if end - start != 4:
        raise RemoteProtocolError(f"{what} of {end - start} bytes, not 4", ErrorCodes.FRAME_SIZE_ERROR)
    return int.from_bytes(data[start:end], "big")
