"""Retry state shared by the calls of a channel: throttling, replay buffers, backoff timers and hedging counters."""

from __future__ import annotations

import logging
from functools import cache
from typing import TYPE_CHECKING, Final, Protocol

import anyio

from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.public import set_module
from orbit_net._base.validation import invalid_argument
from orbit_net._rpc.http2.limits import TokenBucket

if TYPE_CHECKING:
    from random import Random

    from orbit_net._rpc.client.config.retry_policy import RetryPolicy, RetryThrottling
    from orbit_net._rpc.client.config.service_config import ServiceConfig
    from orbit_net._rpc.client.settings import RetrySettings
    from orbit_net._rpc.client.stream import TransportStream
    from orbit_net._rpc.transport.timers import Timer, Timers
    from orbit_net.status import Status

_log: Final = logging.getLogger("orbit_net.client")


_PRECISION: Final = 1_000


class Throttle:
    """Token bucket that stops retries and hedges when too many calls fail (gRFC A6). Counts in thousandths.

    Invariant: 0 <= tokens <= the maximum.
    """

    __slots__ = ("_max", "_ratio", "_tokens")

    def __init__(self, throttling: RetryThrottling) -> None:
        self._max = throttling.max_tokens * _PRECISION
        # Round first: 0.001 × 1000 may be slightly below 1 in floating point.
        self._ratio = int(round(throttling.token_ratio * _PRECISION, 6))
        self._tokens = self._max

    @property
    def tokens(self) -> float:
        """The number of tokens left."""
        return self._tokens / _PRECISION

    @property
    def open(self) -> bool:
        """Whether retries and hedges are allowed."""
        # At exactly half of the tokens, retries are already throttled (gRFC A6, "Throttling").
        return 2 * self._tokens > self._max

    def failed(self) -> None:
        """Count a retryable failure, or a server pushback that forbids retrying."""
        self._tokens = max(0, self._tokens - _PRECISION)

    def succeeded(self) -> None:
        """Count a call that ended with OK."""
        self._tokens = min(self._max, self._tokens + self._ratio)

    def __repr__(self) -> str:
        state = "open" if self.open else "throttled"
        return f"<Throttle {state}, {self.tokens:g} of {self._max // _PRECISION} tokens>"


@set_module("orbit_net.client")
class HedgingStats:
    """Counters of hedged attempts, for one call or a whole channel.

    Attributes:
        hedges: Attempts sent in addition to the first.
        cancelled: Attempts that were cancelled in flight because another one won.
        duplicates: Losing attempts that are known to have succeeded too, so that the RPC ran more than once. A response
            that crossed the cancellation is counted when it arrives, even after the call has ended.
    """

    __slots__ = ("_parent", "cancelled", "duplicates", "hedges")

    def __init__(self, whole: HedgingStats | None = None) -> None:
        self.hedges = 0
        self.cancelled = 0
        self.duplicates = 0
        self._parent = whole

    def add(self, *, hedges: int = 0, cancelled: int = 0, duplicates: int = 0) -> None:
        """Increase these counts of hedged attempts. Counts of a single call are also added to its channel's totals."""
        self.hedges += hedges
        self.cancelled += cancelled
        self.duplicates += duplicates
        if self._parent is not None:
            self._parent.add(hedges=hedges, cancelled=cancelled, duplicates=duplicates)

    def __repr__(self) -> str:
        return f"<HedgingStats {self.hedges} hedges, {self.cancelled} cancelled, {self.duplicates} duplicates>"


_OVERHEAD: Final = 64
"""Bytes charged per buffered message in addition to its size, so that empty messages count too."""


class ReplayBudget:
    """A channel's memory budget for replay buffers: ``channel_limit`` bytes in total, ``call_limit`` per call."""

    __slots__ = ("call_limit", "channel_limit", "used")

    def __init__(self, call_limit: int, channel_limit: int) -> None:
        self.call_limit = call_limit
        self.channel_limit = channel_limit
        self.used = 0

    def __repr__(self) -> str:
        return f"<ReplayBudget {self.used} of {self.channel_limit} bytes>"


class ReplayBuffer:
    """The request messages of one call, buffered for retries and hedges until the call is committed.

    A call is committed when response headers arrive or the buffer exceeds its budget. ``ended`` means that the request
    is complete. Invariant: the messages are charged to ``budget.used`` exactly while the call is uncommitted.

    A request that is a single message stays in ``messages`` even if it exceeds the budget, until :meth:`commit` is
    called. Only a transparent retry uses it.
    """

    __slots__ = ("_budget", "_size", "committed", "ended", "messages")

    def __init__(self, budget: ReplayBudget) -> None:
        self._budget = budget
        self.messages: list[bytes] = []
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
            # gRFC A6: the call continues without retries. A partial buffer is useless, so drop it.
            is_whole = end and not self.messages
            self.commit()
            if is_whole:
                self.messages.append(message)
        else:
            self._size += size
            budget.used += size
            self.messages.append(message)

    def record_end(self) -> None:
        """Record the end of the request."""
        self.ended = True

    def commit(self) -> None:
        """Commit the call: drop the buffer, which rules out further attempts."""
        self.committed = True
        if self.messages:
            self._budget.used -= self._size
            self._size = 0
            self.messages = []

    def send_again(self, stream: TransportStream) -> None:
        """Replay the request on a new stream."""
        messages = self.messages
        # No backpressure is needed: the budget bounds what is queued here.
        for message in messages[:-1]:
            stream.send(message)
        if messages:
            stream.send(messages[-1], end=self.ended)
        elif self.ended:
            stream.send_end()


