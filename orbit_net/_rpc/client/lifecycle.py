"""The state machine of a client call: its attempts, its deadline and its end.

::

    IDLE ──▶ PICKING ──▶ ACTIVE ──── status from the server ────▶ DELIVERED ──▶ CLOSED
     ▲          │          │                                          ▲
     └─ BACKOFF ◀──────────┘        any of these four ──▶ FAILED ─────┘

This module's :class:`Call` holds the state. The application uses a :class:`~orbit_net.client.ClientStream`, which
encodes and decodes messages on top of a ``Call``.

``ClientStream`` reads the fields of the ``Call``, but changes them only through methods. There are two exceptions: it
assigns ``owned`` and ``finalizer`` directly. Those two fields determine what closes the call.

Leaving a call before its status
--------------------------------

A program can leave the ``async with`` block of a call that the server has not ended. It then wants one of two opposite
things, and does not say which::

    async with stub.upload.open() as call:       async with stub.chat.open() as call:
        await call.send_message(last, end=True)      await call.send_message(hello, end=True)
                                                     async for reply in call:
                                                         break

The first program needs the server to finish, and needs to know whether the call fails. Cancelling the call could lose
its upload. The second program is done with the call. Waiting for its status could take for ever, because the replies
may never end.

:meth:`Call.exit_rule` infers the intent from what the program has done, and :meth:`Call.leave` does the waiting.

The first matching row of the table applies. The first six rows apply only if the program has finished sending, for
example with ``end=True``. Replies that the program read before it finished sending do not count as read.

======================================== ================== ======================================================
When the block is left                   Rule               The exit
======================================== ================== ======================================================
the response is unary                    ``_WAIT``          waits for the status
bidirectional, with the grpclib adapter  ``_WAIT``          waits for the status, as grpclib does
server streaming, with that adapter      ``_WAIT_BOUNDED``  waits up to 30 s
bidirectional, nothing read              ``_WAIT``          waits, since the program can only want the status
bidirectional, read by ``recv_message``  ``_AFTER_RECEIVE`` waits up to 30 s, but only 2 s after a further reply
bidirectional, read by ``async for``     ``_AFTER_BREAK``   waits up to 30 s, but only 0.1 s after a further reply
the status has arrived, no reply unread  ``_WAIT``          raises the status as an error, unless it is OK
sent by hand, never tried to receive     None               cancels the call, and raises ``LocalProtocolError``
otherwise                                None               cancels the call
======================================== ================== ======================================================

If the call has a deadline, the exit waits until that deadline instead of 30 s. If ``_AFTER_RECEIVE`` cancels a call of
which the program has read fewer replies than it has sent requests, the exit raises CANCELLED.

The table's waits of 2 s and 0.1 s start when a further reply arrives during the exit. Such a reply shows that the
program left the call before the server had finished its response.

For example, a program leaves its ``async for`` with ``break``, and the server sends a further reply 50 ms later. The
exit waits 0.1 s more in case the status follows, and then cancels the call.

A reply that another task reads does not shorten the wait; see :mod:`.unread`.

Programs rely on these rules and their timers, so they must not change.

Dropping the last reference
---------------------------

A call is cancelled if its request is still open, if it is server streaming, or if its requests come from an iterable.
Otherwise it continues in the background: without a time limit, unless it is bidirectional and was read since its end.

If a call continues after the program has dropped its last reference, the client discards the call's replies. After
10 s, it cancels the call as soon as the discarded replies total 1 MiB. The call's finalizer only schedules its close on
the event loop, because a finalizer may interrupt any code in any thread. The blocking API always cancels a call that
the program no longer refers to.

Further rules
-------------

Suppose that a call's status has arrived, but the program has not read it yet. If the connection ends at that point, the
program still gets that status. But if the deadline expires at that point, the call fails, and the unread status is
ignored.

An exit that is still waiting after 30 s logs one warning to ``orbit_net.client``, which names the method and
``aclose()``, and goes on waiting. That holds for any kind of call. An exit whose limited time of 30 s has ended logs
its cancellation instead.

``end()`` in a cancelled task ends the request only if the call outlives that cancellation. With the grpclib API it
always does.

A loop of ``end()`` calls lets other tasks run only in the first call, and not at all in a cancelled task. If those
tasks change the collection of calls, iterate over a copy.

No reply overtakes the end of the request. Once ``end()`` was called, or the request iterator has finished, a receive
returns a reply only after that end is sent. So a reader may cancel the call on its last acknowledgement. The server can
still get the end and the cancellation together, and cancel its handler first: only the status confirms an upload.

The error of a block is raised even if a cancel scope is cancelled during its exit. If the connection ends while a call
waits for a stream, the call waits for the next connection. A wait in ``recv_trailing_metadata()`` logs nothing, however
long it takes.
"""

from __future__ import annotations

