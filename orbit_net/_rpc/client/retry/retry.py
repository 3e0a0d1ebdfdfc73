"""A call's way to a stream: connecting, the deadline, failing, and beginning again."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

import anyio
from h2.errors import ErrorCodes

from orbit_net._rpc.client.response import CLOSED, outcome_of, refusal_of
from orbit_net._rpc.client.retry.attempt_timeout import TOO_LATE, AttemptTimeout, error_by, final_status, status_by
from orbit_net._rpc.client.retry.budget import ReplayBuffer
from orbit_net._rpc.client.settings import MAX_ATTEMPTS
from orbit_net._rpc.http2.grpc_timeout import encode_timeout
from orbit_net._rpc.transport.stream import Failure
from orbit_net.errors import ConfigurationError, LocalProtocolError, OrbitError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Sequence
    from random import Random

    from orbit_net._rpc.client.call_counters import Watcher
    from orbit_net._rpc.client.call_stats import CallReport
    from orbit_net._rpc.client.config.method_table import Method
    from orbit_net._rpc.client.config.retry_policy import RetryPolicy
    from orbit_net._rpc.client.retry.budget import ChannelRetries, HedgeTally, Throttle
    from orbit_net._rpc.client.retry.call_stream import CallStream
    from orbit_net._rpc.http2 import HeaderBlock
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.connection import Connection
    from orbit_net._rpc.transport.socket import Peer
    from orbit_net._rpc.transport.stream import Stream
    from orbit_net._rpc.transport.timers import Timer, Timers

Asking = TypeVar("Asking", contravariant=True)


def attempt_headers(timers: Timers, until: float | None, previous: int) -> Sequence[Field]:
    """Return the fields of an attempt that has to be over at ``until`` and that ``previous`` ones came before."""
    before = ((b"grpc-previous-rpc-attempts", b"%d" % previous),) if previous else ()
    if until is None:
        return before
    # One whose time has just passed is sent all the same: its timer ends it.
    return (b"grpc-timeout", encode_timeout(max(until - timers.now(), 1e-9))), *before


# Whether and when a failed call is tried again: pure policy, with chance as an argument.
#
# Source: gRFC A6. What is never sent twice is in :mod:`orbit_net._rpc.client.retry.budget`.

_JITTER: Final = 0.2
_NEVER: Final = -1.0


def backoff(policy: RetryPolicy, retry: int, random: Random) -> float:
    """Return the seconds to wait before the ``retry``-th retry (>= 1): ± 20 % around the policy's value."""
    delay, longest = policy.backoffs
    for _ in range(retry - 1):
        delay *= policy.backoff_multiplier  # not a power, which overflows
    return min(delay, longest) * random.uniform(1 - _JITTER, 1 + _JITTER)


def read_pushback(trailers: HeaderBlock | None) -> float | None:
    """Return the seconds that ``grpc-retry-pushback-ms`` asks for, below 0 for "do not retry", None without it.

    What is no number means "do not retry" too.
    """
    value = None if trailers is None else trailers.get(b"grpc-retry-pushback-ms")
    if value is None:
        return None
    digits = value.strip()
    # gRFC A6: a negative number, or none at all, is "do not retry". Twelve digits are 30 years; more is no delay that
    # anybody means, and int() of a very long text is slow.
    return int(digits) / 1_000 if digits.isdigit() and len(digits) <= 12 else _NEVER


