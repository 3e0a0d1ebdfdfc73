"""Handling of received frames: the receiving half of :class:`orbit_net._rpc.http2.H2Connection`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from grpclib.const import Status
from h2.errors import ErrorCodes

from orbit_net._rpc.http2.deframer import MessageError, RawBody
from orbit_net._rpc.http2.events import (
    Event,
    GoAwayReceived,
    HeadersReceived,
    LateTrailers,
    MessagesReceived,
    PingAcknowledged,
    SettingsReceived,
    StreamEnded,
    StreamFailed,
    StreamReset,
    TrailersReceived,
)
from orbit_net._rpc.http2.flow_control import BULK
from orbit_net._rpc.http2.frames import (
    ACK,
    END_STREAM,
    GOAWAY,
    MAX_STREAM_ID,
    MAX_WINDOW,
    PADDED,
    PING,
    PRIORITY,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    ping_frame,
    reset_frame,
    settings_frame,
)
from orbit_net._rpc.http2.non_grpc_body import NonGrpcBody, is_grpc
from orbit_net._rpc.http2.settings import parse_settings
from orbit_net._rpc.http2.stream import DONE, ON_DATA, ON_DATA_END, ON_HEADERS, ON_HEADERS_END, OPEN, START
from orbit_net.errors import RemoteProtocolError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._rpc.http2.goaway import Goaway
    from orbit_net._rpc.http2.header_block import HeaderBlock
    from orbit_net._rpc.http2.hpack import HeaderDecoder
    from orbit_net._rpc.http2.state import ConnectionState
    from orbit_net._rpc.http2.stream import H2Stream


_PAIRS: Final = 64
"""This many settings count as one more control frame, since a frame may hold thousands."""


class ControlFrames:
    """Handles control frames. Raises :class:`RemoteProtocolError` for a connection error."""

    __slots__ = ("_goaways", "_guard", "_receiver", "_state", "_streams")

    def __init__(self, state: ConnectionState, receiver: Receiver, goaways: Goaway) -> None:
        self._state = state
        self._receiver = receiver
        self._goaways = goaways
        self._streams = state.streams
        self._guard = state.guard

    def frame(self, kind: int, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        """Handle a frame that is neither DATA nor part of a header block."""
        handle = _FRAMES.get(kind)
        if handle is None:
            self._guard.control()  # RFC 9113 §5.5: unknown types are ignored
        else:
            handle(self, flags, stream_id, data, start, end)

    def on_priority(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        self._guard.control()
        if not stream_id:
            raise RemoteProtocolError("PRIORITY on stream 0")
        if end - start != 5:
            raise RemoteProtocolError("a PRIORITY frame is not 5 bytes long", ErrorCodes.FRAME_SIZE_ERROR)

    def on_push_promise(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        raise RemoteProtocolError("PUSH_PROMISE received, but push is disabled")

    def on_reset(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        error_code = _word(data, start, end, "RST_STREAM")
        stream = self._streams.get(stream_id)
        if stream is None:
            self._receiver.check_not_idle(stream_id, "RST_STREAM")
        # The reset crossed the end of the stream (RFC 9113 §5.1, "closed"). Legal, but counted.
        if stream is None or stream.closed:
            self._guard.rider()
            return
        # Rapid reset (CVE-2023-44487): a client opens and resets without end, and each call costs the server a handler.
        if not (self._state.client or stream.answered):
            self._guard.call_cancelled(stream.opened_at, stream.timeout, self._state.stream_limit)
        done = stream.receive_phase is DONE and error_code == ErrorCodes.NO_ERROR and self._state.client
        # RFC 9113 §8.1: after a complete response, NO_ERROR only stops the request. The call has not failed.
        deaf = stream.deaf
        self._state.abandon(stream)
        if not (done or deaf):
            self._receiver.events.append(StreamReset(stream_id, error_code))

    def on_settings(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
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
        # The first SETTINGS frame is mandatory (§3.4). Later ones count toward the flood limit (CVE-2019-9515).
        for _ in range(int(first), 1 + len(pairs) // _PAIRS):
            self._guard.control()
        # Apply all values before queueing the acknowledgement (RFC 9113 §6.5.3).
        before = state.peer.initial_window
        state.peer.apply(pairs)
        self._shift_windows(state.peer.initial_window - before)
        state.encoder.limit_table(state.peer.header_table_size)
        state.outbox.max_frame_size = min(state.peer.max_frame_size, state.settings.max_frame_size)
        state.outbox.control(settings_frame(ack=True))
        self._receiver.events.append(SettingsReceived(first))

    def _settings_acknowledged(self) -> None:
        state = self._state
        if not state.outbox.settings_due:
            self._guard.control()
            return
        state.outbox.settings_due -= 1
        if not state.settings_acknowledged:
            state.settings_acknowledged = True
            state.flow_control.on_handshake(self._guard.now)

    def _shift_windows(self, difference: int) -> None:
        """Apply a new SETTINGS_INITIAL_WINDOW_SIZE to the open streams; it may make a window negative (§6.9.2)."""
        if not difference:
            return
        for stream in self._streams.values():
            stream.send_window += difference
            if stream.send_window > MAX_WINDOW:
                raise RemoteProtocolError(
                    "SETTINGS_INITIAL_WINDOW_SIZE makes a flow-control window overflow", ErrorCodes.FLOW_CONTROL_ERROR
                )
            # It may have waited for the window that has just grown.
            if stream.out_size or stream.tail is not None:
                self._state.outbox.schedule(stream)

    def on_ping(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        if stream_id:
            raise RemoteProtocolError(f"PING on stream {stream_id}")
        if end - start != 8:
            raise RemoteProtocolError(f"received a PING of {end - start} bytes, not 8", ErrorCodes.FRAME_SIZE_ERROR)
        opaque = data[start:end]
        if not flags & ACK:
            self._guard.ping(calls=self._state.open_streams > 0)
            self._state.outbox.control(ping_frame(opaque, ack=True))
            return
        if self._goaways.acknowledge_ping(opaque):
            self._receiver.events.append(PingAcknowledged(opaque))
        elif not self._state.flow_control.on_ping_acknowledged(opaque, self._guard.now):
            self._guard.control()

    def on_goaway(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        state = self._state
        if stream_id:
            raise RemoteProtocolError(f"GOAWAY on stream {stream_id}")
        if end - start < 8:
            raise RemoteProtocolError(
                f"received a truncated GOAWAY of {end - start} bytes", ErrorCodes.FRAME_SIZE_ERROR
            )
        # GOAWAY may repeat (RFC 9113 §6.8): twice for a graceful shutdown, and again for an error.
        self._guard.control()
        last = int.from_bytes(data[start : start + 4], "big") & MAX_STREAM_ID
        error_code = int.from_bytes(data[start + 4 : start + 8], "big")
        # Streams above the previous ID may already have been retried elsewhere: raising it could run them twice.
        if state.goaway_received is not None and last > state.goaway_received:
            raise RemoteProtocolError("GOAWAY with a higher last stream ID than the previous GOAWAY")
        state.receive_goaway(last, error_code)
        if state.client:
            self._fail_unprocessed(last)
            if not state.peer.wants_progress:
                state.flow_control.hold()
        self._receiver.events.append(GoAwayReceived(last, error_code, data[start + 8 : end]))

    def _fail_unprocessed(self, last: int) -> None:
        for stream in [stream for stream in self._streams.values() if stream.id > last and not stream.closed]:
            deaf = stream.deaf
            self._state.abandon(stream)
            reason = "the server sent GOAWAY before it processed the call"
            if not deaf:
                self._receiver.events.append(StreamFailed(stream.id, Status.UNAVAILABLE, reason, unprocessed=True))

    def on_window_update(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        increment = _word(data, start, end, "WINDOW_UPDATE") & MAX_WINDOW
        state = self._state
        self._guard.window_update()
        if not stream_id:
            if not increment:
                raise RemoteProtocolError("received WINDOW_UPDATE with an increment of 0")
            # RFC 9113 §6.9.1: no window may exceed 2^31-1; on the connection's that ends the connection, on a stream's
            # the stream.
            if state.outbox.window + increment > MAX_WINDOW:
                raise RemoteProtocolError(
                    "WINDOW_UPDATE overflows the connection window", ErrorCodes.FLOW_CONTROL_ERROR
                )
            state.outbox.open_window(increment)
            return
        stream = self._streams.get(stream_id)
        if stream is None or stream.closed:
            # A late update for a closed stream is legal (§5.1).
            if stream is None:
                self._receiver.check_not_idle(stream_id, "WINDOW_UPDATE")
            return
        if not increment:
            self._receiver.break_stream(
                stream, ErrorCodes.PROTOCOL_ERROR, "received WINDOW_UPDATE with an increment of 0"
            )
        elif stream.send_window + increment > MAX_WINDOW:
            self._receiver.break_stream(stream, ErrorCodes.FLOW_CONTROL_ERROR, "the stream's window overflows")
        else:
            stream.send_window += increment
            stream.grants += 1
            if stream.out_size:
                state.outbox.schedule(stream)


_FRAMES: Final = {
    PRIORITY: ControlFrames.on_priority,
    RST_STREAM: ControlFrames.on_reset,
    SETTINGS: ControlFrames.on_settings,
    PUSH_PROMISE: ControlFrames.on_push_promise,
    PING: ControlFrames.on_ping,
    GOAWAY: ControlFrames.on_goaway,
    WINDOW_UPDATE: ControlFrames.on_window_update,
}


def _word(data: bytes, start: int, end: int, what: str) -> int:
    if end - start != 4:
        raise RemoteProtocolError(f"received {what} of {end - start} bytes, not 4", ErrorCodes.FRAME_SIZE_ERROR)
    return int.from_bytes(data[start:end], "big")


_ENDING = 2
"""The limit on streams including reset ones whose handlers are still ending, as a multiple of the stream limit."""

_GAPS = 64
"""Gaps in a client's stream IDs that are tracked. A normal client leaves at most one."""


