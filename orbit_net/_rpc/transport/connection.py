"""The driver of one connection: one reader, one writer, and a wire between them.

Callers only enqueue: cancelling a task that writes would tear a frame and with it every other call on the connection.
The reader waits for nothing but bytes (and, under a flood of control frames, for the writer). When either of the two
ends, the connection ends, and every open stream is woken with one failure.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from functools import partial
from math import inf
from time import time
from typing import TYPE_CHECKING, Final, Protocol

import anyio
from grpclib.const import Status
from h2.errors import ErrorCodes

from orbit_net._base.aio.backend import clock, is_loop_shutdown
from orbit_net._base.aio.tasks import Signal, TaskOwner
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.public import set_module
from orbit_net._base.validation import shown
from orbit_net._rpc.http2 import Connection as Wire
from orbit_net._rpc.http2 import (
    ConnectionFailed,
    FloodLimits,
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
    WireSettings,
)
from orbit_net._rpc.http2.keepalive import TOO_MANY_PINGS, PingStrikes, ServerKeepaliveSettings
from orbit_net._rpc.http2.peer_timeouts import PatienceSettings
from orbit_net._rpc.transport.connection_timers import ConnectionTimers, UpkeepSettings
from orbit_net._rpc.transport.late_answers import LateAnswers
from orbit_net._rpc.transport.loss import LOST, describe_loss
from orbit_net._rpc.transport.recurring_tasks import RecurringTasks
from orbit_net._rpc.transport.redaction import quiet_hpack
from orbit_net._rpc.transport.socket import close_stream, end_stream, peer_of
from orbit_net._rpc.transport.stream import Failure, Stream, StreamConnection, reset_failure
from orbit_net._rpc.transport.writer import Writer
from orbit_net.errors import ConnectionLost, InternalError, OrbitError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from anyio import TypedAttributeProvider
    from anyio.abc import ByteStream

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.http2 import Event
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.http2.hpack import HeaderTemplate

_log = logging.getLogger("orbit_net.net")


class DispatchingConnection(StreamConnection, Protocol):
    """What is told of the events that are about no stream; none of it may block.

    ``late_answers`` are told of streams that were abandoned.
    """

    late_answers: LateAnswers

    def notify_owner(self) -> None:
        """Tell the owner of the connection that something may matter to it."""

    def on_protocol_error(self, error: OrbitError) -> None:
        """The peer broke the protocol; a GOAWAY that says so is queued."""

    def on_goaway(self, error: OrbitError | None, *, pinged_too_often: bool) -> None:
        """A GOAWAY came; ``error`` is what it says, unless it was in peace."""

    def on_ping_acknowledged(self, opaque: bytes) -> None:
        """A PING of ours was answered."""


class EventDispatcher:
    """Fills the ``streams`` of one connection; ``on_request`` is told of each new one of a server."""

    __slots__ = ("_client", "_connection", "_counters", "_on_request", "_streams")

    def __init__(
        self, connection: DispatchingConnection, streams: dict[int, Stream], on_request: Callable[[Stream], None] | None
    ) -> None:
        self._connection = connection
        self._streams = streams
        self._on_request = on_request
        self._client = connection.wire.client
        self._counters = connection.wire.counters

    def dispatch(self, events: list[Event]) -> None:
        """Hand on what the peer said; called by the reader, never blocks."""
        streams = self._streams
        for event in events:
            kind = type(event)
            # The most frequent first, by identity of the class: a match over
            # all kinds costs each message several tests.
            if kind is MessagesReceived:
                self._counters.messages_received += len(event.messages)  # type: ignore[attr-defined]
                self._counters.received_at = time()
                stream = streams.get(event.stream_id)  # type: ignore[attr-defined]
                if stream is not None:
                    stream.inbox.extend(event.messages)  # type: ignore[attr-defined]
                    if stream._waiter is not None:  # noqa: SLF001 - once a message: saves a call
                        stream._waiter.set()  # noqa: SLF001
            elif kind is HeadersReceived:
                self._headers(event)  # type: ignore[arg-type]
            elif kind is TrailersReceived:
                stream = streams.get(event.stream_id)  # type: ignore[attr-defined]
                if stream is not None:
                    stream.trailers = event.block  # type: ignore[attr-defined]
                    self._ended(stream)
            elif kind is StreamEnded:
                stream = streams.get(event.stream_id)  # type: ignore[attr-defined]
                if stream is not None:
                    self._ended(stream)
            else:
                self._rare(event)

    def _ended(self, stream: Stream) -> None:
        stream.ended = True
        stream.wake()
        if self._client:
            stream.make_room()  # the response is complete: nobody waits for what else the request had to say

    def _headers(self, event: HeadersReceived) -> None:
        if self._client:
            stream = self._streams.get(event.stream_id)
            if stream is not None:
                stream.headers = event.block
                stream.wake()
            return
        self._counters.opened_at = time()
        stream = Stream(self._connection, event.stream_id)
        stream.headers = event.block
        self._streams[event.stream_id] = stream
        if self._on_request is not None:
            self._on_request(stream)

    def _rare(self, event: Event) -> None:
        match event:
            case StreamReset(stream_id, error_code):
                self._fail_stream(stream_id, reset_failure(error_code))
            case StreamFailed(stream_id, status, reason, _, unprocessed):
                # Above the last id of a GOAWAY is "unprocessed"; never handed to the transport says more: no server can
                # have counted it against a limit of its own (gRFC A6, transparent retries).
                unsent = unprocessed and stream_id >= self._connection.writer.handed
                self._fail_stream(stream_id, Failure(status, reason, unprocessed=unprocessed, unsent=unsent))
            case ConnectionFailed(error):
                self._connection.on_protocol_error(error)
            case GoAwayReceived(_, error_code, debug):
                self._goaway(error_code, debug)
            case SettingsReceived():
                self._connection.notify_owner()
            case PingAcknowledged(opaque):
                self._connection.on_ping_acknowledged(opaque)
            case LateTrailers(stream_id, block):
                self._connection.late_answers.answered(stream_id, block)

    def _fail_stream(self, stream_id: int, failure: Failure) -> None:
        stream = self._streams.get(stream_id)
        if stream is not None:
            stream.fail(failure)

    def _goaway(self, error_code: int, debug: bytes) -> None:
        error = None
        # gRFC A8: ENHANCE_YOUR_CALM with this very text is the server's complaint about our pings, and no other flood.
        calm = error_code == ErrorCodes.ENHANCE_YOUR_CALM
        if error_code != ErrorCodes.NO_ERROR:
            text = debug[:128].decode("utf-8", "replace")
            error = ConnectionLost(
                f"the peer ended the connection with {_name(error_code)}{': ' + text if text else ''}"
            )
        self._connection.on_goaway(error, pinged_too_often=calm and debug == TOO_MANY_PINGS)


def _name(error_code: int) -> str:
    return ErrorCodes(error_code).name if error_code in list(ErrorCodes) else hex(error_code)


quiet_hpack()


_CLOSING: Final = 1.0
"""Seconds that the byte stream may take to close."""
_STALL: Final = 20.0
"""Seconds that a peer may go on asking without reading the answers."""
_LAST_WORDS: Final = 0.5
"""Seconds in which the reader may find out why the writer failed: an alert of TLS comes before the reset."""
_NO_POLICIES: Final = UpkeepSettings(patience=PatienceSettings(inf, inf, inf, inf))


@set_module("orbit_net.net")
class Connection:
    """Runs a :class:`orbit_net._rpc.http2.Connection` over any anyio byte stream.

    ``on_request(stream)`` is told of each new stream of a server; ``on_change()`` of whatever may matter to an owner:
    settings arrived, a GOAWAY came, a slot became free, the connection ended. Both are called in the reader's task and
    must not block. ``error`` says why the connection ended, and is None while it lives or when it ended as agreed;
    ``pinged_too_often`` whether the peer ended it for our pings. ``upkeep`` are the policies of its life, none without;
    ``chance`` between -1 and 1 sets its maximum age apart from others', ``began`` is when its TLS handshake did.
    """

    def __init__(
        self,
        transport: ByteStream,
        *,
        client: bool,
        settings: WireSettings | None = None,
        limits: FloodLimits | None = None,
        upkeep: UpkeepSettings | None = None,
        chance: float = 0.0,
        began: float | None = None,
        on_request: Callable[[Stream], None] | None = None,
        on_change: Callable[[], None] | None = None,
    ) -> None:
        keepalive = None if upkeep is None else upkeep.keepalive
        strikes = PingStrikes(keepalive) if isinstance(keepalive, ServerKeepaliveSettings) else None
        self.wire = Wire(client=client, settings=settings, limits=limits, strikes=strikes)
        self._state = self.wire.state
        self.client = client
        self.counters = self.wire.counters
        self.peer = peer_of(transport)
        self.error: OrbitError | None = None
        self.closed = False
        self.pinged_too_often = False
        self.on_change = on_change
        self._transport = transport
        self.attributes: TypedAttributeProvider = transport
        """What the byte stream knows of itself: anyio's attributes of sockets and of TLS, where it has them."""
        self._streams: dict[int, Stream] = {}
        self.late_answers = LateAnswers(self.wire)
        self.writer = Writer(self.wire, transport, self._streams)
        self.wake_writer = self.writer.wake
        self.dispatch = EventDispatcher(self, self._streams, on_request).dispatch
        self._upkeep_settings = upkeep or _NO_POLICIES
        self._chance = chance
        self._began = began
        self._upkeep: ConnectionTimers | None = None
        self.tasks: RecurringTasks | None = None
        self._ending = False
        self._reading = self._writing = True
        self._over = Signal()  # one of the two is, or the connection
        self._read_scope = anyio.CancelScope()

    # --- life ------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Read and write until the connection is over. Never raises for what the network or the peer did.

        Cancellation closes the byte stream at once; open streams fail with UNAVAILABLE.
        """
        try:
            async with TaskOwner("a connection") as tasks:
                with self._read_scope:
                    await self._read(self._begin(tasks))
                self._reading = False
                self._over.set()
                # What is queued may still leave, for as long as the upkeep lets it.
                self._end()
                while self._writing:
                    await self._over.wait()
        except BaseException as error:  # noqa: BLE001 - a defect of ours, or of a user's byte stream, ends this alone
            reraise_fatal(error)
            if not is_loop_shutdown(error):
                _log.exception("internal error in %r", self)
            self.error = InternalError(f"the connection failed: {shown(error)}")
        finally:
            self.closed = True
            if self._upkeep is not None:
                self._upkeep.stop()
                self.writer.stop()
            self._over.set()
            self._fail_all(Failure(Status.UNAVAILABLE, str(self.error or "the connection was closed")))
            await close_stream(self._transport, _CLOSING)
            self.notify_owner()

    def _begin(self, tasks: Tasks) -> ConnectionTimers:
        now = anyio.current_time()
        self.wire.tick(now)
        born = now if self._began is None else self._began
        upkeep = self._upkeep = ConnectionTimers(self, self._upkeep_settings, born=born, chance=self._chance)
        self.tasks = RecurringTasks(tasks)
        self.tasks.begin(self._write)
        self.tasks.begin(upkeep.run)
        return upkeep

    @property
    def usable(self) -> bool:
        """Whether new calls may be put on this connection."""
        state = self._state
        return not (self.closed or self._ending or state.exhausted) and state.goaway_received is None

    @property
    def lives(self) -> bool:
        """Whether the end has not begun; a connection that drains lives as long as its calls."""
        return not (self.closed or self._ending)

    @property
    def ready(self) -> bool:
        """Whether the peer's SETTINGS have arrived, so that it certainly speaks HTTP/2."""
        return self.usable and self.wire.peer.received

    @property
    def can_open(self) -> bool:
        """Whether a stream can be opened at this moment."""
        return self.usable and self._state.can_open

    async def wait_closed(self) -> None:
        """Wait until the connection is over, all but the closing of its byte stream."""
        while not self.closed:
            await self._over.wait()

    def drain(self, reason: bytes = b"") -> None:
        """Finish gracefully: open streams go on to their end, new ones are turned away, then the connection closes."""
        self.wire.drain(reason)
        self.wake_writer()
        if self._upkeep is not None:
            self._upkeep.nudge()

    def close(
        self, message: str = "the connection was closed", error_code: int = ErrorCodes.NO_ERROR, debug: bytes = b""
    ) -> None:
        """End now: say GOAWAY, fail what is open, flush, close. No effect when that is under way."""
        if self._ending:
            return
        self.wire.goaway(error_code, debug)
        self._fail_all(Failure(Status.UNAVAILABLE, message))
        self._end()

    def _end(self) -> None:
        """Nothing more will be queued: let the writer flush and stop."""
        if not self._ending:
            self._ending = self.writer.stopping = True
            self.wake_writer()
            self.notify_owner()
            if self._upkeep is not None:
                self._upkeep.nudge()

    def _fail_all(self, failure: Failure) -> None:
        for stream in list(self._streams.values()):
            stream.fail(failure)
        self.writer.wake_all()

    def notify_owner(self) -> None:
        """Tell the owner that something may matter to it."""
        if self.on_change is not None:
            self.on_change()

    # --- streams ---------------------------------------------------------------------------------

    def open_stream(
        self,
        template: HeaderTemplate,
        extra: Sequence[Field] = (),
        early: Sequence[Field] = (),
        max_message: int | None = None,
        *,
        more: bool = False,
    ) -> Stream:
        """Begin a request (client); raises :class:`LocalProtocolError` unless :attr:`can_open`.

        ``max_message``: bytes of a message of the response, where less is allowed than on the connection. ``more``: a
        message follows without an await between, and so the headers leave with it.
        """
        stream = Stream(self, self.wire.open_stream(template, extra, early))
        self.wire.counters.opened_at = time()
        if max_message is not None:
            self.wire.streams[stream.id].deframer.limit = max_message
        self._streams[stream.id] = stream
        if not more:
            self.wake_writer()
        if self._state.exhausted:
            self.notify_owner()
        if self._upkeep is not None and self._upkeep.dormant:
            self._upkeep.nudge()
        return stream

    def release(self, stream: Stream) -> None:
        """Forget a stream whose call is over."""
        if self._streams.pop(stream.id, None) is None:
            return
        wire = self.wire
        wire.release(stream.id)
        if not self._streams and self._upkeep is not None and self._upkeep.counts_idle:
            self._upkeep.on_idle()
        if self.writer.send_waiters:
            self.writer.wake_ready()
        if wire.wants_write:
            self.wake_writer()
        if self._state.drained:
            self._end()
        elif self._state.exhausted and not self._streams:
            self.close()
        elif self.on_change is not None:
            self.on_change()

    @property
    def open_streams(self) -> int:
        """How many calls hold a stream of this connection."""
        return len(self._streams)

    # --- the writer ------------------------------------------------------------------------------

    async def _write(self) -> None:
        rests = False
        try:
            if rests := await self.writer.run():
                return
            self._ending = True
            await end_stream(self._transport)
        except LOST as error:
            with anyio.move_on_after(_LAST_WORDS):
                while self._reading:
                    await self._over.wait()
            self._lose(describe_loss(error), error)
            self._read_scope.cancel()
        except anyio.get_cancelled_exc_class() as error:
            reraise_fatal(error)
            if not is_loop_shutdown(error):  # it comes from the byte stream, and would end this task alone
                raise InternalError("writing was cancelled by the byte stream") from error
        finally:
            if not rests:
                self._writing = False
                self._over.set()
                if self._upkeep is not None:
                    self._upkeep.on_written()

    # --- the reader ------------------------------------------------------------------------------

    async def _read(self, upkeep: ConnectionTimers) -> None:
        receive, wire, writer = self._transport.receive, self.wire, self.writer
        measured, current_time = upkeep if upkeep.estimator is not None else None, clock()
        while True:
            try:
                data = await receive()
            except anyio.EndOfStream:
                if not self._ending:
                    self._lose("the connection was closed by the peer", None)
                self.dispatch(wire.receive_eof())
                return
            except LOST as error:
                self._lose(describe_loss(error), error)
                if not wire.peer.received:  # what came instead of SETTINGS tells more
                    self.dispatch(wire.receive_eof())
                return
            writer.heard = True
            now = current_time()
            wire.tick(now)
            if upkeep.dormant:
                upkeep.nudge()
            events = wire.receive_data(data)
            if events:
                self.dispatch(events)
            if measured is not None:
                measured.on_received(len(data), now)
            if self.writer.send_waiters:
                self.writer.wake_ready()
            if wire.outbox.pending:
                self.wake_writer()
                if wire.outbox.control_size > wire.guard.limits.control_backlog:
                    await self._flush_control()

    async def _flush_control(self) -> None:
        """Stop reading while the answers that the peer provoked are not leaving (CVE-2019-9512 and kin)."""
        with anyio.move_on_after(_STALL) as stalled:
            await self.writer.flushed()
        if stalled.cancelled_caught:
            self._lose(f"the peer read nothing for {_STALL:.0f} s and went on asking", None)
            self.abort()

    # --- what the upkeep and the dispatcher find ---------------------------------------------------

    def rest(self) -> None:
        """Do without the writing task until there is something to write."""
        if self.tasks is not None:
            self.writer.rest(partial(self.tasks.begin, self._write))

    def flush(self) -> None:
        """Have written what was queued outside of the reader, and end a connection that has nothing left to do."""
        if self.wire.wants_write:
            self.wake_writer()
        if self.wire.drained:
            self._end()

    def abort(self) -> None:
        """End without another word: the time for the last ones is over."""
        self._writing = False
        self._over.set()
        self._read_scope.cancel()

    def give_up(self, message: str, debug: bytes) -> None:
        """End because the peer is gone; should it only seem so, it reads a GOAWAY."""
        if not self._ending:
            self._lose(message, None)
            self.wire.goaway(ErrorCodes.NO_ERROR, debug)
            self._end()

    def on_protocol_error(self, error: OrbitError) -> None:
        """The peer broke the protocol; a GOAWAY that says so is queued."""
        self.error = error
        self._end()

    def on_goaway(self, error: OrbitError | None, *, pinged_too_often: bool) -> None:
        """A GOAWAY came; ``error`` is what it says, unless it was in peace."""
        self.error = self.error or error
        self.pinged_too_often = self.pinged_too_often or pinged_too_often
        self.notify_owner()
        self.flush()

    def on_ping_acknowledged(self, opaque: bytes) -> None:
        """A PING of ours was answered."""
        if self._upkeep is not None:
            self._upkeep.on_ping_acknowledged(opaque, self.wire.guard.now)
            self.flush()

    def _lose(self, message: str, cause: BaseException | None) -> None:
        if self.error is None and not self._ending:
            self.error = ConnectionLost(message)
            self.error.__cause__ = cause
        failure = Failure(Status.UNAVAILABLE, str(self.error or message))
        if self.wire.client:
            # What is queued will not be sent any more, so that these streams certainly never reached the peer.
            self.wire.outbox.clear()
            for stream_id, stream in self._streams.items():
                if stream_id >= self.writer.handed:
                    stream.fail(replace(failure, unprocessed=True, unsent=True))
        self._fail_all(failure)

    def __repr__(self) -> str:
        state = "closed" if self.closed else "ending" if self._ending else "draining" if not self.usable else "open"
        side = "client" if self.wire.client else "server"
        return f"<Connection {side} {self.peer} {state}, {len(self._streams)} streams>"
