"""A call that is sent several times before it has failed (gRFC A6, "Hedging Policy").

    first attempt ──delay──▶ second ──delay──▶ third …        non-fatal failure: the next one at once
          └───────────────────┴──────────────────┴──▶ first answer, or a fatal failure: it is the call, the others end

There is no task for an attempt. The timer of the channel sends the next one; what arrives for any of them is noticed by
the connection's reader, which only wakes somebody: the task that waits in the call, or the timer's if there is none.
That one reviews all attempts and decides.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._rpc.client.response import outcome_of, refusal_of
from orbit_net._rpc.client.retry.budget import HedgingStats
from orbit_net._rpc.client.retry.retry import RetryState, read_pushback
from orbit_net._rpc.transport.stream import Failure
from orbit_net.errors import ConfigurationError, LocalProtocolError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.client.config.method_table import Method
    from orbit_net._rpc.client.config.retry_policy import HedgingPolicy
    from orbit_net._rpc.client.lifecycle import Call
    from orbit_net._rpc.client.retry.budget import ChannelRetries, Throttle
    from orbit_net._rpc.client.retry.call_stream import CallStream
    from orbit_net._rpc.client.transport import ClientTransport
    from orbit_net._rpc.http2 import HeaderBlock
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.connection import Connection
    from orbit_net._rpc.transport.stream import Stream
    from orbit_net._rpc.transport.timers import Timer, Timers
    from orbit_net.errors import OrbitError

_log = logging.getLogger("orbit_net.client")


class Attempt:
    """What one attempt knows: its place in the queue while it waits for a stream, then its stream, or why it has none.

    It is a :class:`PendingCall`, and the waiter of its stream, so ``begin``, ``refuse`` and
    ``set`` are called by other tasks and only take notice. ``number`` is how many attempts came before; ``tried`` are
    the connections that attempts of this call were sent on: a pick that can does better to avoid them.
    """

    __slots__ = (
        "_owner",
        "cause",
        "fields",
        "hash_key",
        "number",
        "refusal",
        "stream",
        "tried",
        "wait_for_ready",
        "waiting",
    )

    def __init__(
        self,
        owner: HedgedCall,
        number: int,
        *,
        fields: Sequence[Field],
        hash_key: bytes | None,
        wait_for_ready: bool,
        tried: Sequence[Connection],
    ) -> None:
        self.number = number
        self.fields = fields
        self.hash_key = hash_key
        self.wait_for_ready = wait_for_ready
        self.tried = tried
        self.stream: Stream | None = None
        self.refusal: Failure | None = None
        self.cause: BaseException | None = None
        self.waiting = False
        self._owner = owner

    # --- called by the transport and the connection ----------------------------------------------

    def begin(self, connection: Connection) -> Stream | None:
        """Send the attempt on ``connection``; return its stream, None where it has not got one."""
        self.waiting = False
        self._owner.begin_attempt(self, connection)
        return self.stream

    def refuse(self, error: OrbitError) -> None:
        """Take notice that there is no connection."""
        self.reject(refusal_of(error), error)

    def reject(self, failure: Failure, cause: BaseException) -> None:
        """Take notice of why the attempt has not begun."""
        self.waiting = False
        self.refusal = failure
        self.cause = cause
        self._owner.notice(self)

    def set(self) -> None:
        """Something arrived on the stream."""
        self._owner.notice(self)

    # --- what the stream says --------------------------------------------------------------------

    @property
    def healthy(self) -> bool:
        """Whether the stream takes messages."""
        stream = self.stream
        return stream is not None and stream.failure is None and not stream.ended

    @property
    def unsent(self) -> int:
        """How many bytes the stream has queued; 0 without one."""
        return 0 if self.stream is None else self.stream.queued_bytes

    @property
    def answered(self) -> bool:
        """Whether this is an answer: response headers, which commit a call (gRFC A6), or OK without any."""
        stream = self.stream
        return stream is not None and (stream.headers is not None or self.succeeded)

    @property
    def succeeded(self) -> bool:
        """Whether the server has answered with OK."""
        stream = self.stream
        return stream is not None and stream.ended and outcome_of(stream.trailers, stream.headers).status is Status.OK

    @property
    def failed(self) -> Status | None:
        """The status that the attempt has failed with, None while it may still succeed."""
        stream = self.stream
        # It waits for a stream, or was refused one: there was no connection, or none that takes its headers.
        if stream is None:
            return None if self.refusal is None else self.refusal.status
        if stream.failure is not None:
            return stream.failure.status
        return outcome_of(stream.trailers, stream.headers).status if stream.ended else None

    @property
    def pushback(self) -> float | None:
        """The seconds that the server asks to wait, below 0 for "do not try again"."""
        stream = self.stream
        # Only a server that has ended the call in order can ask for something; a reset has no trailers.
        return None if stream is None or stream.failure is not None else read_pushback(stream.trailers)

    def release(self) -> None:
        """Let go of the stream, which is reset if it was still open."""
        stream, self.stream = self.stream, None
        if stream is not None:
            # Else the reset that follows would be news of this attempt, and the loser would be judged once more.
            stream.watch(None)
            stream.release()

    def __repr__(self) -> str:
        state = "waiting" if self.waiting else "refused" if self.stream is None else repr(self.stream)
        return f"<Attempt {self.number} {state}>"


class FanoutStream:
    """The streams of a hedged call, in the shape of one that has received nothing yet.

    Receiving returns None when one attempt was chosen: the call looks for its stream again then, and finds that one. It
    never waits for room: what is queued on each attempt is bounded by the replay buffer of the call, and the call that
    outgrows it goes on with one attempt. At most one task may wait to receive.
    """

    __slots__ = ("_fanout", "_waiter", "failure")

    headers: Final = None
    trailers: Final = None
    ended: Final = False
    meter: Final = None
    inbox: Final[Sequence[bytes]] = ()

    def __init__(self, fanout: HedgedCall) -> None:
        self.failure: Failure | None = None
        self._fanout = fanout
        self._waiter: anyio.Event | None = None

    async def arrival(self) -> None:
        """Wait until an attempt was chosen, or the call has failed.

        Cancellation: nothing is lost; the next call waits again.
        """
        fanout = self._fanout
        if self._waiter is not None:
            raise LocalProtocolError("another task is already receiving from this call")
        while not fanout.review():
            event = self._waiter = anyio.Event()
            try:
                await event.wait()
            finally:
                self._waiter = None
                # For the others too. The first attempt is answered, this task is woken and, before it runs, cancelled:
                # nobody else was woken for the answer, and the other attempts would run on in their servers.
                fanout.review()

    @property
    def awaited(self) -> bool:
        """Whether a task waits for the decision."""
        return self._waiter is not None

    def wake(self) -> None:
        """Let the receiving task look again."""
        if self._waiter is not None:
            self._waiter.set()

    async def receive(self) -> bytes | None:
        """Wait until an attempt was chosen, and return None."""
        await self.arrival()
        return None

    def send(self, message: bytes, *, end: bool = False) -> bool:
        """Queue a message on every attempt; on one only, if the call cannot keep it for the others."""
        fanout = self._fanout
        fanout.review()
        # gRFC A6, "Memory Management: Buffering": a call that outgrows its buffer is committed. Which of the attempts
        # that are under way stays has to be said now, or this message would be sent on all and kept for none.
        if fanout.committed:
            fanout.commit()
            stream = fanout.stream
            return stream is None or stream.failure is not None or stream.ended or stream.send(message, end=end)
        for stream in fanout.running():
            stream.send(message, end=end)
        return True

    def send_end(self) -> None:
        """Queue the end of the request on every attempt, or on the one that was chosen."""
        fanout = self._fanout
        fanout.review()
        stream = fanout.stream
        if stream is not self:
            if stream is not None and stream.failure is None and not stream.ended:
                stream.send_end()
            return
        for stream in fanout.running():
            stream.send_end()

    async def room(self) -> None:
        """Wait for room on the attempt that was chosen."""
        stream = self._fanout.stream
        # Before the choice there is nothing to wait for: no attempt has more in its queue than the replay buffer keeps.
        if stream is not None and stream is not self:
            await stream.room()

    def reset(self, error_code: int) -> None:
        """Abandon all attempts at once."""
        for stream in self._fanout.running():
            stream.reset(error_code)

    def fail(self, failure: Failure) -> None:
        """End the call from our side."""
        self.failure = failure
        self.wake()

    def release(self) -> None:
        """Say that the call is over: all attempts are reset."""
        self._fanout.release()

    def __repr__(self) -> str:
        return f"<FanoutStream of {self._fanout!r}>"


# Whether the next attempt of a hedged call is sent, and when: pure policy.
#
# Source: gRFC A6, "Hedging Policy". The attempts themselves are in :mod:`orbit_net._rpc.client.retry.hedging`.


class HedgeState:
    """What the attempts of one call have used up.

    ``sent`` attempts were begun, the first included. ``frozen``: no more are, because a server or the throttle said
    so; that is final for the call.
    """

    __slots__ = ("_policy", "_throttle", "frozen", "sent")

    def __init__(self, policy: HedgingPolicy, throttle: Throttle | None) -> None:
        self.sent = 0
        self.frozen = False
        self._policy = policy
        self._throttle = throttle

    @property
    def delay(self) -> float:
        """Seconds between two attempts, when nothing fails."""
        return self._policy.hedging_delay

    @property
    def more(self) -> bool:
        """Whether the policy has another attempt; what the throttle says is asked when it is due."""
        return self.sent < self._policy.attempts and not self.frozen

    def take(self) -> int | None:
        """Return how many attempts came before the next one, which is sent now, or None when there is none.

        The first attempt is always sent.
        """
        # The first attempt is the call itself, and no extra load: only hedges are throttled (gRFC A6).
        if self.sent and self._throttle is not None and not self._throttle.open:
            self.frozen = True
        if not self.more:
            return None
        self.sent += 1
        return self.sent - 1

    def failed(self, status: Status, pushback: float | None) -> bool:
        """Count a failure, and return whether the call goes on without that attempt.

        ``pushback`` are the seconds that the server asked for, below 0 for "do not try again", which stops hedges but
        not the attempts that are under way.
        """
        refused = pushback is not None and pushback < 0
        non_fatal = status in self._policy.non_fatal_status_codes
        if self._throttle is not None and (non_fatal or refused):
            self._throttle.failed()
        if refused:
            self.frozen = True
        return non_fatal

    def __repr__(self) -> str:
        return f"<HedgeState {self.sent} of {self._policy.attempts} sent{', frozen' if self.frozen else ''}>"


class HedgedCall:
    """What stands between one call and the transport: it asks that for attempts, until one of them is the call.

    The call knows it as its :class:`~orbit_net._rpc.client.retry.retry.StreamSource`, and its attempts as their
    :class:`~orbit_net._rpc.client.retry.hedging.AttemptOwner`. What holds over all attempts stays with the call: its
    deadline, its failure, and what it has sent.

    Invariants: the stream of the call is the :class:`~orbit_net._rpc.client.retry.hedging.FanoutStream` while an
    attempt is under way and none is chosen, then the chosen one's. An attempt is in ``_attempts`` until it was chosen,
    has failed or was let go; nothing here is held by what it holds once the call is over.
    """

    __slots__ = (
        "_attempts",
        "_call",
        "_decided",
        "_delayed",
        "_dirty",
        "_fanout",
        "_hedges",
        "_last",
        "_method",
        "_retries",
        "_reviewing",
        "_timers",
        "_transparent",
        "_transport",
        "_tried",
        "_wakeup",
        "stats",
    )

    def __init__(self, transport: ClientTransport, timers: Timers, retries: ChannelRetries, method: Method) -> None:
        assert method.hedging is not None
        self.stats: HedgingStats = HedgingStats(retries.hedging)
        self._call: Call
        """Set by the first :meth:`submit`: before that there is nothing to tell it."""
        self._transport = transport
        self._timers = timers
        self._retries = retries
        self._method = method
        self._hedges = HedgeState(method.hedging, retries.throttle)
        self._transparent = RetryState(None, None)
        self._attempts: list[Attempt] = []
        self._last: Attempt | None = None
        self._tried: list[Connection] = []
        self._fanout: FanoutStream | None = None
        self._wakeup: Timer | None = None
        self._delayed = False
        self._dirty = False
        self._reviewing = False
        self._decided = False

    # --- called by the call ----------------------------------------------------------------------

    @property
    def last_error(self) -> OrbitError | None:
        """Why there is no connection; None while there is one, or the reason is not known."""
        return self._transport.last_error

    def submit(self, call: Call) -> None:
        """Send the first attempt, or, when the call asks again, look at what has become of those that are under way."""
        self._call = call
        if not self._hedges.sent:
            self._next_attempt()
        if self._dirty:
            self.review()

    def withdraw(self, call: Call) -> None:
        """Give up, if the call is over. Where only its task has left off waiting, the attempts go on.

        They were sent, or will be, and their answers count when the call is asked for them again. But the task may have
        been woken for news of them and cancelled before it ran, so they are looked at here.
        """
        self._call = call  # which may never have asked for a stream
        if call.closed:
            self.release()
        elif call.failure is not None:
            self._cancel_pending()
        else:
            self.review()
            return
        self._wake_receiver()  # where no attempt is under way, the call has no stream that could be failed

    # --- attempts --------------------------------------------------------------------------------

    def _next_attempt(self) -> bool:
        """Send the next attempt, or wait for a connection for it; False when there is none."""
        number = None if self._retries.closed and self._hedges.sent else self._hedges.take()
        if number is None:
            return False
        call = self._call
        attempt = Attempt(
            self,
            number,
            fields=call.fields,
            hash_key=call.hash_key,
            wait_for_ready=call.wait_for_ready,
            tried=self._tried,
        )
        self._attempts.append(attempt)
        try:
            self._submit(attempt)
        except ConfigurationError:  # the channel is not open: the next operation must be told so too
            self._attempts.remove(attempt)
            self._hedges.sent -= 1
            raise
        return True

    def _submit(self, attempt: Attempt) -> None:
        attempt.waiting = True
        self._transport.submit(attempt)

    def begin_attempt(self, attempt: Attempt, connection: Connection) -> None:
        """Send an attempt on ``connection``, and what was sent on the others before."""
        call = self._call
        try:
            stream = call.open_stream(connection, attempt.number)
        except LocalProtocolError as error:
            attempt.reject(Failure(Status.RESOURCE_EXHAUSTED, str(error)), error)
            return
        attempt.stream = stream
        stream.watch(attempt)
        self._tried.append(connection)
        call.replay.send_again(stream)
        if attempt.number:
            self.stats.add(hedges=1)
        elif self._hedges.sent == 1:
            # gRFC A6 counts hedgingDelay from one attempt to the next. The first one may have waited for a connection
            # long after it was asked for: counted from then, all would be sent the moment that there is one.
            self._after(self._hedges.delay)
        if self._fanout is None:
            self._fanout = FanoutStream(self)
        call.attach(self._fanout, connection.peer)
        # Who was woken for older news finds a stream now, and is content with that: somebody else has to look.
        if self._dirty and not self._reviewing:
            self._schedule_review()

    def _after(self, seconds: float) -> None:
        """Send the next attempt in ``seconds``, whatever was planned before."""
        if self._delayed:
            self._retries.remove(self)
        self._delayed = self._hedges.more and not self._retries.closed
        if self._delayed:
            self._retries.add(self, seconds)

    def resume(self) -> None:
        """Send the next attempt: it is due."""
        self._delayed = False
        if self._finished:
            return
        if not self._next_attempt():
            self._dirty = True  # it may have been the last hope
            self.review()
            return
        while not self._hedges.delay and self._next_attempt():
            pass
        self._after(self._hedges.delay)

    # --- news ------------------------------------------------------------------------------------

    @property
    def _finished(self) -> bool:
        return self._decided or self._call.ended

    def notice(self, attempt: Attempt) -> None:
        """Have somebody look at the attempts. Called by readers and subchannels: decides nothing itself.

        A decision resets streams and sends on others, which a reader in the midst of a chunk must not do.
        """
        if not self._dirty:
            self._dirty = True
            if not self._reviewing:
                self._schedule_review()

    def _schedule_review(self) -> None:
        """Wake whoever waits in the call; if nobody does, the answer must still end the others: the timer's task."""
        fanout = self._fanout
        asked = self._call.resubmit()
        if fanout is not None and fanout.awaited:
            fanout.wake()
        elif not asked and self._wakeup is None:
            self._wakeup = self._timers.add(anyio.current_time(), self)

    def expire(self) -> None:
        """Look at news that no task was waiting for."""
        self._wakeup = None
        self.review()

    def review(self) -> bool:
        """Decide by what has arrived, if anything has; whether there is nothing left to wait for."""
        if not self._reviewing:
            self._reviewing = True
            # To send an attempt may bring news at once, a refusal, which comes back here: it is judged in this loop.
            while self._dirty and not self._finished:
                self._dirty = False
                self._decide()
            self._reviewing = False
        return self._finished

    def _decide(self) -> None:
        # Answers before failures. The second attempt has failed fatally and the first one is answered, both in one
        # chunk that the reader took in: the user has the answer, and need not hear of the failure.
        for attempt in self._attempts:
            if attempt.answered:
                self._settle(attempt)
                return
        for attempt in [attempt for attempt in self._attempts if attempt.failed is not None]:
            if not self._survives(attempt):
                self._settle(attempt)
                return
        if not self._attempts and not self._delayed and self._last is not None:
            self._settle(self._last)
        elif not self.running():
            self._call.detach()

    def _survives(self, attempt: Attempt) -> bool:
        """Go on without an attempt that has failed; False when the call has failed with it."""
        status, stream = attempt.failed, attempt.stream
        assert status is not None
        if self.committed:
            return False
        # gRFC A6, "Transparent Retries", holds for each attempt: one that no server has seen takes none of the policy.
        if stream is not None and self._retries_transparently(stream):
            attempt.release()
            self._submit(attempt)
            return True
        pushback = attempt.pushback
        if not self._hedges.failed(status, pushback):
            return False
        self._attempts.remove(attempt)
        if self._last is not None:
            self._last.release()
        self._last = attempt  # how the call fails, if all others do: with the failure that came last
        # gRFC A6, "Hedging Policy": a non-fatal failure sends the next one at once, unless the server pushes back;
        # then the wait that it asks for takes the place of the delay, and the delay counts on from there.
        if pushback is None:
            self._next_attempt()
            pushback = self._hedges.delay
        self._after(pushback)
        return True

    def _retries_transparently(self, stream: Stream) -> bool:
        """Whether an attempt is sent again as if it had not been: the server's application never saw it."""
        failure = stream.failure
        if failure is None or not failure.unprocessed or self._retries.closed:
            return False
        return self._transparent.take_transparent(unsent=failure.unsent)

    # --- the choice ------------------------------------------------------------------------------

    @property
    def stream(self) -> CallStream | None:
        """The stream of the call."""
        return self._call.stream

    @property
    def committed(self) -> bool:
        """Whether the call cannot keep its messages any more."""
        return self._call.replay.committed

    def running(self) -> list[Stream]:
        """Return the streams that take messages."""
        return [attempt.stream for attempt in self._attempts if attempt.stream is not None and attempt.healthy]

    def commit(self) -> None:
        """Go on with one attempt, the one that has sent most: the messages cannot be kept for more."""
        if self._decided:
            return
        running = [attempt for attempt in self._attempts if attempt.healthy]
        if running:
            self._settle(min(running, key=lambda attempt: attempt.unsent))
        else:
            self._dirty = True
            self.review()

    def _settle(self, attempt: Attempt) -> None:
        """Take one attempt as the call: how it ends is how the call ends."""
        call = self._call
        self._decided = True
        others = [other for other in [*self._attempts, self._last] if other is not None and other is not attempt]
        self._attempts, self._last = [], None
        for other in others:
            self._abandon(other)
        self._cancel_pending()
        call.replay.commit()
        stream = attempt.stream
        if stream is None:
            assert attempt.refusal is not None
            call.detach()
            call.finish(attempt.refusal, attempt.cause)
        else:
            stream.watch(None)
            call.attach(stream, stream.connection.peer)
        self._wake_receiver()

    def _wake_receiver(self) -> None:
        """Let the receiving task see that there is nothing to wait for here any more."""
        fanout, self._fanout = self._fanout, None
        if fanout is not None:
            fanout.wake()

    def _abandon(self, attempt: Attempt) -> None:
        """Let go of an attempt that is not wanted, and have it counted if it succeeds all the same."""
        self._withdraw(attempt)
        stream = attempt.stream
        if stream is None:
            return
        stream.watch(None)
        if attempt.succeeded:
            self._count_duplicate()
        elif attempt.healthy:
            self.stats.add(cancelled=1)
        attempt.stream = None
        # The reset and the answer may cross: the server has done the work twice, and the owner of the method, who said
        # that this is harmless, should see how often. So the connection listens for the trailers a while longer.
        stream.abandon(self._answered_late)

    def _answered_late(self, trailers: HeaderBlock) -> None:
        if outcome_of(trailers).status is Status.OK:
            self._count_duplicate()

    def _count_duplicate(self) -> None:
        self.stats.add(duplicates=1)
        _log.debug("a hedge of %s was completed beside the answer that counts", self._method.path)

    # --- the end ---------------------------------------------------------------------------------

    def _withdraw(self, attempt: Attempt) -> None:
        if attempt.waiting:
            attempt.waiting = False
            self._transport.withdraw(attempt)

    def _cancel_pending(self) -> None:
        """Send nothing more: neither what waits for a stream nor what was to follow."""
        for attempt in self._attempts:
            self._withdraw(attempt)
        if self._delayed:
            self._delayed = False
            self._retries.remove(self)
        if self._wakeup is not None:
            self._timers.cancel(self._wakeup)
            self._wakeup = None

    def release(self) -> None:
        """Reset all attempts, and plan no more: the call was left."""
        self._cancel_pending()
        attempts, self._attempts, self._last = [*self._attempts, self._last], [], None
        for attempt in attempts:
            if attempt is not None:
                attempt.release()
        self._call.detach()
        self._wake_receiver()

    def __repr__(self) -> str:
        return f"<HedgedCall {self._hedges!r}, {len(self._attempts)} under way>"
