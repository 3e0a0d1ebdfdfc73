"""Schedules when a channel resolves its target name again. Does no I/O; the time is an argument.

A channel resolves its target's name on the first call. Later resolutions depend on how the channel is configured:

- By default, a channel with a DNS target resolves the name again for each connection attempt.
- A channel instead resolves it after a connection has failed or was lost, at most every 30 s, if it has a custom
  resolver, a policy other than pick first, its own ``ResolveSettings`` or a ``SubchannelPool``.

While a resolver fails or hangs, the channel uses the last addresses that the resolver returned. If there is no earlier
result, calls fail, unless they set ``wait_for_ready``. A failed resolution is retried with backoff.

A channel's first name resolution times out after ``connect_timeout``. With a custom resolver, that timeout is at least
20 s.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from orbit_net._base.public import set_module
from orbit_net._base.validation import (
    OptionalSeconds,
    Seconds,
    instance,
    invalid_argument,
    optional_seconds,
    seconds,
    settle,
)
from orbit_net._rpc.client.backoff import BackoffPolicy

if TYPE_CHECKING:
    from random import Random


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class ResolveSettings:
    """How often a target is re-resolved. Durations are seconds or :class:`~datetime.timedelta`.

    Changes that a resolver pushes apply immediately.

    Args:
        minimum_interval: A lost or failed connection triggers re-resolution, but no sooner than this after the last
            success.
        interval: The period of unconditional re-resolution; None disables it.
        backoff: The delays after failed resolutions.
    """

    minimum_interval: Seconds = seconds(30.0)
    interval: OptionalSeconds = optional_seconds(None)
    backoff: BackoffPolicy = field(default_factory=BackoffPolicy)

    def __post_init__(self) -> None:
        settle(self, "minimum_interval", zero=True)
        settle(self, "interval", optional=True)
        if self.interval is not None and self.interval < max(self.minimum_interval, 1e-3):
            raise invalid_argument("ResolveSettings.interval", self.interval, "at least minimum_interval, or None")
        instance("ResolveSettings.backoff", self.backoff, BackoffPolicy, optional=False)


class ResolveSchedule:
    """Tracks :attr:`due`, the time of the next resolution. The first is due immediately."""

    __slots__ = ("_earliest", "_failures", "_settings", "due")

    def __init__(self, settings: ResolveSettings) -> None:
        self.due = -math.inf
        self._settings = settings
        self._earliest = -math.inf
        self._failures = 0

    def wanted(self) -> None:
        """Request a resolution as soon as the rate limit allows."""
        self.due = min(self.due, self._earliest)

    def pushed(self) -> None:
        """Request an immediate resolution, because the resolver reported a change."""
        self.due = -math.inf

    def succeeded(self, now: float) -> None:
        """Record a successful resolution."""
        settings = self._settings
        self._failures = 0
        self._earliest = now + settings.minimum_interval
        self.due = math.inf if settings.interval is None else now + settings.interval

    def failed(self, now: float, random: Random) -> None:
        """Record a failed resolution, and back off."""
        self._failures += 1
        # Also move the rate limit: in an outage, every lost connection would otherwise cut the backoff short.
        self.due = self._earliest = now + self._settings.backoff.delay(self._failures, random)
