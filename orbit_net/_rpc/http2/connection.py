"""The sans-IO state machine of one HTTP/2 connection that carries gRPC.

The caller, called the *driver*, does all I/O. It passes received bytes to :meth:`H2Connection.receive_data`, which
returns events. ``send_message``, ``reset_stream`` and other methods queue frames, and :meth:`H2Connection.data_to_send`
returns the bytes that the driver may write now.

How an error is reported depends on who made it:

- A peer's error becomes an event: :class:`~orbit_net._rpc.http2.events.ConnectionFailed` (with GOAWAY queued) or
  :class:`~orbit_net._rpc.http2.events.StreamFailed`.
- A driver's error raises :class:`~orbit_net.errors.LocalProtocolError`, and changes nothing.

A stream exists until it is closed on the wire *and* the driver has called :meth:`H2Connection.release` for it. That has
three effects:

- The driver always finds the stream of an event.
- Unread bytes count against the windows for as long as they are buffered.
- A server counts a reset stream against its limit on concurrent streams until the handler has ended (CVE-2023-44487).

Source: RFC 9113; gRPC over HTTP/2. Push, priorities and upgrade are not supported.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NoReturn

from h2.errors import ErrorCodes

from orbit_net._rpc.http2.deframer import CompressedMessage, pack_prefix
from orbit_net._rpc.http2.events import StreamFailed
from orbit_net._rpc.http2.frame_reader import FrameReader
from orbit_net._rpc.http2.frames import (
    DEFAULT_WINDOW,
    PREFACE,
    headers_frames,
    reset_frame,
    window_update_frame,
)
from orbit_net._rpc.http2.goaway import Goaway
from orbit_net._rpc.http2.hpack import HeaderDecoder, HeaderTemplate, list_size
from orbit_net._rpc.http2.receiver import ControlFrames, Receiver
from orbit_net._rpc.http2.settings import WANTS_PROGRESS, WireSettings
from orbit_net._rpc.http2.state import ConnectionState
from orbit_net._rpc.http2.stream import DONE, END, ON_DATA, ON_DATA_END, ON_HEADERS, ON_HEADERS_END, OPEN
from orbit_net.errors import LocalProtocolError, RemoteProtocolError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from grpclib.const import Status

    from orbit_net._rpc.http2.events import Event
    from orbit_net._rpc.http2.header_block import Field, HeaderBlock
    from orbit_net._rpc.http2.keepalive import PingStrikes
    from orbit_net._rpc.http2.limits import FloodLimits
    from orbit_net._rpc.http2.stream import H2Stream


SEND_BUDGET: Final = 262_144
"""Bytes of DATA in one batch. A control frame may have to wait until the peer has read that much."""


class H2Connection:
    """One end of an HTTP/2 connection, created with its preface and SETTINGS already queued.

    On a server, ``strikes`` counts the client's too frequent keepalive pings, to enforce the limit of gRFC A8.
    ``adaptive`` makes the receive windows follow the link; call :meth:`start` then.
    """

    def __init__(
        self,
        *,
        client: bool,
        settings: WireSettings | None = None,
        limits: FloodLimits | None = None,
        strikes: PingStrikes | None = None,
        adaptive: bool = False,
    ) -> None:
        self.state = ConnectionState(
            client=client, settings=settings or WireSettings(), limits=limits, strikes=strikes, adaptive=adaptive
        )
        state = self.state
        # Shortcuts for the hot path.
        self.client = client
        self.settings = state.settings
        self.peer = state.peer
        self.streams = state.streams
        self.counters = state.counters
        self.guard = state.guard
        self.outbox = state.outbox
        self.window = state.window
        self._flow = state.flow_control
        self._grammar = state.send_grammar
        self._goaways = Goaway(state)
        self._receiver = Receiver(state, HeaderDecoder(self.settings.max_header_block))
        self._reader = FrameReader(
            from_client=not client,
            max_frame=self.settings.max_frame_size,
            max_block=self.settings.max_header_block,
            max_continuations=max(self.guard.limits.continuations, self.settings.max_header_list // 16_384),
            on_data=self._receiver.data,
            on_headers=self._receiver.headers,
            on_frame=ControlFrames(state, self._receiver, self._goaways).frame,
        )
        if client:
            self.outbox.control(PREFACE)
        own = [] if strikes is None else [(WANTS_PROGRESS, 1)]  # a server with timers
        self.outbox.settings(self.settings.pairs(client=client) + own)
        # RFC 9113 §6.9.2: SETTINGS are for the windows of streams; the connection's only grows by WINDOW_UPDATE.
        if extra := self.settings.connection_window - DEFAULT_WINDOW:
            self.outbox.control(window_update_frame(0, extra))

    # --- receiving ---

    def keep_bodies(self, is_raw: Callable[[HeaderBlock], bool]) -> None:
        """Report the DATA of the streams whose headers satisfy ``is_raw`` unchanged, in place of messages."""
        self._receiver.is_raw = is_raw

    def start(self, now: float) -> None:
        """Set the time at which our first SETTINGS are written."""
        self.tick(now)
        self.guard.start(now)
        self._flow.sent_at = now

    def tick(self, now: float) -> None:
        """Set the current time, in seconds of any monotonic clock. The flood limits refill with it."""
        self.guard.now = self._reader.now = now

    @property
    def unfinished_since(self) -> float | None:
        """When the current incomplete header block or non-DATA frame started, or None if there is none."""
        return self._reader.unfinished_since

    def receive_data(self, data: bytes) -> list[Event]:
        """Process bytes from the peer and return the resulting events. Never raises."""
        if self.state.failure is not None:
            return []
        events = self._receiver.events = []
        try:
            self._reader.feed(data)
        except RemoteProtocolError as error:
            events += self.fail(error)
        return events

    def receive_part(self, data: bytes, is_time_up: Callable[[], bool]) -> tuple[list[Event], bytes]:
        """Like :meth:`receive_data`, but stop after a frame once ``is_time_up()``, and also return the rest."""
        reader = self._reader
        reader.is_time_up = is_time_up
        try:
            return self.receive_data(data), reader.unprocessed
        finally:
            reader.is_time_up, reader.unprocessed = None, b""

    def fail(self, error: RemoteProtocolError) -> list[Event]:
        """Fail the connection for a peer's error, such as a timeout, and return the events."""
        return [] if self.failure is not None else self._goaways.fail(error)

    def break_streams(self, streams: Iterable[H2Stream], error_code: int, reason: str, status: Status) -> list[Event]:
        """Reset open streams that have stalled, and return the events.

        This does not count toward the limit on resets: slow readers must not cost the others their connection.
        """
        events: list[Event] = []
        for stream in streams:
            if not stream.deaf:
                events.append(StreamFailed(stream.id, status, reason, reset=True))
            self.reset_stream(stream.id, error_code)
        return events

    def receive_eof(self) -> list[Event]:
        """Handle EOF from the peer: fail every open stream."""
        events: list[Event] = []
        if self.failure is None:
            start = self._reader.describe_start()
            if start is not None:
                events += self.fail(RemoteProtocolError(start))
            elif self._reader.inside_frame:
                events += self.fail(RemoteProtocolError("the connection ended in the middle of a frame"))
        return events + self._goaways.fail_streams("the connection was closed by the peer")

    # --- sending ---

    def open_stream(self, template: HeaderTemplate, extra: Sequence[Field] = (), early: Sequence[Field] = ()) -> int:
        """Queue the headers of a new request and return its stream ID.

        The header fields in ``early`` are sent directly after the pseudo-headers.
        """
        state = self.state
        if not state.can_open:
            raise LocalProtocolError("cannot open a stream: the HTTP/2 connection accepts no new streams now")
        if extra or early:
            self._check_list_size(template, (*extra, *early))
        stream = state.add_stream(state.next_stream_id)
        state.next_stream_id += 2
        self.guard.call_opened()
        self._send_headers(stream, template, extra, early)
        return stream.id

    def send_headers(self, stream_id: int, template: HeaderTemplate, extra: Sequence[Field] = ()) -> None:
        """Send the headers of a response."""
        stream = self.streams.get(stream_id) or _closed(stream_id)
        if extra:
            self._check_list_size(template, extra)
        self._send_headers(stream, template, extra)

    def send_message(self, stream_id: int, message: bytes, *, end: bool = False) -> bool:
        """Queue one message, flagged if it is a :class:`CompressedMessage`. ``end`` half-closes the stream after it.

        Return False if the stream's queue is above the high-water mark. The sender should then wait until
        :meth:`take_drained` reports the stream.
        """
        stream = self.streams.get(stream_id) or _closed(stream_id)
        step = self._grammar[stream.send_phase].get(ON_DATA_END if end else ON_DATA)
        if step is None:
            raise LocalProtocolError(f"cannot send a message in the current state of {stream!r}")
        stream.send_phase = step
        size = len(message) + 5
        stream.out.append(pack_prefix(type(message) is CompressedMessage, size - 5))
        if message:
            stream.out.append(message)
        stream.out_size += size
        if end:
            stream.tail = END
        outbox = self.outbox
        outbox.data_size += size
        self.counters.messages_sent += 1
        if not stream.queued:
            outbox.schedule(stream)
        return stream.out_size <= self.settings.send_high_water

    def send_body(self, stream_id: int, data: bytes) -> bool:
        """Queue bytes without a message prefix. Otherwise like :meth:`send_message`."""
        stream = self.streams.get(stream_id) or _closed(stream_id)
        if stream.send_phase is not OPEN:
            raise LocalProtocolError(f"cannot send data in the current state of {stream!r}")
        if data:
            stream.out.append(data)
            stream.out_size += len(data)
            self.outbox.data_size += len(data)
            self.outbox.schedule(stream)
        return stream.out_size <= self.settings.send_high_water

    def send_end(self, stream_id: int) -> None:
        """Half-close a stream without trailers, which ends a request or a response that is not gRPC."""
        stream = self.streams.get(stream_id) or _closed(stream_id)
        step = self._grammar[stream.send_phase].get(ON_DATA_END)
        if step is None:
            raise LocalProtocolError(f"cannot send END_STREAM in the current state of {stream!r}")
        stream.send_phase = step
        stream.tail = END
        self.outbox.schedule(stream)

    def send_trailers(self, stream_id: int, template: HeaderTemplate, extra: Sequence[Field] = ()) -> None:
        """End a response with its status; without headers before it, this is a trailers-only response."""
        stream = self.streams.get(stream_id) or _closed(stream_id)
        step = self._grammar[stream.send_phase].get(ON_HEADERS_END)
        if step is None:
            raise LocalProtocolError(f"cannot send trailers in the current state of {stream!r}")
        if extra:
            self._check_list_size(template, extra)
        stream.send_phase = step
        stream.tail = (template, extra)
        if not stream.queued:
            self.outbox.schedule(stream)

    def reset_stream(self, stream_id: int, error_code: int) -> None:
        """Abandon a stream: nothing more is sent, and what still arrives is dropped. No effect on a closed one."""
        stream = self.streams.get(stream_id)
        if stream is not None and not stream.closed:
            self.state.abandon(stream)
            self.outbox.control(reset_frame(stream_id, error_code))

    def release(self, stream_id: int) -> None:
        """Release a stream that the application has finished with.

        Its unread bytes return to the connection's window. An open stream is reset, unless it is a complete response
        that is still being flushed.
        """
        stream = self.streams.get(stream_id)
        if stream is None or stream.released:
            return
        stream.released = True
        if stream.unread:
            self._flow.settle(stream)
            stream.deframer.discard()  # the stream may stay for as long as the peer leaves its trailers unread
        if stream.outgrew and self.failure is None:
            self._flow.end_transfer(stream)
        if stream.closed:
            del self.streams[stream_id]
        # RFC 9113 §8.1: after a complete response use NO_ERROR, since the server would count CANCEL as a failure.
        elif self.client or stream.send_phase is not DONE:
            done = self.client and stream.receive_phase is DONE
            self.reset_stream(stream_id, ErrorCodes.NO_ERROR if done else ErrorCodes.CANCEL)
        else:
            stream.deaf = True

    def return_credit(self, stream_id: int, size: int) -> bool:
        """Return flow-control credit for ``size`` consumed bytes. True if a WINDOW_UPDATE was queued."""
        stream = self.streams.get(stream_id)
        return stream is not None and self._flow.take(stream, size)

    def expect_message(self, stream_id: int) -> bool:
        """Note that the application waits for a message, and extend the windows if it does not fit them.

        Return True if a WINDOW_UPDATE was queued.
        """
        stream = self.streams.get(stream_id)
        return stream is not None and stream.receive_phase is not DONE and self._flow.expect(stream)

    def ping(self, opaque: bytes) -> None:
        """Send a PING with eight bytes. Its acknowledgement arrives as an event."""
        self._goaways.ping(opaque)

    def drain(self, reason: bytes = b"") -> None:
        """Start a two-phase graceful shutdown, which loses no stream in flight (RFC 9113 §6.8).

        Sends GOAWAY with the maximum stream ID and a PING, and on its acknowledgement GOAWAY with the real last ID.
        """
        if self.failure is None:
            self._goaways.announce(reason)

    def goaway(self, error_code: int = ErrorCodes.NO_ERROR, debug_data: bytes = b"") -> None:
        """Send a final GOAWAY, and accept no new streams."""
        if self.failure is None:
            self._goaways.send_last(error_code, debug_data)

    @property
    def drain_announced(self) -> bool:
        """Whether :meth:`drain` has sent the first GOAWAY and waits for the PING's acknowledgement."""
        return self._goaways.announced

    def finish_drain(self) -> None:
        """Send the second GOAWAY of a drain without waiting for the acknowledgement, if it is pending."""
        self._goaways.finish()

    # --- state ---

    @property
    def can_open(self) -> bool:
        """Whether a client may open a stream now."""
        return self.state.can_open

    @property
    def open_streams(self) -> int:
        """The number of HTTP/2 streams on this connection that are not closed."""
        return self.state.open_streams

    @property
    def failure(self) -> RemoteProtocolError | None:
        """The peer's protocol error that ended the connection, if any."""
        return self.state.failure

    @property
    def goaway_sent(self) -> int | None:
        """The last stream id of our last GOAWAY, or None."""
        return self.state.goaway_sent

    @property
    def goaway_received(self) -> int | None:
        """The last stream id of the peer's last GOAWAY, or None."""
        return self.state.goaway_received

    @property
    def drained(self) -> bool:
        """Whether no stream is left and none can come, after a GOAWAY."""
        return self.state.drained

    # --- output ---

    @property
    def wants_write(self) -> bool:
        """Whether :meth:`data_to_send` would return bytes now."""
        return self.outbox.pending

    def data_to_send(self, budget: int = SEND_BUDGET) -> bytes:
        """Return the bytes to write now: all control frames and about ``budget`` bytes of data; empty for none."""
        return b"".join(self.pieces_to_send(budget))

    def pieces_to_send(self, budget: int = SEND_BUDGET) -> list[bytes | memoryview]:
        """Like :meth:`data_to_send`, but as a list of buffers, with large messages as zero-copy views."""
        outbox = self.outbox
        pieces = outbox.take(budget)
        if outbox.data_frames:
            self.guard.data_sent(outbox.data_frames, len(outbox.finished))
            outbox.data_frames = 0
        if outbox.finished:
            for stream in outbox.finished:
                self.state.end_sending(stream)
            outbox.finished.clear()
        return pieces

    def take_drained(self) -> list[int]:
        """Return the IDs of watched streams whose queues have drained since the last call."""
        drained, self.outbox.drained = self.outbox.drained, []
        return [stream.id for stream in drained]

    def watch(self, stream_id: int) -> bool:
        """Have :meth:`take_drained` report this stream. Return False if it already has capacity."""
        stream = self.streams.get(stream_id)
        if stream is None or stream.out_size <= self.settings.send_high_water:
            return False
        stream.watched = True
        return True

    def _send_headers(
        self, stream: H2Stream, template: HeaderTemplate, extra: Sequence[Field], early: Sequence[Field] = ()
    ) -> None:
        step = self._grammar[stream.send_phase].get(ON_HEADERS)
        if step is None:
            raise LocalProtocolError(f"cannot send headers in the current state of {stream!r}")
        stream.send_phase = step
        self.guard.answered = True
        block = self.state.encoder.encode(template, extra, early)
        self.outbox.control(
            headers_frames(stream.id, block, end_stream=False, max_frame_size=self.outbox.max_frame_size)
        )

    def _check_list_size(self, template: HeaderTemplate, extra: Sequence[Field]) -> None:
        limit = self.peer.max_header_list
        if limit is not None:
            size = template.size + list_size(extra)
            if size > limit:
                raise LocalProtocolError(f"cannot send {size} bytes of headers; the peer accepts {limit}")

    def __repr__(self) -> str:
        side = "client" if self.client else "server"
        state = self.state
        said = state.goaway_sent is not None or state.goaway_received is not None
        life = "failed" if state.failure else "draining" if said else "open"
        return f"<wire.Connection {side} {life}, {state.open_streams} streams, {self.outbox.data_size} bytes queued>"


def _closed(stream_id: int) -> NoReturn:
    raise LocalProtocolError(f"stream {stream_id} is closed")
