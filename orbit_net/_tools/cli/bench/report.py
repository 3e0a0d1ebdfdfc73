"""The results of a benchmark, independent of the output format."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.figures import count, latency

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from datetime import datetime

    from orbit_net.benchmark import Latencies, Run


PERCENTAGES: Final = (10, 25, 50, 75, 90, 95, 99, 99.9)
"""The percentiles of ghz, plus 99.9."""
_BARS: Final = 12
_BUSY: Final = 0.9
"""The CPU share of one core above which the client itself is probably the bottleneck."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchmarkReport:
    """A finished benchmark run and its target."""

    run: Run
    target: str
    method: str
    connections: int
    began: datetime
    is_interrupted: bool = False
    count_errors: bool = False
    """Whether the latencies include failed calls."""
    busy: float = 0.0
    """The client's CPU use, as a share of one core."""

    @property
    def latencies(self) -> Latencies:
        """The latency histogram."""
        return self.run.results.latencies_of(errors=self.count_errors)

    @property
    def rate(self) -> float:
        """Finished calls per second, with any status."""
        elapsed = self.run.elapsed
        return self.run.results.count / elapsed if elapsed else 0.0

    @property
    def statuses(self) -> list[tuple[str, int]]:
        """How many calls ended with each status, the most frequent first."""
        found = [(status.name, latencies.count) for status, latencies in self.run.results.latencies.items()]
        return sorted(found, key=lambda pair: -pair[1])

    @property
    def errors(self) -> list[tuple[str, str, int]]:
        """The status, the text and the number of each error, the most frequent first."""
        return [
            (status.name, printable(text), number) for (status, text), number in self.run.results.errors.most_common()
        ]

    @property
    def percentiles(self) -> Sequence[tuple[float, float]]:
        """Pairs of percentile and latency in seconds; empty without samples."""
        found = self.latencies.quantiles([percentage / 100 for percentage in PERCENTAGES])
        return list(zip(PERCENTAGES, found, strict=False))

    def notes(self) -> Iterator[str]:
        """Yield warnings about the validity of the results."""
        run = self.run
        if self.is_interrupted:
            yield "The run was interrupted: these are partial results."
        if run.never_made:
            yield (
                f"{count(run.never_made)} scheduled calls never started because all callers were busy: "
                "real latencies would be higher than those shown."
            )
        if run.waiting:
            yield f"{count(len(run.waiting))} calls were still in flight, the oldest for {latency(max(run.waiting))}."
        if self.busy > _BUSY:
            yield (
                f"This client used {self.busy:.0%} of a core, so it may be the bottleneck instead of the server. "
                "Run several clients, or lower the rate with --rps."
            )

    def document(self) -> dict[str, Any]:
        """Return the report as a JSON object: ghz's keys and units (nanoseconds), plus some of our own."""
        run, latencies = self.run, self.latencies
        load = run.load
        return {
            "date": self.began.isoformat(timespec="seconds"),
            "endReason": "cancel" if self.is_interrupted else "normal",
            "options": {
                "host": self.target,
                "call": self.method,
                "concurrency": load.concurrency,
                "connections": self.connections,
                "total": load.total,
                "duration": None if load.duration is None else _nanoseconds(load.duration),
                "rps": load.rate,
                "count-errors": self.count_errors,
            },
            "count": run.results.count,
            "total": _nanoseconds(run.elapsed),
            "rps": self.rate,
            "average": _nanoseconds(latencies.average),
            "fastest": _nanoseconds(latencies.shortest if latencies.count else 0.0),
            "slowest": _nanoseconds(latencies.longest),
            "statusCodeDistribution": dict(self.statuses),
            "errorDistribution": {f"{status}: {text}": number for status, text, number in self.errors},
            "latencyDistribution": [
                {"percentage": percentage, "latency": _nanoseconds(seconds)} for percentage, seconds in self.percentiles
            ],
            "histogram": [
                {"mark": bar.limit, "count": bar.count, "frequency": bar.count / latencies.count}
                for bar in latencies.bars(_BARS)
            ],
            "neverMade": run.never_made,
            "unanswered": len(run.waiting),
            "clientBusy": self.busy,
            "notes": list(self.notes()),
        }


def _nanoseconds(seconds: float) -> int:
    return round(seconds * 1e9)
