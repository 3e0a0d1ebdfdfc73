"""Exponential backoff between connection attempts (gRPC *connection-backoff*)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from orbit_net._base.public import set_module
from orbit_net._base.validation import (
    OptionalSeconds,
    Seconds,
    invalid_argument,
    number,
    optional_seconds,
    seconds,
    settle,
)

if TYPE_CHECKING:
    from random import Random


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True)
class BackoffPolicy:
    """Exponential backoff between connection attempts, with gRPC's defaults.

    Durations are seconds or :class:`~datetime.timedelta`. A delay counts from the start of the failed attempt.

    Args:
        initial: The delay after the first failure.
        multiplier: The factor applied after each further failure.
        jitter: The fraction by which each delay is randomly increased or decreased.
        maximum: The longest delay, before jitter.
        on_demand: Once this much of a delay has elapsed, a new call triggers the next attempt and waits for it. With
            None, as in gRPC, calls fail during the whole delay unless they are wait-for-ready.
    """

    initial: Seconds = seconds(1.0)
    multiplier: float = 1.6
    jitter: float = 0.2
    maximum: Seconds = seconds(120.0)
    on_demand: OptionalSeconds = optional_seconds(None)

    def __post_init__(self) -> None:
        settle(self, "initial", "maximum")
        settle(self, "on_demand", zero=True, optional=True)
        if self.initial > self.maximum:
            raise invalid_argument("BackoffPolicy.initial", self.initial, f"at most maximum, {self.maximum:g}")
        number("BackoffPolicy.multiplier", self.multiplier, 1)
        number("BackoffPolicy.jitter", self.jitter, 0)
        if self.jitter >= 1:
            raise invalid_argument("BackoffPolicy.jitter", self.jitter, "at least 0 and below 1")

    def delay(self, failures: int, random: Random) -> float:
        """Return the seconds to wait after ``failures`` (>= 1) failed attempts in a row."""
        # Cap the exponent to avoid overflow; any practical policy has reached its maximum by then.
        base = min(self.initial * self.multiplier ** min(failures - 1, 64), self.maximum)
        return base * random.uniform(1 - self.jitter, 1 + self.jitter)