import logging
import re
from contextlib import contextmanager, nullcontext, suppress
from contextvars import copy_context
from dataclasses import replace
from enum import IntEnum
from functools import cache
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import anyio
from h2.errors import ErrorCodes

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._rpc.client.response import CLOSED, refusal_of, with_http_head
from orbit_net._rpc.client.retry.attempt_timeout import (
    DEADLINE_MESSAGE,
    AttemptTimeout,
    error_by,
    final_message,
    final_status,
    is_reached,
    outcome_by,
    status_by,
)
from orbit_net._rpc.client.retry.budget import ReplayBuffer
from orbit_net._rpc.client.retry.retry import RetryState, attempt_headers, read_pushback
from orbit_net._rpc.client.transport import NO_SOURCE
from orbit_net._rpc.deadline import note_inherited
from orbit_net._rpc.http2.deframer import PREFIX_SIZE
from orbit_net._rpc.overload.shedding import reports_overload, was_refused
from orbit_net._rpc.transport.stream import Failure
from orbit_net.errors import ConfigurationError, LocalProtocolError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence

    from orbit_net._base.observe.topics import CallAudience
    from orbit_net._rpc.client.call_context import CallContext
    from orbit_net._rpc.client.call_counters import Watcher
    from orbit_net._rpc.client.call_stats import CallRecorder
    from orbit_net._rpc.client.config.method_table import Method
    from orbit_net._rpc.client.config.retry_policy import RetryPolicy
    from orbit_net._rpc.client.response import Outcome
    from orbit_net._rpc.client.retry.budget import HedgingStats
    from orbit_net._rpc.client.stream import AttemptStream, ClientConnection, TransportStream
    from orbit_net._rpc.client.transport import PoolTransport, StreamSource
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.sockets.socket import Peer
    from orbit_net._rpc.transport.timers import Timer, Timers
    from orbit_net.errors import OrbitError, RpcError


class CallState(IntEnum):
    """State of a :class:`Call`. From FAILED on the call has ended: only a restart starts another attempt."""

    IDLE = 0
    """No attempt is in progress. The next operation starts one."""
    PICKING = 1
    """An attempt is waiting for a connection with a free stream."""
    ACTIVE = 2
    """An attempt has a stream."""
    BACKOFF = 3
    """An attempt failed, and the retry delay is running."""
    FAILED = 4
    """The call has failed, and the application has not seen the error yet."""
    DELIVERED = 5
    """The application has seen the final status."""
    CLOSED = 6
    """The stream, timers and buffers are released."""


# Hot path: on Python 3.11, looking a member up on its enum costs as much as a function call.
_IDLE, _PICKING, _ACTIVE, _BACKOFF, _FAILED, DELIVERED, _CLOSED = CallState
_OK: Final = Status.OK
_CANCELLED: Final = Status.CANCELLED

_ABORTED: Final = Failure(Status.CANCELLED, "the request iterator failed", urgent=True)
"""Failure of a call that user code ended with an exception. That exception is raised instead of an RpcError."""


_log: Final = logging.getLogger("orbit_net.client")
_exit_log: Final = LogRateLimiter(OUTAGE)

MAX_SILENCE: Final = 30.0
"""Seconds that a call without a deadline gets for a status that may never come."""

_SIZE_SETTINGS: Final = re.compile(r"max_(?:send|receive)_message")
"""A channel's size limits, as local failures name them. A status from the server names the server's, and is kept."""
_SLOW_EXIT: Final = MAX_SILENCE
"""Seconds after which an exit that goes on waiting logs a warning, as one that cancels its call does."""


class ExitRule(NamedTuple):
    """The timeouts for the status of an abandoned call, after which it is cancelled.

    Attributes:
        timeout: The seconds in all, unless the call has a deadline.
        after_reply: The seconds after an unread reply, which shows that the application left in the middle.
        warns: Whether the expiry of ``after_reply`` is logged. That of ``timeout`` always is.
    """

    timeout: float
    after_reply: float = inf
    warns: bool = False


_WAIT: Final = ExitRule(inf)
_WAIT_BOUNDED: Final = ExitRule(MAX_SILENCE)
_AFTER_RECEIVE: Final = ExitRule(MAX_SILENCE, after_reply=2.0, warns=True)
"""The program may just have ignored a last reply. So the status gets time to follow, and a cancellation is logged."""
_AFTER_BREAK: Final = ExitRule(MAX_SILENCE, after_reply=0.1)
"""A ``break`` is deliberate. Only a status that directly follows the reply is worth waiting for."""

_DISCARDED_BYTES: Final = 1_048_576
_DISCARDING_TIME: Final = 10.0
"""A dropped call is cancelled once it has discarded ``_DISCARDED_BYTES`` of replies, and these seconds have passed."""