class RetryState:
    """What the attempts of one call have used up.

    ``previous`` attempts are those that counted, which transparent ones do not. ``most`` attempts are all that the
    channel allows, whatever the policy says.
    """

    __slots__ = ("_attempts", "_policy", "_since_pushback", "_throttle", "previous", "transparent")

    def __init__(self, policy: RetryPolicy | None, throttle: Throttle | None, most: int = MAX_ATTEMPTS) -> None:
        self._attempts = 1 if policy is None else min(policy.max_attempts, most)
        self.previous = 0
        self.transparent = False
        self._policy = policy
        self._throttle = throttle
        self._since_pushback = 0

    def take_transparent(self, *, unsent: bool) -> bool:
        """Whether a call that the server's application never saw is tried again at once.

        Always if it never left the client, and once if it reached the server's transport.
        """
        if unsent:
            return True
        used, self.transparent = self.transparent, True
        return not used

    def eligible(self, status: Status) -> bool:
        """Whether the policy would try again after ``status``, tokens and pushback aside."""
        policy = self._policy
        return policy is not None and status in policy.retryable_status_codes and self.previous + 1 < self._attempts

    def delay(self, status: Status, pushback: float | None, random: Random) -> float | None:
        """Count a failure, and return the seconds until the next attempt, or None when there is none."""
        policy, throttle = self._policy, self._throttle
        refused = pushback is not None and pushback < 0
        retryable = policy is not None and status in policy.retryable_status_codes
        if throttle is not None and (retryable or refused):
            # Counted whether or not there is another attempt (gRFC A6): a failure that used up the
            # last one says as much of the server. Before it is asked whether it is open, so the
            # failure that halves the tokens is not tried again.
            throttle.failed()
        if refused or policy is None or not self.eligible(status) or (throttle is not None and not throttle.open):
            return None
        self.previous += 1
        if pushback is not None:
            # gRFC A6: a server that says when takes over, and the backoff begins anew behind it.
            #
            #     UNAVAILABLE                   retry after about initial_backoff
            #     UNAVAILABLE                   … times the multiplier
            #     UNAVAILABLE, pushback 2000    after 2 s, exactly
            #     UNAVAILABLE                   after about initial_backoff again
            self._since_pushback = 0
            return pushback
        self._since_pushback += 1
        return backoff(policy, self._since_pushback, random)


class StreamSource(Protocol[Asking]):
    """What is asked for a stream: the transport of the channel, or what sends several attempts on it for one call.

    Nothing here waits: whoever asks is told, by a method of its own, when there is a stream, or why there is none.
    """

    @property
    def last_error(self) -> OrbitError | None:
        """Why there is no connection; None while there is one, or the reason is not known."""

    def submit(self, call: Asking) -> None:
        """Give ``call`` a stream now, or as soon as there is one, or refuse it.

        Raises :class:`~orbit_net.errors.ConfigurationError` when the channel is not open.
        """

    def withdraw(self, call: Asking) -> None:
        """Take notice that ``call`` does not wait any more; no effect when it did not."""


class _Nowhere:
    """The source of calls that are over: a call and what sent its attempts would hold each other after their end."""

    __slots__ = ()

    last_error: Final = None

    def submit(self, call: Any) -> None:
        """Give nothing: a call that is over asks for no stream."""

    def withdraw(self, call: Any) -> None:
        """Nobody waits here."""


NOWHERE: Final[StreamSource[Any]] = _Nowhere()


