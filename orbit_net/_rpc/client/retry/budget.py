"""What the calls of a channel share for their retries: the tokens, the bytes kept, and the delays."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, Protocol

import anyio

from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.public import set_module
from orbit_net._base.validation import invalid_argument

if TYPE_CHECKING:
    from random import Random

    from orbit_net._rpc.client.config.retry_policy import RetryPolicy, RetryThrottling
    from orbit_net._rpc.client.config.service_config import ServiceConfig
    from orbit_net._rpc.client.settings import RetrySettings
    from orbit_net._rpc.transport.stream import Stream
    from orbit_net._rpc.transport.timers import Timer, Timers
    from orbit_net.status import Status

_log: Final = logging.getLogger("orbit_net.client")


_PRECISION: Final = 1_000


class Throttle:
    """The retry tokens of one channel, counted in thousandths.

    Invariant: 0 <= tokens <= the maximum.
    """

    __slots__ = ("_max", "_ratio", "_tokens")

    def __init__(self, throttling: RetryThrottling) -> None:
        self._max = throttling.max_tokens * _PRECISION
        # Rounded first: 0.001 × 1000 may be a hair below 1 in binary.
        self._ratio = int(round(throttling.token_ratio * _PRECISION, 6))
        self._tokens = self._max

    @property
    def tokens(self) -> float:
        """How many tokens are left."""
        return self._tokens / _PRECISION

    @property
    def open(self) -> bool:
        """Whether calls may be tried again."""
        # More than half: at exactly half of the tokens it is closed already (gRFC A6, "Throttling").
        return 2 * self._tokens > self._max

    def failed(self) -> None:
        """Count a retryable failure, or a server that asked not to be tried again."""
        self._tokens = max(0, self._tokens - _PRECISION)

    def succeeded(self) -> None:
        """Count a call that ended with OK."""
        self._tokens = min(self._max, self._tokens + self._ratio)

    def __repr__(self) -> str:
        state = "open" if self.open else "throttled"
        return f"<Throttle {state}, {self.tokens:g} of {self._max // _PRECISION} tokens>"


@set_module("orbit_net.client")
class HedgingStats:
    """What has become of the attempts beside the ones that won, of one call or of a channel.

    ``hedges`` were sent after first attempts. ``cancelled`` attempts lost while they were under way: their servers were
    told to stop. ``duplicates`` are the losers, among them or not, that are known to have succeeded all the same: their
    calls ran to completion more than once. One that was cancelled in time never shows up there; one whose answer was
    under way does as soon as that arrives, even if its call is over.
    """

    __slots__ = ("_parent", "cancelled", "duplicates", "hedges")

    def __init__(self, whole: HedgingStats | None = None) -> None:
        self.hedges = 0
        self.cancelled = 0
        self.duplicates = 0
        self._parent = whole

    def add(self, *, hedges: int = 0, cancelled: int = 0, duplicates: int = 0) -> None:
        """Count for the call, and for its channel."""
        self.hedges += hedges
        self.cancelled += cancelled
        self.duplicates += duplicates
        if self._parent is not None:
            self._parent.add(hedges=hedges, cancelled=cancelled, duplicates=duplicates)

    def __repr__(self) -> str:
        return f"<HedgingStats {self.hedges} hedges, {self.cancelled} cancelled, {self.duplicates} duplicates>"


_OVERHEAD: Final = 64
"""Bytes that a message takes beside its own: without them, empty messages would be kept without a limit."""


class ReplayBudget:
    """The bytes that all calls of a channel keep together: ``used`` of ``channel_limit``, ``call_limit`` for each."""

    __slots__ = ("call_limit", "channel_limit", "used")

    def __init__(self, call_limit: int, channel_limit: int) -> None:
        self.call_limit = call_limit
        self.channel_limit = channel_limit
        self.used = 0

    def __repr__(self) -> str:
        return f"<ReplayBudget {self.used} of {self.channel_limit} bytes>"


class ReplayBuffer:
    """The messages of one call so far, or nothing once it is committed: a response began, or they grew too many.

    ``ended`` tells that the request is complete. Invariant: what the messages take is in ``budget.used`` exactly while
    the call is not committed.
    """

    __slots__ = ("_budget", "_messages", "_size", "committed", "ended")

    def __init__(self, budget: ReplayBudget) -> None:
        self._budget = budget
        self._messages: list[bytes] = []
        self._size = 0
        self.committed = False
        self.ended = False

    def record(self, message: bytes, *, end: bool = False) -> None:
        """Buffer a sent message, unless the call is committed. ``end`` marks it as the last."""
        self.ended = end
        if self.committed:
            return
        budget = self._budget
        size = len(message) + _OVERHEAD
        if self._size + size > budget.call_limit or budget.used + size > budget.channel_limit:
            # gRFC A6: a call that is too large goes on, only without retries. The messages so far are dropped too: what
            # can only be sent again in part is of no use.
            self.commit()
        else:
            self._size += size
            budget.used += size
            self._messages.append(message)

    def record_end(self) -> None:
        """Record the end of the request."""
        self.ended = True

    def commit(self) -> None:
        """Give up the possibility: from now on the call fails as it fails."""
        self.committed = True
        if self._messages:
            self._budget.used -= self._size
            self._size = 0
            self._messages = []

    def send_again(self, stream: Stream) -> None:
        """Queue everything on a new stream."""
        messages = self._messages
        # Without waiting for room: what is here was bounded by the budget, so it cannot be more than that in the queue.
        for message in messages[:-1]:
            stream.send(message)
        if messages:
            stream.send(messages[-1], end=self.ended)
        elif self.ended:
            stream.send_end()


class Delayed(Protocol):
    """A call that waits for its next attempt."""

    def resume(self) -> None:
        """Begin the attempt; called once, unless the call was removed before. Must not block."""


class ChannelRetries:
    """The retry state of one channel, which is one server name (gRFC A6 throttles by that).

    ``hedging`` counts what hedged calls did. ``throttle`` is None without ``retryThrottling``; ``closed`` says that
    nothing is tried again any more.
    """

    def __init__(self, settings: RetrySettings, config: ServiceConfig, timers: Timers, random: Random) -> None:
        self.budget = ReplayBudget(settings.call_buffer, settings.channel_buffer)
        self.throttle = None if config.throttling is None else Throttle(config.throttling)
        self.hedging = HedgingStats()
        self.random = random
        self.max_attempts = settings.max_attempts
        self.closed = False
        self._enabled = settings.enabled
        self._failing = LogRateLimiter(OUTAGE)
        self._throttling = config.throttling
        self._timers = timers
        self._delays: dict[Delayed, Timer] = {}

    def configure(self, config: ServiceConfig) -> None:
        """Take another service config; the tokens stay as they are unless it counts them otherwise."""
        # A resolver that says the same again every half hour must not fill up the tokens of a server that is failing.
        if config.throttling != self._throttling:
            self._throttling = config.throttling
            self.throttle = None if config.throttling is None else Throttle(config.throttling)

    def policy_of(self, method: RetryPolicy | None, wanted: bool | RetryPolicy) -> RetryPolicy | None:
        """Return the policy of a call: its ``method``'s, none, or one of its own, as is ``wanted``.

        Raises :class:`ConfigurationError` for anything else. It would be looked at when an attempt has failed, by the
        task of the connection, on which all calls of the channel depend.
        """
        if isinstance(wanted, bool):
            return method if wanted else None
        from orbit_net._rpc.client.config.retry_policy import RetryPolicy  # noqa: PLC0415 - few calls have one of their own

        if not isinstance(wanted, RetryPolicy):
            raise invalid_argument("retry", wanted, "True, False, or a RetryPolicy")
        return wanted if self._enabled else None

    def retry(self, call: Delayed, seconds: float, method: str, status: Status) -> None:
        """Have a call of ``method`` go on in ``seconds`` whose attempt has ended with ``status``, and tell the log."""
        level = self._failing.level(anyio.current_time())
        if _log.isEnabledFor(level):
            extra = {"method": method, "status": status.name, "delay": seconds}
            _log.log(level, "%s failed with %s; it is tried again in %.2f s", method, status.name, seconds, extra=extra)
        self.add(call, seconds)

    def add(self, call: Delayed, seconds: float) -> None:
        """Have ``call`` go on in ``seconds``."""
        self._delays[call] = self._timers.add(anyio.current_time() + seconds, _Due(self, call))

    def remove(self, call: Delayed) -> None:
        """Forget a call that waits."""
        self._timers.cancel(self._delays.pop(call))

    def close(self) -> None:
        """Let all that wait go on at once, into the failure that awaits them on a closed channel."""
        # First, or what goes on would plan its next attempt.
        self.closed = True
        for call in list(self._delays):
            self.remove(call)
            call.resume()

    def due(self, call: Delayed) -> None:
        """The delay of ``call`` is over."""
        del self._delays[call]
        call.resume()

    def __repr__(self) -> str:
        return f"<ChannelRetries {len(self._delays)} delayed, {self.budget!r}, {self.throttle!r}>"


class _Due:
    """Ends one delay; the call itself is the target of its deadline."""

    __slots__ = ("_call", "_retries")

    def __init__(self, retries: ChannelRetries, call: Delayed) -> None:
        self._retries = retries
        self._call = call

    def expire(self) -> None:
        self._retries.due(self._call)


HedgeTally = HedgingStats