class Call:
    """One RPC, with all its attempts (gRFC A6).

    Retry attempts run one at a time, so the current one is just ``stream`` and ``peer``, and the call itself waits in
    the transport as a :class:`~orbit_net._rpc.client.transport.PendingCall`. Hedged attempts run concurrently in a
    :class:`~orbit_net._rpc.client.retry.hedging.HedgedCall`, which then takes the transport's place.

    An attempt's failure stays on its stream, because it may be retried. The call fails only in :meth:`finish`, which
    sets ``failure`` once. The methods that the transport and the timers call never block.
    """

    # Class-level defaults: assigning these on every call costs more than requesting a stream.
    state: CallState = _IDLE
    stream: AttemptStream | None = None
    peer: Peer | None = None
    failure: Failure | None = None
    hedging: HedgingStats | None = None
    inherited_deadline: float | None = None
    recorder: CallRecorder | None = None
    tried: Sequence[ClientConnection] = ()
    """Connections of concurrent attempts: always empty, since retries do not overlap."""
    pooled: PoolTransport | None = None
    """For a pooled call, which always has a watcher: replaces the channel's transport when the call starts."""
    owned = False
    """Whether a block or an adapter will close the call."""
    finalizer: Finalizer | None = None
    """Set while the call is closed when the application drops it."""
    like_grpclib = False
    """Whether an exit waits for the status however much of the response is unread."""
    adapter: object = None
    """A grpclib channel, which closes when it is dropped: kept alive until the call is closed."""
    listeners: object = None
    """That channel's listeners, to which the hooks refer only weakly."""
    captured: tuple[Any, bytes] | None = None
    """The message of the next send, and its encoding at an earlier time."""
    _bidi_rule = _WAIT  # until a reply is read after the end of the request
    _reader_rule = _AFTER_RECEIVE  # from then on
    _stream_shortage: str | None = None  # why the previous attempt timed out without a stream
    _cause: BaseException | None = None
    _retry_state: RetryState | None = None
    _attempt_timeout: AttemptTimeout | None = None
    _timer: Timer | None = None
    _changed: anyio.Event | None = None
    _waiters = 0
    _more = False  # a message follows the headers immediately
    _corked = False
    _admitted = False  # by its watcher
    _unflushed: ClientConnection | None = None  # has headers that were queued while corked

    def __init__(
        self,
        context: CallContext,
        method: Method,
        *,
        deadline: float | None = None,
        fields: Sequence[Field] = (),
        wait_for_ready: bool = False,
        retry: RetryPolicy | None = None,
        hedged: bool = False,
        attempt_timeout: float | None = None,
        watcher: Watcher | None = None,
        hash_key: bytes | None = None,
    ) -> None:
        self.deadline = deadline
        self.fields = fields
        self.wait_for_ready = wait_for_ready
        self.hash_key = hash_key
        self._timers = context.timers
        self._size_setting = context.size_setting
        self._method = method
        self._retry_policy = retry
        self._watcher = watcher
        if attempt_timeout is not None:
            self._attempt_timeout = AttemptTimeout(attempt_timeout, context.timers, self.attempt_expired)
        self._retries = retries = context.retries
        self.replay = ReplayBuffer(retries.budget)
        self._source: StreamSource[Any] = context.transport
        if hedged:
            self._hedge()

    def _hedge(self) -> None:
        """Put the hedged attempts between the call and its transport. Only valid before the first attempt."""
        from orbit_net._rpc.client.retry.hedging import HedgedCall  # noqa: PLC0415 - few methods are hedged

        self._source = source = HedgedCall(self._source, self._timers, self._retries, self._method)
        self.hedging = source.stats

    @property
    def ended(self) -> bool:
        """Whether the call has failed or its status was delivered."""
        return self.state >= _FAILED

    @property
    def closed(self) -> bool:
        """Whether :meth:`close` was called."""
        return self.state is _CLOSED

    @property
    def status(self) -> Status | None:
        """The status of the call or of its current attempt; None while that is open or has a message to read."""
        if self.stream is not None and self.stream.inbox:
            return None
        return final_status(self.stream, self.failure, self.attempt_deadline)

    # --- before the first attempt ----------------------------------------------------------------

    def set_fields(self, fields: Sequence[Field]) -> None:
        """Replace the request metadata."""
        self.fields = fields

    def set_deadline(self, deadline: float) -> None:
        """Replace the deadline, in event loop time. Only valid before :meth:`start`."""
        self.deadline = deadline

    def observe(self, audience: Sequence[CallAudience], context: CallContext, request_type: type) -> None:
        """Report the start of the call to observers, once, and record the rest for them."""
        # Internal calls, such as health checks, have no target and are not observed.
        if self.recorder is None and self.failure is None and context.target is not None:
            intercepted = context.chain is not None
            self.recorder = _recorder_class()(
                audience, self._method.path, context.target, request_type, intercepted=intercepted
            )

    def cork(self) -> None:
        """Hold the headers back until :meth:`uncork`, so that the first message can share their write."""
        self._corked = True

    def uncork(self) -> None:
        """Flush what :meth:`cork` held back."""
        self._corked = self._more = False
        if self._unflushed is not None:
            connection, self._unflushed = self._unflushed, None
            connection.wake_writer()

    # --- getting a stream ------------------------------------------------------------------------

    def start(self, *, more: bool = False) -> None:
        """Start the first attempt. If no stream is free, :meth:`connected` waits for one.

        With ``more``, the headers are written together with the message that follows. Raises the call's error if it
        has already failed, its deadline has passed, or its watcher rejects it.
        """
        if self.failure is not None:
            raise self.error()
        self._timers.check_home("a channel")
        if self.deadline is not None and self.deadline <= self._timers.now():
            self._watcher = None  # expired before it was sent: do not count it against the endpoint
            raise self.error(self.deadline_exceeded())
        if self._watcher is not None:
            self._admit(self._watcher)
        if self.deadline is not None:
            self._timer = self._timers.add(self.deadline, self)
        self._more = more
        try:
            self._submit()
        finally:
            self._more = False
        if self.stream is None and self.recorder is not None:
            self.recorder.emit_delay()

    def _admit(self, watcher: Watcher) -> None:
        """Report the start to ``watcher``, and raise if it rejects the call. Switch a pooled call to its pool."""
        if self._admitted:
            return
        if (rejection := watcher.begun()) is not None:
            self._watcher = None
            raise self.error(replace(rejection, urgent=True))  # final: see restart()
        self._admitted = True
        if (pooled := self.pooled) is not None:
            self._source = pooled
            if (retries := pooled.retries) is not self._retries:
                self._retries, self.replay = retries, ReplayBuffer(retries.budget)
            if self.hedging is not None:
                self._hedge()

    async def connected(self) -> AttemptStream:
        """Wait for a stream, starting an attempt if none is in progress. Several tasks may wait.

        Cancelling the last waiter takes the call out of the transport's queue; the next operation submits it again.
        Raises the call's error if it fails.
        """
        while self.stream is None and self.failure is None:
            if self.state is _IDLE:
                self._submit()
            else:
                await self._wait()
        if self.failure is not None or self.stream is None:
            raise self.error()
        return self.stream

    def _submit(self) -> None:
        self.state = _PICKING
        if self._attempt_timeout is not None:
            self._attempt_timeout.start(self.deadline)
        try:
            self._source.submit(self)
        except ConfigurationError:  # the channel is not open: the next operation must raise this too
            self._stop_picking()
            raise

    def _stop_picking(self) -> None:
        if self.state is _PICKING:
            self.state = _IDLE

    async def _wait(self) -> None:
        if self._changed is None:
            self._changed = anyio.Event()
        self._waiters += 1
        try:
            await self._changed.wait()
        finally:
            self._waiters -= 1
            if not self._waiters:
                self._changed = None
                if self.stream is None:
                    self._source.withdraw(self)
                    self._stop_picking()

    def _wake(self) -> None:
        event = self._changed
        if event is not None:
            self._changed = None
            event.set()

    # --- called by the transport, the hedged attempts and the timers -----------------------------

    def begin(self, connection: ClientConnection) -> TransportStream | None:
        """Open the attempt's stream on ``connection``. Return None if the headers cannot be sent."""
        retry_state = self._retry_state
        if self._corked:
            self._unflushed, self._more = connection, True
        try:
            stream = self.open_stream(connection, 0 if retry_state is None else retry_state.previous)
        except LocalProtocolError as error:
            self._stop_picking()
            self.finish(Failure(Status.RESOURCE_EXHAUSTED, str(error)))
            return None
        # Replay here, not in the waiting task: that may be cancelled, and another task may send before it wakes up.
        if retry_state is not None:
            self.replay.send_again(stream)
        self.attach(stream, connection.peer)
        return stream

    def open_stream(self, connection: ClientConnection, previous: int) -> TransportStream:
        """Send the headers of an attempt that follows ``previous`` others."""
        method, deadline = self._method, self.attempt_deadline
        headers = method.template, self.fields, attempt_headers(self._timers, deadline, previous), method.max_receive
        if self.recorder is None:
            stream = connection.open_stream(*headers, more=self._more)
        else:
            stream = self.recorder.open_stream(connection, previous, deadline, *headers, more=self._more)
        if self._watcher is not None and stream.meter is None:
            stream.meter = getattr(self._watcher, "meter", None)
        return stream

    def attach(self, stream: AttemptStream, peer: Peer) -> None:
        """Continue on ``stream``, on which all messages so far have been queued."""
        self.stream = stream
        self.peer = peer
        if self.state < _FAILED:
            self.state = _ACTIVE
        self._wake()

    def detach(self) -> None:
        """Continue without a stream."""
        self.stream = None
        if self.state is _ACTIVE:
            self.state = _IDLE

    def resubmit(self) -> bool:
        """Make the tasks that wait for a stream submit the call again. Return False if there are none."""
        if self._changed is None:
            return False
        self._stop_picking()
        self._wake()
        return True

    def refuse(self, error: OrbitError) -> None:
        """Handle an attempt that got no connection: back off if the policy allows a retry, else fail."""
        self._stop_picking()
        self._stream_shortage = None
        failure = refusal_of(error)
        if not self._back_off(failure.status, None):
            self.finish(failure, error)

    def resume(self) -> None:
        """End the backoff. The next attempt starts now if a task is waiting, else with the next operation."""
        self.state = _IDLE
        if self._waiters:
            self._submit()

    @contextmanager
    def decoding(self) -> Iterator[None]:
        """Keep the deadline from expiring while a message that has arrived in time is decoded."""
        timer = self._timer
        if timer is not None:
            self._timers.cancel(timer)
        try:
            yield
        finally:
            if timer is not None and timer is self._timer and not self.ended:
                self._timer = self._timers.add(timer[0], self)

    def expire(self) -> None:
        """Fail the call because its deadline has passed."""
        if self.state < _FAILED:
            self.finish(self.deadline_exceeded())

    def attempt_expired(self, seconds: float) -> None:
        """Abort the current attempt, which timed out after ``seconds``. It is retried like any other failure."""
        if self.ended or self.state is _BACKOFF:
            return
        stream, failure = self.stream, self.deadline_exceeded(f"there was no answer within {seconds:g} s")
        if stream is None:
            self._source.withdraw(self)
            self._stop_picking()
            if not self._back_off(failure.status, None):
                self.finish(failure)
            return
        if hasattr(stream, "end_if_decided"):  # a web response has its status before its body ends
            stream.end_if_decided()
        if not stream.ended and stream.failure is None:
            stream.reset(ErrorCodes.CANCEL)
            stream.fail(failure)

    def deadline_exceeded(self, message: str = DEADLINE_MESSAGE) -> Failure:
        """Return a DEADLINE_EXCEEDED failure. If the call has no stream, the message gives the reason."""
        if self.stream is None:
            if self.state is not _BACKOFF:
                self._stream_shortage = self._source._report_timeout(self)  # noqa: SLF001
            if self._stream_shortage is not None:
                message = f"{message}; {self._stream_shortage}"
            elif (error := self._source.last_error) is not None:
                message = f"{message}; there was no connection: {error}"
        return Failure(Status.DEADLINE_EXCEEDED, message, urgent=True)

    @property
    def attempt_deadline(self) -> float | None:
        """The deadline of the current attempt, which ``grpc-timeout`` carries."""
        timeout = self._attempt_timeout
        return self.deadline if timeout is None or timeout.deadline is None else timeout.deadline

    # --- retries ---------------------------------------------------------------------------------

    async def retry(self, stream: AttemptStream) -> bool:
        """Replace ``stream``, which has failed or ended, with that of a new attempt. Return False if there is none.

        Waits for the backoff and for a connection. The sending and the receiving task may both call this for the same
        ``stream``; they then wait for the same attempt.
        """
        if stream is self.stream and not self._abandon(stream):
            return False
        await self.connected()
        return True

    def restart(self) -> None:
        """Return to IDLE after the last attempt has failed, so that an interceptor can :meth:`start` the call again.

        Raises the call's error if it has expired, or was cancelled or rejected locally.
        """
        if self.failure is not None and (self.failure.urgent or self.closed):
            raise self.error()
        if self.stream is not None:
            self.stream.release()
        self.state, self.stream, self.failure, self._cause = _IDLE, None, None, None
        self.replay.commit()
        self.replay = ReplayBuffer(self._retries.budget)
        self._retries_used().previous += 1
        if self._timer is not None:
            self._timers.cancel(self._timer)
        if self._attempt_timeout is not None:
            self._attempt_timeout.stop()
        if self.hedging is not None:
            self._source = self._source.transport  # type: ignore[attr-defined]
            self._hedge()

    def may_retry(self, stream: AttemptStream) -> bool:
        """Return whether the status with which ``stream`` ended allows another attempt."""
        if not self._unanswered(stream) or self.replay.committed or not self._may_repeat(stream):
            return False
        return self._retries_used().eligible(outcome_by(stream, self.attempt_deadline).status)

    def _may_repeat(self, stream: AttemptStream) -> bool:
        """Return whether another attempt does no harm. A channel retries only by a policy that the program has set."""
        if self.pooled is None:
            return True
        has_not_run = was_refused(stream.trailers) if stream.failure is None else stream.failure.unprocessed
        return has_not_run or self.pooled.may_repeat(self._method.path)

    def _unanswered(self, stream: AttemptStream) -> bool:
        return stream.headers is None and self.state < _FAILED

    def _retries_used(self) -> RetryState:
        if self._retry_state is None:
            self._retry_state = RetryState(self._retry_policy, self._retries.throttle, self._retries.max_attempts)
        return self._retry_state

    def _abandon(self, stream: AttemptStream) -> bool:
        """Release ``stream`` if another attempt follows it, and return whether one does."""
        if not self._unanswered(stream) or (self.replay.committed and not self.replay.messages):
            return False
        if not self._may_repeat(stream):
            return False
        failure = stream.failure
        if failure is not None:
            status, pushback = status_by(failure, self.attempt_deadline), None
            transparent = self._retry_transparently(failure)
        else:
            outcome = outcome_by(stream, self.attempt_deadline)
            status, pushback, transparent = outcome.status, read_pushback(stream.trailers), False
            # A pool retries by default, and on the same server.
            was_shed = self.pooled is not None and reports_overload(stream.trailers)
            if was_shed and not self._retries.after_shedding.take(self._timers.now()):
                return False
        if status is Status.OK or not (transparent or self._back_off(status, pushback)):
            return False
        self._stream_shortage = None
        stream.release()
        self.detach()
        return True

    def _retry_transparently(self, failure: Failure) -> bool:
        """Return whether an attempt is repeated because no server processed it, and schedule that if it must wait."""
        retries = self._retries
        delay = self._retries_used().transparent_delay(failure, self._timers.now(), self.deadline, retries.random)
        if delay and not retries.closed:
            self.state = _BACKOFF
            retries.add(self, delay)
        return delay is not None

    def _back_off(self, status: Status, pushback: float | None) -> bool:
        """Schedule the next attempt if the policy allows one, and return whether it does."""
        retries = self._retries
        if self.replay.committed or retries.closed or self.ended:
            return False
        delay = self._retries_used().delay(status, pushback, retries.random)
        if delay is None:
            return False
        self.state = _BACKOFF
        if self._attempt_timeout is not None:
            self._attempt_timeout.stop()
        retries.retry(self, delay, self._method.path, status)
        if self.recorder is not None:
            self.recorder.emit_retry(delay, status)
        return True

    # --- leaving before the status ---------------------------------------------------------------

    def note_request_end(self) -> None:
        """Record the end of a streaming request. An application that reads nothing more wants only the status."""
        self._bidi_rule, self._reader_rule = _WAIT, _AFTER_RECEIVE

    def note_iteration(self) -> None:
        """Record that the application iterates over the replies, so that an exit in the middle is a ``break``."""
        self._reader_rule = _AFTER_BREAK

    def note_read(self) -> None:
        """Record that the application has read a reply."""
        self._bidi_rule = self._reader_rule

    def exit_rule(self, client_streaming: bool, server_streaming: bool, *, is_blind: bool = False) -> ExitRule | None:
        """Return how to wait for the status if the application leaves now, or None to cancel the call.

        ``is_blind``: it has sent requests by hand and never tried to receive, so unread replies hide no error from it.
        """
        if self.replay.ended:
            if not server_streaming:
                return _WAIT
            if self.like_grpclib:
                return _WAIT if client_streaming else _WAIT_BOUNDED
            if client_streaming:
                return self._bidi_rule
        stream = self.stream
        if stream is None or (stream.inbox and not is_blind):
            return None
        return _WAIT if stream.ended or stream.failure is not None else None

    async def leave(
        self,
        rule: ExitRule,
        read_status: Callable[[ExitTimeout | None], Awaitable[None]],
        *,
        unread: bool,
        dropped: bool,
        is_unconfirmed: Callable[[], bool],
    ) -> None:
        """Wait for the status as long as ``rule`` allows. Warn once if that holds the application up for long.

        Args:
            rule: The result of :meth:`exit_rule`.
            read_status: Reads to the end, and reports the replies to its argument.
            unread: Whether a reply has been taken from the stream, but not by the application.
            dropped: Whether the application has dropped the call, and so is not held up by further replies.
            is_unconfirmed: Returns whether it has read fewer replies than it has sent requests by hand.

        Raises:
            RpcError: The status is not OK, or has not arrived in time for an upload that is unconfirmed.
        """
        if rule is _WAIT and not dropped:
            with _SlowExit(self, self._timers, self._method.path):
                await read_status(None)
            return
        timeout = ExitTimeout(rule, self._timers.now, has_deadline=self.deadline is not None)
        scope = timeout.scope
        warning = nullcontext() if dropped else _SlowExit(self, self._timers, self._method.path, scope)
        with scope, warning:
            if unread:
                timeout.on_unread()
            await read_status(timeout)
        seconds = timeout.seconds
        if scope.cancelled_caught and rule is _AFTER_RECEIVE and is_unconfirmed():
            text = (
                f"{self._method.path} was cancelled, and its requests may be lost: its status did not arrive within "
                f"{seconds:g} s of leaving the call; await recv_trailing_metadata() to wait for it, or aclose()"
            )
            raise self.error(Failure(Status.CANCELLED, text, urgent=True))
        was_silent = seconds == rule.timeout  # no reply has shortened the wait
        if scope.cancelled_caught and (was_silent or (rule.warns and seconds)):
            _log.log(
                logging.WARNING if was_silent else _exit_log.level(monotonic()),
                "cancelling %s: its status did not arrive within %g s of leaving the call; "
                "await recv_trailing_metadata() to wait for it, or aclose() to cancel it",
                self._method.path,
                seconds,
            )

    # --- the end ---------------------------------------------------------------------------------

    def finish(self, failure: Failure, cause: BaseException | None = None) -> None:
        """Fail the call in any state: stop its attempts and wake its tasks. Only the first failure counts."""
        state = self.state
        if self.failure is not None or state is _CLOSED:
            return
        self.failure, self._cause = failure, cause
        self.state = max(state, _FAILED)
        if state is _BACKOFF:
            self._retries.remove(self)
        elif state is _PICKING or self.hedging is not None:
            self._source.withdraw(self)
        stream = self.stream
        if stream is not None and failure is not stream.failure:
            if failure is not CLOSED:  # close() releases the stream, which resets it if it is still open
                stream.reset(ErrorCodes.CANCEL)
            stream.fail(failure if failure.urgent else Failure(failure.status, failure.message, urgent=True))
        self._wake()

    def abort(self, error: BaseException) -> bool:
        """Fail the call with an exception from user code. Return False, with no effect, if it has already ended."""
        if self.ended:
            return False
        self.finish(_ABORTED, error)
        return True

    def error(self, failure: Failure | None = None, cause: BaseException | None = None) -> BaseException:
        """Return the exception to raise to the application, after failing the call with ``failure`` if given."""
        if failure is not None:
            self.finish(failure, cause)
        self.deliver()
        failure = self.failure or failure  # a call that was closed after its normal end stores none
        assert failure is not None
        if failure is _ABORTED and self._cause is not None:
            return self._cause
        if self._size_setting is not None and failure.status is Status.RESOURCE_EXHAUSTED:
            failure = replace(failure, message=_SIZE_SETTINGS.sub(self._size_setting, failure.message))
        return with_http_head(self.explained(error_by(failure, self._cause, self.attempt_deadline)), self.stream)

    def explained(self, error: RpcError) -> RpcError:
        """Return ``error``. If the inherited deadline has caused it, its text says so."""
        deadline = self.inherited_deadline
        if deadline is None or deadline != self.deadline or error.status is not Status.DEADLINE_EXCEEDED:
            return error
        if is_reached(deadline):
            note_inherited(error)
        return error

    def deliver(self, outcome: Outcome | None = None) -> None:
        """Record that the application has seen the call's end: the server's ``outcome``, or else ``failure``."""
        if self.state >= DELIVERED:
            return
        self.state = DELIVERED
        if outcome is not None:
            if self.recorder is not None:
                self.recorder.note_end(outcome)
            throttle = self._retries.throttle
            if throttle is not None and outcome.status is Status.OK:
                throttle.succeeded()  # once per call (gRFC A6, "Throttling")

    @property
    def _was_ended_by_server(self) -> bool:
        """Whether the status of this call, which has ended, came in trailers or from RST_STREAM."""
        failure = self.failure or (None if self.stream is None else self.stream.failure)
        return failure is None or failure.error_code is not None

    def close(self) -> None:
        """Release the stream, the timers and the replay buffer. Idempotent.

        Pending and later operations raise the call's failure, or CANCELLED. A call whose status was delivered, with no
        message left unread, keeps returning that status.
        """
        stream = self.stream
        if self._watcher is not None:
            watcher, self._watcher = self._watcher, None
            if self.recorder is not None:
                self.recorder.add_bytes(getattr(watcher, "meter", None))
            status = final_status(stream, self.failure, self.attempt_deadline)
            if self.pooled is not None:
                self.pooled.check_response(stream)  # the application may never have read it
                if status is not _OK:
                    self.pooled.note_error(self._method.path, final_message(stream, self.failure))
                    if status is _CANCELLED and self._was_ended_by_server:
                        status = Status.UNKNOWN  # an error: to a pool, CANCELLED means that the caller has left
            watcher.ended(status)
        delivered = self.state >= DELIVERED
        if not (delivered and stream is not None and stream.ended and not stream.inbox):
            self.finish(CLOSED if stream is None or stream.failure is None else stream.failure)
        if delivered:
            self._cause = None  # its traceback refers to this call: avoid a reference cycle
        self.state = _CLOSED
        if self._timer is not None:
            self._timers.cancel(self._timer)
        if self._attempt_timeout is not None:
            self._attempt_timeout.close()
        if self.replay.messages or not self.replay.committed:
            self.replay.commit()
        if self.stream is not None:
            self.stream.release()
        else:
            self._source.withdraw(self)
        self._source, self.recorder = NO_SOURCE, None