class Receiver:
    """Processes received HTTP/2 frames: updates the connection's state and produces events.

    A rule broken on one stream resets that stream; anything else raises :class:`RemoteProtocolError`, which ends the
    connection (RFC 9113 §5.4).
    """

    __slots__ = (
        "_decoder",
        "_flow",
        "_grammar",
        "_guard",
        "_skipped",
        "_state",
        "_streams",
        "_window",
        "events",
        "is_raw",
    )

    def __init__(self, state: ConnectionState, decoder: HeaderDecoder) -> None:
        self._state = state
        self._decoder = decoder
        self._streams = state.streams
        self._guard = state.guard
        self._grammar = state.receive_grammar
        self._flow = state.flow_control
        self._window = state.window
        self._skipped: Sequence[tuple[int, int]] = ()
        self.events: list[Event] = []
        self.is_raw: Callable[[HeaderBlock], bool] | None = None

    # --- DATA ---

    def data(self, stream_id: int, flags: int, charge: int, data: bytes, start: int, end: int) -> None:
        """Handle a DATA frame or a part of one: ``data[start:end]``, with ``charge`` flow-controlled bytes."""
        # The connection's window is always charged, even for a closed stream (RFC 9113 §6.9). Every branch below must
        # then either count the bytes as unread or drop them, or the window would leak.
        size = end - start
        window = self._window
        window.available -= charge  # hot path: charge(), inlined
        if window.available < 0 < charge:
            raise RemoteProtocolError(
                "received more DATA than the connection window allows", ErrorCodes.FLOW_CONTROL_ERROR
            )
        stream = self._streams.get(stream_id)
        payload = size if flags & PADDED else charge or size
        # Empty DATA frames are a flood vector (CVE-2019-9518), unless they end an open stream.
        if payload or not flags & END_STREAM:
            self._guard.data(payload)
        elif stream is None or stream.receive_phase is DONE:
            self._guard.rider()  # a half-close that crossed our response
        if stream is None or stream.deaf:
            self._data_for_nobody(stream, stream_id, flags, charge)
            return
        # A stream error only (§6.9.1): the connection's window was not exceeded.
        if not stream.receive_window.charge(charge) and not self._flow.overdraw(stream, charge):
            self._flow.drop(charge)
            self.break_stream(stream, ErrorCodes.FLOW_CONTROL_ERROR, "more DATA than the stream's window")
            return
        ends = flags & END_STREAM
        step = self._grammar[stream.receive_phase].get(ON_DATA_END if ends else ON_DATA)
        if step is None:
            self._flow.drop(charge)
            self.break_stream(stream, _misplaced(stream), "unexpected DATA frame in this stream state")
            return
        if stream.content_left is not None and not self._within_content(stream, size, ends=ends != 0):
            self._flow.drop(charge)
            return
        stream.receive_phase = step
        stream.unread += charge
        # Padding is never consumed, so return its credit now (§6.9.1 counts it).
        if flags & PADDED:
            self._flow.take(stream, charge - size)
        else:
            stream.ahead += charge - size
        readable = not size or self._messages(stream, data, start, end)
        if self._guard.now >= self._flow.measure_from:
            stream.received += size
            if stream.received + stream.deframer.missing > BULK:
                self._flow.measure(stream, size, self._guard.now)
        # This frame may have announced a message larger than the window. It could never complete without extra credit.
        if stream.wanted:
            self._flow.lend(stream)
        if ends and readable:
            self._ended(stream)
        elif ends:
            self._half_closed(stream)
        # Unread streams may have used up the connection's window, and another's reader would wait for ever.
        if window.available < self._flow.dry:
            self._flow.relieve()

    def _within_content(self, stream: H2Stream, size: int, *, ends: bool) -> bool:
        """Check the body against its content-length (RFC 9113 §8.1.1). On a mismatch, reset and return False."""
        assert stream.content_left is not None
        stream.content_left -= size
        if stream.content_left < 0 or (ends and stream.content_left):
            self.break_stream(stream, ErrorCodes.PROTOCOL_ERROR, "the content-length does not match the content")
            return False
        return True

    def _messages(self, stream: H2Stream, data: bytes, start: int, end: int) -> bool:
        """Report the messages that a payload completes; False when no more can be read from this stream."""
        events, deframer = self.events, stream.deframer
        messages: list[bytes] = []
        failure = None
        stream.bodiless = None
        try:
            deframer.feed(data, start, end, messages)
        except MessageError as error:
            self._stop_reading(stream)
            state = self._state
            reason = error.explain(deframer.limit, state.settings.max_message, client=state.client)
            failure = StreamFailed(stream.id, error.status, reason)
        if messages:
            stream.wanted = False
            # One event for a run of messages on a stream, however many frames brought them: its task is woken once.
            if events and type(last := events[-1]) is MessagesReceived and last.stream_id == stream.id:
                last.messages += messages
            else:
                events.append(MessagesReceived(stream.id, messages))
        if failure is not None:
            events.append(failure)
        return failure is None

    def _stop_reading(self, stream: H2Stream) -> None:
        """Discard further input. The credit for a partial message is returned when the stream is released."""
        stream.deaf = True

    def _ended(self, stream: H2Stream) -> None:
        if type(stream.deframer) is NonGrpcBody:
            self._foreign_end(stream, stream.deframer, None)
        elif not stream.deframer.between_messages:
            self._stop_reading(stream)
            reason = "the stream ended in the middle of a message"
            self.events.append(StreamFailed(stream.id, Status.INTERNAL, reason, truncated=True))
        elif (headers := stream.bodiless) is not None and headers.get(b"grpc-status") is not None:
            # A trailers-only response whose END_STREAM came in an empty DATA frame, as some proxies forward it.
            self.events.append(TrailersReceived(stream.id, headers))
            self._state.counters.refused += not headers.ok
        else:
            self.events.append(StreamEnded(stream.id))
        self._half_closed(stream)

    def _foreign_end(self, stream: H2Stream, body: NonGrpcBody, trailers: HeaderBlock | None) -> None:
        try:
            block = body.finish(trailers)
        except MessageError as error:
            self._stop_reading(stream)
            self.events.append(StreamFailed(stream.id, error.status, error.reason))
        else:
            self.events.append(TrailersReceived(stream.id, block))
            self._state.counters.refused += 1

    def _half_closed(self, stream: H2Stream) -> None:
        if stream.send_phase is DONE and stream.tail is None:
            self._state.close(stream)

    def _data_for_nobody(self, stream: H2Stream | None, stream_id: int, flags: int, charge: int) -> None:
        if stream is None:
            self.check_not_idle(stream_id, "DATA")
        self._flow.drop(charge)
        if stream is not None and flags & END_STREAM and stream.receive_phase is not DONE:
            stream.receive_phase = DONE
            self._half_closed(stream)

    # --- HEADERS ---

    def headers(self, stream_id: int, block: bytes, ends: bool) -> None:
        """Handle a header block. It is always decoded, to keep the HPACK table in sync."""
        # RFC 9113 §4.3: a block on a stream that was reset, refused or is above
        # the last GOAWAY still changes the table.
        decoded = self._decoder.decode(block)
        stream = self._streams.get(stream_id)
        if stream is None:
            self._headers_without_stream(stream_id, decoded, ends)
            return
        # Headers that crossed our early response or our reset.
        if stream.deaf:
            self._guard.rider()
            if ends and stream.receive_phase is not DONE:
                stream.receive_phase = DONE
                self._half_closed(stream)
            return
        self._guard.useful += 1
        if self._state.client:
            self._response(stream, decoded, ends)
        else:
            self._request_trailers(stream, decoded, ends)

    def _headers_without_stream(self, stream_id: int, block: HeaderBlock, ends: bool) -> None:
        state = self._state
        if state.client:
            self.check_not_idle(stream_id, "HEADERS")
            self._guard.rider()  # late answers to calls that we reset
            if ends and stream_id in state.awaited:
                state.awaited.discard(stream_id)
                self.events.append(LateTrailers(stream_id, block))
            return
        # RFC 9113 §5.1.1: a client's streams have odd ids that only rise.
        if not stream_id & 1:
            raise RemoteProtocolError(f"a client may not open stream {stream_id}")
        highest = state.highest_peer_stream_id
        if stream_id <= highest:
            if any(first <= stream_id < end for first, end in self._skipped):
                raise RemoteProtocolError(f"HEADERS on stream {stream_id}, whose ID the client had skipped")
            self._guard.rider()  # trailers of a request that we answered early
            return
        if stream_id > highest + 2:
            self._skipped = (*self._skipped[1 - _GAPS :], (highest + 1, stream_id))  # closed unopened (§5.1.1)
        self._guard.useful += 1
        state.highest_peer_stream_id = stream_id
        if state.goaway_sent is not None and state.goaway_sent != MAX_STREAM_ID:
            self._guard.reset()
            return  # RFC 9113 §6.8: streams above the announced id are ignored
        state.last_peer_stream_id = stream_id
        limit = state.stream_limit
        # RFC 9113 §5.1.2. REFUSED_STREAM is safe to retry (§8.7). It counts as a reset, unless the client respects the
        # limit and only our handlers are slow to end.
        if state.open_streams >= limit or len(self._streams) >= _ENDING * limit:
            if state.open_streams >= limit or not self._guard.overloaded:
                self._guard.reset()
            state.outbox.control(reset_frame(stream_id, ErrorCodes.REFUSED_STREAM))
            return
        self._request(state.add_stream(stream_id), block, ends)

    def _request(self, stream: H2Stream, block: HeaderBlock, ends: bool) -> None:
        if block.valid_as != (True, ends):
            fault = block.fault or _request_fault(block)
            if fault is None and ends and block.content_length:
                fault = "a content-length without content"
            if fault is not None:
                stream.released = True
                self.break_stream(stream, ErrorCodes.PROTOCOL_ERROR, fault, report=False)
                return
            block.valid_as = True, ends
        stream.opened_at = self._guard.now
        stream.timeout = block.timeout
        stream.content_left = block.content_length
        stream.receive_phase = DONE if ends else OPEN
        if self.is_raw is not None and self.is_raw(block):
            stream.deframer = RawBody(0)
        elif block.encoding is not None:
            stream.deframer.compression_allowed = True
        self.events.append(HeadersReceived(stream.id, block))
        if ends:
            self.events.append(StreamEnded(stream.id))

    def _request_trailers(self, stream: H2Stream, block: HeaderBlock, ends: bool) -> None:
        step = self._grammar[stream.receive_phase].get(ON_HEADERS_END if ends else ON_HEADERS)
        if step is None:
            self.break_stream(stream, _misplaced(stream), "unexpected HEADERS frame in this stream state")
            return
        if stream.content_left is not None and not self._within_content(stream, 0, ends=True):
            return
        if block.fault is not None or block.pseudo:
            self.break_stream(stream, ErrorCodes.PROTOCOL_ERROR, block.fault or "pseudo headers in trailers")
            return
        if self._is_too_large(stream, block):
            return
        stream.receive_phase = step
        self._ended(stream)

    def _response(self, stream: H2Stream, block: HeaderBlock, ends: bool) -> None:
        # RFC 9113 §8.1: any number of 1xx blocks, the response headers, then trailers with END_STREAM.
        first = stream.receive_phase is START
        step = self._grammar[stream.receive_phase].get(ON_HEADERS_END if ends else ON_HEADERS)
        if step is None:
            self.break_stream(stream, _misplaced(stream), "unexpected HEADERS frame in this stream state")
            return
        if block.valid_as != (first, ends) and not self._check_response(stream, block, first=first, ends=ends):
            return
        if first:
            stream.content_left = block.content_length
        if ends and stream.content_left is not None and not self._within_content(stream, 0, ends=True):
            return
        stream.receive_phase = step
        if not ends:
            if self.is_raw is not None and self.is_raw(block):
                stream.deframer = RawBody(0)
            elif not is_grpc(block.get(b"content-type")):
                # Not a gRPC response: report no headers, and collect the body for the status.
                stream.deframer = NonGrpcBody(block)
                return
            if block.encoding is not None:
                stream.deframer.compression_allowed = True
            stream.bodiless = block
            self.events.append(HeadersReceived(stream.id, block))
            return
        if type(stream.deframer) is NonGrpcBody:
            self._foreign_end(stream, stream.deframer, block)
        elif not stream.deframer.between_messages:
            self._stop_reading(stream)
            text = "the response ended in the middle of a message"
            self.events.append(StreamFailed(stream.id, Status.INTERNAL, text))
        else:
            self.events.append(TrailersReceived(stream.id, block))
            if not block.ok:
                self._state.counters.refused += 1
        self._half_closed(stream)

    def _check_response(self, stream: H2Stream, block: HeaderBlock, *, first: bool, ends: bool) -> bool:
        """Return whether ``block`` is valid as response headers or trailers. Skip a 1xx block, and reset on a fault."""
        fault = block.fault or _response_fault(block, first=first, ends=ends)
        if fault is not None:
            self.break_stream(stream, ErrorCodes.PROTOCOL_ERROR, fault)
            return False
        if self._is_too_large(stream, block):
            return False
        if block.pseudo.get(b":status", b"")[:1] == b"1":
            self._guard.control()
            return False
        block.valid_as = first, ends
        return True

    def _is_too_large(self, stream: H2Stream, block: HeaderBlock) -> bool:
        """Reset a stream whose header list exceeds our limit. Request headers are checked by the server instead."""
        limit = self._state.settings.max_header_list
        if block.size <= limit:
            return False
        text = f"{block.size} bytes of headers are more than the limit of {limit} (max_header_list)"
        code = ErrorCodes.CANCEL if self._state.client else ErrorCodes.ENHANCE_YOUR_CALM
        self.break_stream(stream, code, text, status=Status.RESOURCE_EXHAUSTED)
        return True

    # --- errors ---

    def check_not_idle(self, stream_id: int, what: str) -> None:
        """Raise a connection error for a frame on a stream that was never opened (RFC 9113 §5.1)."""
        state = self._state
        ours = state.client
        known = state.next_stream_id - 2 if ours else state.highest_peer_stream_id
        if not stream_id or not stream_id & 1 or stream_id > known:
            raise RemoteProtocolError(f"{what} on stream {stream_id}, which was never opened")

    def break_stream(
        self,
        stream: H2Stream,
        error_code: int,
        reason: str,
        *,
        status: Status = Status.INTERNAL,
        report: bool = True,
    ) -> None:
        """Reset one stream because of the peer's error.

        On a server this counts toward the reset limit (CVE-2025-8671). On a client it counts only for a closed stream.
        """
        if stream.closed or not self._state.client:
            self._guard.reset()
        if report and not (stream.closed or stream.deaf):
            self.events.append(StreamFailed(stream.id, status, reason, reset=True))
        self._state.outbox.control(reset_frame(stream.id, error_code))
        self._state.abandon(stream)


