"""Builds a node's status report (``orbit-net status``) from its components and the process's metrics."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Any, Final

import anyio

import orbit_net
from orbit_net._actors.node.directories import PeerDirectory
from orbit_net._actors.node.readiness import Readiness, Stage
from orbit_net._actors.node.schemas import schema_warnings, schemas_of
from orbit_net._base.lru import BoundedDict
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net.observe import BreakerStateChanged, Observation, SubchannelChanged, observe
from orbit_net.proto.orbit.node import (
    ActorReport,
    FailingPeerReport,
    GetReportResponse,
    LatencyReport,
    LinkReport,
    MemberReport,
    MethodReport,
    NodePhase,
    ReachReport,
    StoreReport,
    TransactionReport,
)
from orbit_net.telemetry.registry import OTHER

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit_net._actors.node.parts import NodeParts
    from orbit_net._actors.node.store.guard import StoreGuard
    from orbit_net._base.observe.histogram import Histogram
    from orbit_net.telemetry.registry import Readings


_PHASES: Final = {
    Stage.STARTING: NodePhase.STARTING,
    Stage.SERVING: NodePhase.SERVING,
    Stage.LEAVING: NodePhase.DRAINING,
    Stage.GONE: NodePhase.DRAINING,
}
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


def report_of(parts: NodeParts, readiness: Readiness, links: LinkStates, *, uptime: float) -> GetReportResponse:
    """Return the node's current status report."""
    counted = {instrument.name: readings for instrument, readings in parts.metrics.families()}
    guard = parts.store.guard
    report = GetReportResponse(
        node_id=parts.node_id.key,
        namespace=parts.node_id.namespace,
        version=orbit_net.__version__,
        address=parts.address,
        uptime=uptime,
        phase=_PHASES[readiness.stage],
        not_ready=readiness.reasons(),
        serves=readiness.serves,
        reach=_reach(parts),
        warnings=parts.unhosted.warnings()
        + current_pacer().warnings()
        + schema_warnings(parts)
        + ([] if guard is None else guard.health.warnings()),
        store=None if guard is None or not guard.is_active else _store(guard),
        members=_members(parts),
        links=_links(counted["grpc.client.call.duration"], links),
        methods=_methods(counted["grpc.server.call.duration"]),
        actors=_actors(parts, counted["orbit.invocation.duration"]),
        transactions=_transactions(counted["orbit.transaction.phase"]),
    )
    for feature in parts.features:
        feature.report(report)
    report.degraded += [] if guard is None else guard.health.degraded()
    return report


def progress_of(parts: NodeParts, readiness: Readiness) -> GetReportResponse:
    """Return the part of the report that the other members depend on: the phase, and the position in Raft."""
    of_features = GetReportResponse(transactions=TransactionReport())
    for feature in parts.features:
        feature.report(of_features)
    own = parts.node_id
    phase = _PHASES[readiness.stage]
    return GetReportResponse(node_id=own.key, namespace=own.namespace, phase=phase, raft=of_features.raft)


def _reach(parts: NodeParts) -> ReachReport | None:
    if isinstance(parts.directory, PeerDirectory):  # nothing checks its peers
        return None
    now = anyio.current_time()
    addresses = parts.members.addresses() | {info.id: info.target for info in parts.directory.nodes}
    failing = [
        FailingPeerReport(node_id=peer.key, address=addresses.get(peer, ""), seconds=now - since)
        for peer, since in sorted(parts.reach.faults.items())
    ]
    return ReachReport(failing=failing, withdrawn=parts.reach.withdrawn)


def _store(guard: StoreGuard) -> StoreReport:
    claim = guard.claim
    return StoreReport(
        name=claim.store,
        identity=claim.id,
        recorded=claim.is_recorded,
        serving=claim.is_serving,
        health=guard.health.condition,
        withdrawn_types=sorted(guard.health.withdrawn),
    )


def _members(parts: NodeParts) -> list[MemberReport]:
    return [
        MemberReport(
            node_id=info.id.key,
            address=info.target,
            status=info.status.name,
            actor_types=list(info.capabilities.addressable_types),
        )
        for info in sorted(parts.directory.nodes, key=lambda info: info.id)
    ]


def _links(calls: Readings, links: LinkStates) -> list[LinkReport]:
    by_target: defaultdict[str, dict[str, list[Histogram]]] = defaultdict(lambda: defaultdict(list))
    for (_, target, status), histogram in calls:
        by_target[target.removeprefix(_SCHEME)][status].append(_histogram(histogram))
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


def _methods(calls: Readings) -> list[MethodReport]:
    by_method: defaultdict[str, dict[str, list[Histogram]]] = defaultdict(lambda: defaultdict(list))
    for (method, status), histogram in calls:
        by_method[method][status].append(_histogram(histogram))
    return [
        MethodReport(
            method=method if method == OTHER else f"/{method}",
            calls=_counts(statuses),
            latency=_latency(histogram for histograms in statuses.values() for histogram in histograms),
        )
        for method, statuses in sorted(by_method.items())
    ]


def _actors(parts: NodeParts, invocations: Readings) -> list[ActorReport]:
    server = parts.actors.actors
    active = Counter(reference.addressable_type for reference in server.active)
    outcomes: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for (side, kind, _, outcome), histogram in invocations:
        if side == "server":
            outcomes[kind][outcome] += sum(_histogram(histogram).counts)
    slow: defaultdict[str, list[str]] = defaultdict(list)
    for reference, method, seconds in server.slow_turns():
        slow[reference.addressable_type].append(f"{reference}.{method} has been running for {seconds:.0f} s")
    schemas = schemas_of(parts)
    return [
        ActorReport(
            type=kind,
            active=active[kind],
            invocations=dict(outcomes[kind]),
            slow_turns=slow[kind][:10],
            schema="" if schemas is None else schemas.digests.get(kind, ""),
        )
        for kind in sorted(server.addressable_types)
    ]


def _transactions(phases: Readings) -> TransactionReport:
    ended: Counter[str] = Counter()
    for (role, phase, outcome), histogram in phases:
        if (role, phase) == ("coordinator", "end"):
            ended[outcome] += sum(_histogram(histogram).counts)
    return TransactionReport(committed=ended["committed"], aborted=ended.total() - ended["committed"])


def _histogram(reading: Any) -> Histogram:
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
