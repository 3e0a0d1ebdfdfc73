"""How long to wait before the next connection attempt (gRPC *connection-backoff*)."""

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
    """``initial`` seconds after the first failure, times ``multiplier`` after each further one, at most ``maximum``.

    Either may be a :class:`~datetime.timedelta`. Each delay is varied by ± ``jitter`` (a fraction), so that many
    clients do not come back at once. The defaults are those of the gRPC document; delays count from the start of the
    failed attempt.

    ``on_demand``: a call cuts the delay short once so many seconds of it are over, and goes by the attempt that
    follows. None, as in gRPC, refuses calls for as long as the delay takes, unless they wait for a connection.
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
        # Beyond 64 doublings every sensible policy is at its maximum, and the power would overflow.
        base = min(self.initial * self.multiplier ** min(failures - 1, 64), self.maximum)
        return base * random.uniform(1 - self.jitter, 1 + self.jitter)
