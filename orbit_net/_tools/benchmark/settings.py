"""What is asked of a server: how many calls, how many at once, for how long, and how often."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from orbit_net._base.public import set_module
from orbit_net._base.validation import OptionalSeconds, number, optional_seconds, settle, whole, wholes

_TOTAL = 200


@set_module("orbit_net.benchmark")
@dataclass(frozen=True, slots=True, kw_only=True)
class LoadSettings:
    """Calls by ``concurrency`` callers, up to ``total`` calls or for ``duration`` seconds, whichever comes first.

    Without either there are 200, as with ghz, whose 50 callers are the default as well. Without ``rate`` each caller
    makes its next call when it has the answer to its last: a closed loop, which shows how much a server can do. With
    ``rate`` so many calls a second are due, whether the server answers or not: an open loop, which shows how long
    users wait.
    """

    concurrency: int = 50
    total: int | None = None
    duration: OptionalSeconds = optional_seconds(None)
    rate: float | None = None

    def __post_init__(self) -> None:
        wholes(self, "concurrency")
        whole("LoadSettings.total", self.total, 1, optional=True)
        settle(self, "duration", optional=True)
        if self.rate is not None:
            number("LoadSettings.rate", self.rate, 0, above=True)
        if self.total is None and self.duration is None:
            object.__setattr__(self, "total", _TOTAL)

    @property
    def most(self) -> float:
        """How many calls there will be at most; infinite where only the time ends them."""
        return inf if self.total is None else self.total

    def due_at(self, call: int) -> float:
        """Return when a call is due, in seconds after the beginning; the first has the number 0. 0 without a rate."""
        return 0.0 if self.rate is None else call / self.rate

    def due_before(self, elapsed: float) -> int:
        """Return how many calls are due in the first ``elapsed`` seconds; 0 without a rate."""
        if self.rate is None:
            return 0
        elapsed = elapsed if self.duration is None else min(elapsed, self.duration)
        calls = int(elapsed * self.rate)
        calls += self.due_at(calls) < elapsed
        return calls if self.total is None else min(calls, self.total)
