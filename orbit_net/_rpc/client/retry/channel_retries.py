"""What the calls of a channel share for their retries: the tokens, the bytes kept, and the delays."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, Protocol

import anyio

from orbit_net._base.log.rate_limit import OUTAGE, LogGate
from orbit_net._base.validation import bad
from orbit_net._rpc.client.retry.hedge_tally import HedgeTally
from orbit_net._rpc.client.retry.replay_buffer import ReplayBudget
from orbit_net._rpc.client.retry.throttle import Throttle

if TYPE_CHECKING:
    from random import Random

    from orbit_net._rpc.client.call_report import CallReport
    from orbit_net._rpc.client.config.retry_policy import RetryPolicy
    from orbit_net._rpc.client.config.service_config import ServiceConfig
    from orbit_net._rpc.client.settings import RetrySettings
    from orbit_net._rpc.transport.timers import Timer, Timers
    from orbit_net.status import Status


_log: Final = logging.getLogger("orbit_net.client")


class Delayed(Protocol):
    """A call that waits for its next attempt."""

    def go_on(self) -> None:
        """Begin the attempt; called once, unless the call was removed before. Must not block."""


class Retried(Delayed, Protocol):
    """One whose retries observers may want to know of."""

    @property
    def report(self) -> CallReport | None:
        """What tells them; None where there are none."""


class ChannelRetries:
    """The retry state of one channel, which is one server name (gRFC A6 throttles by that).

    ``hedging`` counts what hedged calls did. ``throttle`` is None without ``retryThrottling``; ``closed`` says that
    nothing is tried again any more.
    """

    def __init__(self, settings: RetrySettings, config: ServiceConfig, timers: Timers, random: Random) -> None:
        self.budget = ReplayBudget(settings.call_buffer, settings.channel_buffer)
        self.throttle = None if config.throttling is None else Throttle(config.throttling)
        self.hedging = HedgeTally()
        self.random = random
        self.max_attempts = settings.max_attempts
        self.closed = False
        self._enabled = settings.enabled
        self._failing = LogGate(OUTAGE)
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
            raise bad("retry", wanted, "True, False, or a RetryPolicy")
        return wanted if self._enabled else None

    def retry(self, call: Retried, seconds: float, method: str, status: Status) -> None:
        """Have a call of ``method`` go on in ``seconds`` whose attempt has ended with ``status``, and tell the log."""
        level = self._failing.level(anyio.current_time())
        if _log.isEnabledFor(level):
            extra = {"method": method, "status": status.name, "delay": seconds}
            _log.log(level, "%s failed with %s; it is tried again in %.2f s", method, status.name, seconds, extra=extra)
        self.add(call, seconds)
        if call.report is not None:
            call.report.tell_retry(seconds, status)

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
            call.go_on()

    def due(self, call: Delayed) -> None:
        """The delay of ``call`` is over."""
        del self._delays[call]
        call.go_on()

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
