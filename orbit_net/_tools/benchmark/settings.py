"""The load profile of a benchmark: concurrency, number of calls, duration and rate."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from orbit_net._base.public import set_module
from orbit_net._base.validation import OptionalSeconds, number, optional_seconds, settle, whole, wholes

_TOTAL = 200


@set_module("orbit_net.benchmark")
@dataclass(frozen=True, slots=True, kw_only=True)
class LoadSettings:
    """The load of a benchmark: ``concurrency`` workers make ``total`` calls or run for ``duration`` seconds.

    The run ends at whichever limit comes first. The defaults are those of ghz: 200 calls by 50 callers. Without
    ``rate``, each caller starts a call when its previous one finishes (closed loop), which measures throughput. With
    ``rate``, that many calls per second are scheduled regardless of the responses (open loop), which measures the
    latency that users see.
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
        """The maximum number of calls; infinite if only the duration limits the run."""
        return inf if self.total is None else self.total

    def due_at(self, call: int) -> float:
        """Return the scheduled start of call number ``call`` (from 0), in seconds into the run; 0 without a rate."""
        return 0.0 if self.rate is None else call / self.rate

    def due_before(self, elapsed: float) -> int:
        """Return the number of calls scheduled in the first ``elapsed`` seconds; 0 without a rate."""
        if self.rate is None:
            return 0
        elapsed = elapsed if self.duration is None else min(elapsed, self.duration)
        calls = int(elapsed * self.rate)
        calls += self.due_at(calls) < elapsed
        return calls if self.total is None else min(calls, self.total)
