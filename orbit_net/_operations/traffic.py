"""The parts of a node's status report that come from the process's metrics."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.lru import BoundedDict
from orbit_net.observe import BreakerStateChanged, Observation, SubchannelChanged, observe
from orbit_net.proto.orbit.node import (
    LatencyReport,
    LinkReport,
    MethodReport,
    TransactionReport,
)
from orbit_net.telemetry.registry import OTHER

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit_net._base.observe.histogram import Histogram
    from orbit_net.telemetry.registry import Readings


_SCHEME: Final = "dns:///"
"""The scheme that metric labels put before ``host:port`` (gRFC A66)."""
_MAX_TARGETS: Final = 1_000
"""The maximum number of targets that are tracked."""
_BEST_FIRST: Final = ("ready", "connecting", "transient failure", "idle")


class LinkStates:
    """Tracks the connectivity and circuit breaker states of this process's outgoing connections, while it is open."""

    def __init__(self) -> None:
        self.breakers: BoundedDict[str, str] = BoundedDict(_MAX_TARGETS)
        """The state of each circuit breaker that has ever changed state."""
        self._states: BoundedDict[str, Counter[str]] = BoundedDict(_MAX_TARGETS)
        self._observations: list[Observation] = []

    def open(self) -> None:
        """Start observing."""
        self._observations = [observe(self._note, SubchannelChanged), observe(self._move, BreakerStateChanged)]

    def close(self) -> None:
        """Stop observing. Idempotent."""
        while self._observations:
            self._observations.pop().close()

    def _note(self, event: SubchannelChanged) -> None:
        states = self._states.get(event.target)
        if states is None:
            states = self._states[event.target] = Counter()
        # Each connection to a target has its own state. No event reports the initial one.
        if states[event.before]:
            states[event.before] -= 1
        if event.after != "shutdown":
            states[event.after] += 1

    def _move(self, event: BreakerStateChanged) -> None:
        self.breakers[event.target] = event.after

    def of(self, target: str) -> str:
        """Return the best state of the connections to a target. Without any it is ``idle``: the next call connects."""
        states = self._states.get(target) or Counter()
        return next((state for state in _BEST_FIRST if states[state]), "idle")

    def __repr__(self) -> str:
        return f"<LinkStates of {len(self._states)} targets>"


def link_reports(calls: Readings, links: LinkStates) -> list[LinkReport]:
    """Return the state and the calls of each target, from the readings of ``grpc.client.call.duration``."""
    by_target: defaultdict[str, dict[str, list[Histogram]]] = defaultdict(lambda: defaultdict(list))
    for (_, target, status), histogram in calls:
        by_target[target.removeprefix(_SCHEME)][status].append(histogram_of(histogram))
    return [
        LinkReport(
            target=target,
            state=links.of(target),
            breaker=links.breakers.get(target, ""),
            calls=sum(counts.values()),
            errors=sum(count for status, count in counts.items() if status != "OK"),
            latency=_latency(histogram for histograms in statuses.values() for histogram in histograms),
        )
        for target, statuses in sorted(by_target.items())
        for counts in [_counts(statuses)]
    ]


def method_reports(calls: Readings) -> list[MethodReport]:
    """Return the calls of each method, from the readings of ``grpc.server.call.duration``."""
    by_method: defaultdict[str, dict[str, list[Histogram]]] = defaultdict(lambda: defaultdict(list))
    for (method, status), histogram in calls:
        by_method[method][status].append(histogram_of(histogram))
    return [
        MethodReport(
            method=method if method == OTHER else f"/{method}",
            calls=_counts(statuses),
            latency=_latency(histogram for histograms in statuses.values() for histogram in histograms),
        )
        for method, statuses in sorted(by_method.items())
    ]


def invocation_outcomes(invocations: Readings) -> defaultdict[str, Counter[str]]:
    """Return the number of served invocations for each actor type and outcome."""
    outcomes: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for (side, kind, _, outcome), histogram in invocations:
        if side == "server":
            outcomes[kind][outcome] += sum(histogram_of(histogram).counts)
    return outcomes


def transaction_report(phases: Readings) -> TransactionReport:
    """Return the numbers of ended transactions, from the readings of ``orbit.transaction.phase``."""
    ended: Counter[str] = Counter()
    for (role, phase, outcome), histogram in phases:
        if (role, phase) == ("coordinator", "end"):
            ended[outcome] += sum(histogram_of(histogram).counts)
    others = ended["committed"] + ended["repeated"] + ended["unknown"]
    return TransactionReport(committed=ended["committed"], aborted=ended.total() - others)


def histogram_of(reading: Any) -> Histogram:
    """Narrow the reading of a histogram instrument to its type."""
    found: Histogram = reading
    return found


def _counts(statuses: Mapping[str, Iterable[Histogram]]) -> dict[str, int]:
    return {status: sum(sum(histogram.counts) for histogram in histograms) for status, histograms in statuses.items()}


def _latency(histograms: Iterable[Histogram]) -> LatencyReport:
    """Merge histograms that have the same bucket bounds."""
    bounds: tuple[float, ...] = ()
    counts: list[int] = []
    total = 0.0
    for histogram in histograms:
        bounds, total = histogram.bounds, total + histogram.total
        counts = (
            [sum(pair) for pair in zip(counts, histogram.counts, strict=True)] if counts else list(histogram.counts)
        )
    return LatencyReport(bounds=list(bounds), counts=counts, sum=total)