def _misplaced(stream: H2Stream) -> ErrorCodes:
    """Return the error for a frame out of order: after the end of the peer's direction (§5.1), or before it (§8.1)."""
    return ErrorCodes.STREAM_CLOSED if stream.receive_phase is DONE else ErrorCodes.PROTOCOL_ERROR


def _request_fault(block: HeaderBlock) -> str | None:
    """Return why a request is malformed, or None (RFC 9113 §8.3.1)."""
    pseudo = block.pseudo
    for name in (b":method", b":scheme", b":path"):
        if not pseudo.get(name):
            return f"a request without {name.decode()}"
    unknown = pseudo.keys() - {b":method", b":scheme", b":path", b":authority"}
    return f"an unknown pseudo header {min(unknown)!r}" if unknown else None


def _response_fault(block: HeaderBlock, *, first: bool, ends: bool) -> str | None:
    """Return why a response or its trailers are malformed, or None (RFC 9113 §8.1, §8.3.2)."""
    if not first:
        return "pseudo headers in trailers" if block.pseudo else None
    if block.pseudo.keys() != {b":status"}:
        return "a response without :status, or with another pseudo header"
    status = block.pseudo[b":status"]
    if ends and status[:1] == b"1":
        return "an informational response that ends the stream"
    return None if len(status) == 3 and status.isdigit() else f":status is {status!r}"