class RetriableCall:
    """What one call knows of the network: the attempt under way, and whether another one follows it.

    ``source`` gives it a stream for each attempt: the transport of its channel, where attempts follow one another, or
    a :class:`HedgedCall`, where several are under way at once and only the one that
    is the answer comes to an end here; ``tally`` counts what those did, and is None for a call that is not hedged.

    It is a :class:`~orbit_net._rpc.client.transport.PendingCall` while it waits for a stream, a
    :class:`~orbit_net._rpc.client.retry.budget.Delayed` while it waits to begin again, and its deadline, which
    holds over all attempts, is a timer of the channel: ``begin``, ``refuse``, ``go_on`` and ``expire`` are called by
    other tasks and never block. ``failure`` is set once, by whatever ends the call from our side; a failure of the
    stream stays with the stream, because it may be retried. ``over`` tells that the user has been told how the call
    ended, ``peer`` is that of the last attempt.
    """

    tried: Sequence[Connection] = ()
    """Where attempts that are under way were sent: none, when it asks for another one."""
    # What most calls never change is the class's: to set it for each of them took longer than to ask for a stream.
    hash_key: bytes | None = None
    stream: CallStream | None = None
    peer: Peer | None = None
    failure: Failure | None = None
    tally: HedgeTally | None = None
    opener: CallReport | None = None
    """What opens its streams, where an observer may have header fields for them."""
    report: CallReport | None = None
    raised: BaseException | None = None  # by the user's own request iterator
    over = closed = delayed = False
    _limit: AttemptTimeout | None = None
    _retry_state: RetryState | None = None
    _timer: Timer | None = None
    _cause: BaseException | None = None
    _connected: anyio.Event | None = None
    _waiting = 0
    _submitted = _more = False
    gathering = False
    """Whether headers that could leave now wait for :meth:`let_go`, since more may be queued in this very step."""
    _held: Connection | None = None

    def __init__(
        self,
        source: StreamSource[RetriableCall],
        timers: Timers,
        retries: ChannelRetries,
        method: Method,
        *,
        deadline: float | None,
        fields: Sequence[Field],
        wait_for_ready: bool,
        retry: RetryPolicy | None,
        attempt_timeout: float | None = None,
        watcher: Watcher | None = None,
    ) -> None:
        self.deadline = deadline
        self.fields = fields
        self.wait_for_ready = wait_for_ready
        self.replay = ReplayBuffer(retries.budget)
        self._source = source
        self._timers = timers
        self._retries = retries
        self._method = method
        self._retry_policy = retry
        self._watcher = watcher
        if attempt_timeout is not None:
            self._limit = AttemptTimeout(attempt_timeout, timers, self)

    def start(self, *, more: bool = False) -> None:
        """Ask for a stream; it is there at once if a connection has room, and else :meth:`connected` waits for it.

        With ``more``, headers that could leave now wait for the message that follows. Raises the call's error where it
        must not begin.
        """
        if self.failure is not None:
            raise self.error()
        self._timers.check_home("a channel")
        if self.deadline is not None and self.deadline <= self._timers.now():
            self._watcher = None  # nobody was asked, so it says nothing about anybody
            raise self.fail(self.too_late())
        if self._watcher is not None and (refusal := self._watcher.begun()) is not None:
            self._watcher = None
            raise self.fail(refusal)
        if self.deadline is not None:
            self._timer = self._timers.add(self.deadline, self)
        self._more = more
        try:
            self._submit()
        finally:
            self._more = False

    async def connected(self) -> CallStream:
        """Wait for the stream, asking for one if that was not done; several tasks may wait.

        Cancellation takes the call out of its queue; the next operation asks again. Raises the call's error when there
        is no stream.
        """
        while self.stream is None and self.failure is None:
            if not self._submitted and not self.delayed:
                self._submit()
            else:
                await self._wait()
        if self.failure is not None or self.stream is None:
            raise self.error()
        return self.stream

    def _submit(self) -> None:
        self._submitted = True
        if self._limit is not None:
            self._limit.begin()
        try:
            self._source.submit(self)
        except ConfigurationError:  # the channel is not open: the next operation must be told so too
            self._submitted = False
            raise

    async def _wait(self) -> None:
        if self._connected is None:
            self._connected = anyio.Event()
        self._waiting += 1
        try:
            await self._connected.wait()
        finally:
            self._waiting -= 1
            if not self._waiting:
                self._connected = None
                if self.stream is None:
                    self._source.withdraw(self)
                    self._submitted = False

    # --- called by the source of streams and the timers ------------------------------------------

    def begin(self, connection: Connection) -> Stream | None:
        """Take a stream of ``connection``, send the headers, and return it; None where they cannot be sent."""
        state = self._retry_state
        if self.gathering:
            self._held, self._more = connection, True
        try:
            stream = self.open_stream(connection, 0 if state is None else state.previous)
        except LocalProtocolError as error:
            self.refuse_by(Failure(Status.RESOURCE_EXHAUSTED, str(error)), None)
            return None
        # Here, and not by the task that waits: it may be cancelled, and another one may send before it wakes up.
        if state is not None:
            self.replay.send_again(stream)
        self.take(stream, connection.peer)
        return stream

    def take(self, stream: CallStream, peer: Peer) -> None:
        """Go on with ``stream``, which was opened for this call and has been sent what the call has sent."""
        self.stream = stream
        self.peer = peer
        self._wake()

    def let_go(self) -> None:
        """End the gathering: have written what was held back."""
        self.gathering = self._more = False
        if self._held is not None:
            held, self._held = self._held, None
            held.wake_writer()

    def ask_again(self) -> bool:
        """Have a task that waits for a stream ask the source once more; False when none does."""
        if self._connected is None:
            return False
        self._submitted = False
        self._wake()
        return True

    def open_stream(self, connection: Connection, previous: int) -> Stream:
        """Send the headers of an attempt that ``previous`` ones came before."""
        method, early = self._method, attempt_headers(self._timers, self._until, previous)
        headers = method.template, self.fields, early, method.max_receive
        if self.opener is None:
            stream = connection.open_stream(*headers, more=self._more)
        else:
            stream = self.opener.open_stream(connection, previous, self._until, *headers, more=self._more)
        if self._watcher is not None and stream.meter is None:
            stream.meter = getattr(self._watcher, "meter", None)
        return stream

    def refuse(self, error: OrbitError) -> None:
        """Fail because there is no connection, or wait for another attempt if the policy gives one."""
        self._submitted = False
        failure = refusal_of(error)
        if self.replay.committed or not self._delay(failure.status, None):
            self.refuse_by(failure, error)

    def refuse_by(self, failure: Failure, cause: BaseException | None) -> None:
        """Fail, without a stream."""
        self.stream = None
        self.failure = failure
        self._cause = cause
        self._wake()

    def go_on(self) -> None:
        """Begin the next attempt, if a task is waiting for it; else the next operation does."""
        self.delayed = False
        if self._waiting and self.failure is None:
            self._submit()

    def expire(self) -> None:
        """Fail because the time is up."""
        if not self.over:
            self.end_by(self.too_late())

    def attempt_expired(self, seconds: float) -> None:
        """Give up the attempt; whoever waits for its stream decides on another one, as after any failure."""
        if self.closed or self.failure is not None or self.delayed:
            return
        stream, failure = self.stream, self.too_late(f"there was no answer within {seconds:g} s")
        if stream is None:
            self._source.withdraw(self)
            self._submitted = False
            if self.replay.committed or not self._delay(failure.status, None):
                self.end_by(failure)
        elif not stream.ended and stream.failure is None:
            stream.reset(ErrorCodes.CANCEL)
            stream.fail(failure)

    def too_late(self, message: str = TOO_LATE) -> Failure:
        """Return the end of a call whose time is up; one that had no stream tells why there was no connection."""
        error = self._source.last_error if self.stream is None else None
        if error is not None:
            message = f"{message}; there was no connection: {error}"
        return Failure(Status.DEADLINE_EXCEEDED, message, urgent=True)

    def _wake(self) -> None:
        event = self._connected
        if event is not None:
            self._connected = None
            event.set()

    # --- failing ---------------------------------------------------------------------------------

    def end_by(self, failure: Failure, cause: BaseException | None = None) -> None:
        """End the call from our side, whatever it is doing; the first reason stays."""
        if self.failure is not None or self.closed:
            return
        self.failure = failure
        self._cause = cause
        self._withdraw()
        if self.stream is not None:
            self.stream.reset(ErrorCodes.CANCEL)
            self.stream.fail(Failure(failure.status, failure.message, urgent=True))
        self._wake()

    def fail(self, failure: Failure, cause: BaseException | None = None) -> BaseException:
        """End the call from our side, and return the error to raise."""
        self.end_by(failure, cause)
        return self.error(failure)

    def error(self, late: Failure | None = None) -> BaseException:
        """Return why the call failed, or else ``late``; what the user's own iterator has raised as it is."""
        self.over = True
        if self.raised is not None:
            return self.raised
        failure = self.failure or late
        assert failure is not None
        return error_by(failure, self._cause, self._until)

    @property
    def _until(self) -> float | None:
        """When the attempt that is under way has to be over, which the server is told."""
        limit = self._limit
        return self.deadline if limit is None or limit.until is None else limit.until

    def lost(self, stream: CallStream) -> BaseException:
        """Return the error of a call whose stream has failed and that does not begin again."""
        self.failure = self.failure or stream.failure
        return self.error()

    # --- beginning again -------------------------------------------------------------------------

    async def begin_again(self, stream: CallStream) -> bool:
        """Whether the call goes on, on another stream; :attr:`stream` is the new one then.

        ``stream`` has failed or ended. Waits for the delay of the retry policy and for a connection. The sending and
        the receiving task may both come here for the same ``stream``; the second waits with the first.
        """
        if stream is self.stream and not self._give_up(stream):
            return False
        await self.connected()
        return True

    def may_begin_again(self, stream: CallStream) -> bool:
        """Whether a call whose stream has ended may have another attempt, so that its messages are still wanted."""
        return self._open(stream) and self._policy_of_call().eligible(outcome_of(stream.trailers).status)

    def _open(self, stream: CallStream) -> bool:
        """Whether the call is not committed: nothing but the end of it has arrived, and what was sent is at hand."""
        return stream.headers is None and not (self.replay.committed or self.closed or self.failure is not None)

    def _policy_of_call(self) -> RetryState:
        if self._retry_state is None:
            self._retry_state = RetryState(self._retry_policy, self._retries.throttle, self._retries.max_attempts)
        return self._retry_state

    def _give_up(self, stream: CallStream) -> bool:
        """Let go of a stream whose call begins again; False when it does not."""
        if not self._open(stream):
            return False
        failure = stream.failure
        if failure is not None:
            status, pushback = status_by(failure, self._until), None
            again = failure.unprocessed and self._policy_of_call().take_transparent(unsent=failure.unsent)
        else:
            status, again = outcome_of(stream.trailers).status, False
            pushback = read_pushback(stream.trailers)
        if status is Status.OK or not (again or self._delay(status, pushback)):
            return False
        stream.release()
        self.stream = None
        self._submitted = False
        return True

    def _delay(self, status: Status, pushback: float | None) -> bool:
        """Have the call wait for its next attempt, if the policy gives it one."""
        retries = self._retries
        if retries.closed:
            return False
        delay = self._policy_of_call().delay(status, pushback, retries.random)
        if delay is None:
            return False
        self.delayed = True
        if self._limit is not None:
            self._limit.end()
        retries.retry(self, delay, self._method.path, status)
        return True

    def _withdraw(self) -> None:
        self._source.withdraw(self)
        if self.delayed:
            self.delayed = False
            self._retries.remove(self)

    def close(self) -> None:
        """Let go of the stream, the timer, what was kept of the messages, and the place in the queue.

        Whatever waits, or is done with the call afterwards, fails with CANCELLED, or with why the call has failed. Only
        one whose end was told, with nothing left to receive, goes on telling the same.
        """
        if self._watcher is not None:
            watcher, self._watcher = self._watcher, None
            if self.opener is not None:
                self.opener.add_bytes(getattr(watcher, "meter", None))
            watcher.ended(final_status(self.stream, self.failure, self._until))
        stream = self.stream
        if self.failure is None and not (self.over and stream is not None and stream.ended and not stream.inbox):
            self.failure = CLOSED if stream is None or stream.failure is None else stream.failure
            if stream is not None:
                stream.fail(CLOSED)
            self._wake()
        if self.over:  # an exception that is kept after it was told holds, by its traceback, the call that holds it
            self.raised = self._cause = None
        self.closed = self.over = True
        if self._timer is not None:
            self._timers.cancel(self._timer)
        if self._limit is not None:
            self._limit.end()
        if not self.replay.committed:
            self.replay.commit()
        if self.stream is not None:
            self.stream.release()
        else:
            self._withdraw()
        self._source, self.opener = NOWHERE, None