class ExitTimeout:
    """The time limit of one wait for a status under an :class:`ExitRule`.

    Attributes:
        scope: Is cancelled when the time is over.
        seconds: The timeout that currently applies; 0 once a dropped call has exceeded its limit.
    """

    __slots__ = ("_deadline", "_limit", "_now", "_rule", "scope", "seconds")

    def __init__(self, rule: ExitRule, now: Callable[[], float], *, has_deadline: bool) -> None:
        self._rule = rule
        self._now = now
        self._limit = DiscardLimit(now())
        self._deadline = inf if has_deadline else now() + rule.timeout  # the call's own deadline ends the wait
        self.scope = anyio.CancelScope(deadline=self._deadline)
        self.seconds = rule.timeout

    def on_unread(self) -> None:
        """Shorten the wait, because the application has left a reply unread."""
        if self._rule.after_reply < self.seconds:
            self.seconds = self._rule.after_reply
            self.scope.deadline = self._now() + self.seconds

    def on_reader(self) -> None:
        """Undo :meth:`on_unread`, because another task reads the replies."""
        if self.seconds != self._rule.timeout and not self.scope.cancel_called:
            self.seconds = self._rule.timeout
            self.scope.deadline = self._deadline

    async def on_discarded(self, reply: bytes) -> None:
        """Count a reply of a dropped call, and end the wait if its response seems endless."""
        if self._limit.is_exceeded_by(reply, self._now()):
            self.seconds = 0
            self.scope.cancel()