class Delayed(Protocol):
    """A call that is waiting for its next retry or hedge."""

    def resume(self) -> None:
        """Start the attempt. Called once, unless the call is removed first. Must not block."""


@cache  # an import statement costs microseconds each time it runs
def _policy_class() -> type[RetryPolicy]:
    from orbit_net._rpc.client.config.retry_policy import RetryPolicy  # noqa: PLC0415 - lazy import

    return RetryPolicy


class ChannelRetries:
    """The retry state of one channel (gRFC A6 throttles per server name).

    ``throttle`` is None without ``retryThrottling``. Once ``closed`` is set, no new retry or hedge is scheduled.
    """

    def __init__(self, settings: RetrySettings, config: ServiceConfig, timers: Timers, random: Random) -> None:
        self.budget = ReplayBudget(settings.call_buffer, settings.channel_buffer)
        self.throttle = None if config.throttling is None else Throttle(config.throttling)
        self.hedging = HedgingStats()
        self.random = random
        self.max_attempts = settings.max_attempts
        self.closed = False
        self.after_shedding = TokenBucket(10, 2.0)
        """Limits a pool's retries of calls that an overloaded server has shed."""
        self._enabled = settings.enabled
        self._failing = LogRateLimiter(OUTAGE)
        self._throttling = config.throttling
        self._timers = timers
        self._delays: dict[Delayed, Timer] = {}

    def configure(self, config: ServiceConfig) -> None:
        """Apply a new service config."""
        # Keep the tokens if the settings are unchanged: re-resolution must not refill a failing server's bucket.
        if config.throttling != self._throttling:
            self._throttling = config.throttling
            self.throttle = None if config.throttling is None else Throttle(config.throttling)

    def policy_of(self, method: RetryPolicy | None, wanted: bool | RetryPolicy) -> RetryPolicy | None:
        """Return a call's retry policy: the ``method``'s if ``wanted`` is True, none if False, else ``wanted``.

        Raises :class:`ConfigurationError` for any other value. Left unchecked, it would fail later in the connection's
        task, which all calls depend on.
        """
        if isinstance(wanted, bool):
            return method if wanted else None
        if not isinstance(wanted, _policy_class()):
            raise invalid_argument("retry", wanted, "True, False, None, or a RetryPolicy")
        return wanted if self._enabled else None

    def retry(self, call: Delayed, seconds: float, method: str, status: Status) -> None:
        """Log that an attempt of ``method`` failed with ``status``, and resume ``call`` in ``seconds``."""
        level = self._failing.level(anyio.current_time())
        if _log.isEnabledFor(level):
            extra = {"method": method, "status": status.name, "delay": seconds}
            _log.log(level, "%s failed with %s; retrying in %.2f s", method, status.name, seconds, extra=extra)
        self.add(call, seconds)

    def add(self, call: Delayed, seconds: float) -> None:
        """Resume ``call`` in ``seconds``."""
        self._delays[call] = self._timers.add(anyio.current_time() + seconds, _Due(self, call))

    def remove(self, call: Delayed) -> None:
        """Cancel the timer of a waiting call."""
        self._timers.cancel(self._delays.pop(call))

    def close(self) -> None:
        """Resume all waiting calls immediately, so that they fail on the closed channel."""
        # Set this first, or the resumed calls would schedule further attempts.
        self.closed = True
        while self._delays:  # resuming a hedged call may remove its delayed attempts
            self.remove(call := next(iter(self._delays)))
            call.resume()

    def due(self, call: Delayed) -> None:
        """Resume ``call``, whose delay has elapsed."""
        del self._delays[call]
        call.resume()

    def __repr__(self) -> str:
        return f"<ChannelRetries {len(self._delays)} delayed, {self.budget!r}, {self.throttle!r}>"


class _Due:
    """Timer target for a delay. The call cannot be that, because its ``expire`` handles its deadline."""

    __slots__ = ("_call", "_retries", "after_shedding")

    def __init__(self, retries: ChannelRetries, call: Delayed) -> None:
        self._retries = retries
        self._call = call

    def expire(self) -> None:
        self._retries.due(self._call)
