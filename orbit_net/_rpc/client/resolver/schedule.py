"""When a resolver is asked. Pure; the time is an argument."""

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
    """How often names are resolved; seconds, or :class:`~datetime.timedelta`.

    A connection that is lost or cannot be made asks for it, but not within ``minimum_interval`` of the last success:
    30 s are what other gRPC clients leave a name server alone. ``interval`` asks also without a reason (None: never);
    after a failure ``backoff`` says when to try again. Changes that a resolver pushes count at once.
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
    """Knows when the resolver is due; :attr:`due` is at once to begin with."""

    __slots__ = ("_earliest", "_failures", "_settings", "due")

    def __init__(self, settings: ResolveSettings) -> None:
        self.due = -math.inf
        self._settings = settings
        self._earliest = -math.inf
        self._failures = 0

    def wanted(self) -> None:
        """Take notice that somebody has a reason to ask again."""
        self.due = min(self.due, self._earliest)

    def pushed(self) -> None:
        """Take notice that there is something new for certain."""
        self.due = -math.inf

    def succeeded(self, now: float) -> None:
        """Take notice of an answer."""
        settings = self._settings
        self._failures = 0
        self._earliest = now + settings.minimum_interval
        self.due = math.inf if settings.interval is None else now + settings.interval

    def failed(self, now: float, random: Random) -> None:
        """Take notice that there was no answer; nobody can hurry the next attempt."""
        self._failures += 1
        # The earliest moment too: lost connections ask for the resolver, and when the network is down each of them
        # would hurry a name server that has just failed.
        self.due = self._earliest = now + self._settings.backoff.delay(self._failures, random)