class _SlowExit:
    """Logs a warning if its block, the exit of a call, is still waiting after ``_SLOW_EXIT`` seconds.

    It uses the channel's timers, so the exit gains no task, cancel scope or checkpoint. ``scope`` bounds the exit.
    """

    __slots__ = ("_call", "_due", "_path", "_scope", "_timer", "_timers")

    def __init__(self, call: Call, timers: Timers, path: str, scope: anyio.CancelScope | None = None) -> None:
        self._call = call
        self._timers = timers
        self._path = path
        self._scope = scope
        self._timer: Timer | None = None

    def __enter__(self) -> None:
        if self._timers.is_home():  # the timers are not thread-safe
            self._due = self._timers.now() + _SLOW_EXIT
            self._timer = self._timers.add(self._due, self)

    def __exit__(self, *_: object) -> None:
        if self._timer is not None:
            self._timers.cancel(self._timer)

    def expire(self) -> None:
        """Log the warning, unless the exit is about to end: it then raises an error, or logs the cancellation."""
        is_cancelled = self._scope is not None and self._scope.deadline <= self._due
        if not is_cancelled and not self._call.ended:
            _log.warning(
                "still waiting for %s: its status did not arrive within %g s of leaving the call; "
                "if the status is not needed, await aclose() before leaving",
                self._path,
                _SLOW_EXIT,
            )


class DiscardLimit:
    """Recognizes the endless response of a dropped call, whose request was complete at the time ``now``.

    Time alone would also stop a server that works slowly, and size alone one that has a backlog of replies.
    """

    __slots__ = ("_left", "_start")

    def __init__(self, now: float) -> None:
        self._start = now + _DISCARDING_TIME
        self._left = _DISCARDED_BYTES

    def is_exceeded_by(self, reply: bytes, now: float) -> bool:
        """Count a discarded reply."""
        self._left -= len(reply) + PREFIX_SIZE
        return self._left < 0 and now > self._start


class Finalizer:
    """Hands the end of a dropped call to its event loop, since the collector may interrupt any code in any thread."""

    __slots__ = ("_context", "_loop", "_spawn")

    def __init__(self, context: CallContext) -> None:
        self._loop, self._context, self._spawn = current_backend(), copy_context(), context.spawn

    def hand_over(self, end: Callable[[], Coroutine[Any, Any, None]], close: Callable[[], None]) -> None:
        """Run ``end()`` in a task of the channel, or ``close()`` if the channel has closed."""
        with suppress(RuntimeError):  # the loop has closed, and the connection with it
            self._loop.call_soon(self._context.copy().run, self._start, end, close)

    def _start(self, end: Callable[[], Coroutine[Any, Any, None]], close: Callable[[], None]) -> None:
        try:
            self._spawn(end)
        except (RuntimeError, ConfigurationError):  # the channel is closed, or was never opened
            with suppress(RuntimeError):  # on asyncio, anyio has no clock outside a task
                close()


@cache
def _recorder_class() -> type[CallRecorder]:
    from orbit_net._rpc.client.call_stats import CallRecorder  # noqa: PLC0415 - most programs have no observers

    return CallRecorder
