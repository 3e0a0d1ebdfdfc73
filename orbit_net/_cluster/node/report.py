"""Builds a node's status report (``orbit-net status``) from its components and the process's metrics."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Any, Final

import orbit_net
from orbit_net._cluster.node.readiness import Readiness, Stage
from orbit_net._cluster.node.schemas import schema_warnings, shapes_of
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.node import (
    ActorReport,
    GetReportResponse,
    LatencyReport,
    LinkReport,
    MemberReport,
    MethodReport,
    NodePhase,
    RaftMemberReport,
    RaftReport,
    StoreReport,
    TransactionReport,
)
from orbit_net.raft import Role
from orbit_net.telemetry.registry import OTHER

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit_net._base.observe.histogram import Histogram
    from orbit_net._cluster.node.link_states import LinkStates
    from orbit_net._cluster.node.parts import NodeParts
    from orbit_net._cluster.node.store_guard import StoreGuard
    from orbit_net.raft import RaftConsensus
    from orbit_net.telemetry.registry import Readings


_PHASES: Final = {
    Stage.STARTING: NodePhase.STARTING,
    Stage.SERVING: NodePhase.SERVING,
    Stage.LEAVING: NodePhase.DRAINING,
    Stage.GONE: NodePhase.DRAINING,
}
_SCHEME: Final = "dns:///"
"""The scheme that metric labels put before ``host:port`` (gRFC A66)."""
_ROLES: Final = {"pre-candidate": "candidate"}


def report_of(parts: NodeParts, readiness: Readiness, links: LinkStates, *, uptime: float) -> GetReportResponse:
    """Return the node's current status report."""
    counted = {instrument.name: readings for instrument, readings in parts.metrics.families()}
    guard = parts.store.guard
    return GetReportResponse(
        node_id=parts.node_id.key,
        namespace=parts.node_id.namespace,
        version=orbit_net.__version__,
        address=parts.address,
        uptime=uptime,
        phase=_PHASES[readiness.stage],
        not_ready=readiness.reasons(),
        degraded=parts.homes.degraded() + ([] if guard is None else guard.health.degraded()),
        warnings=parts.unhosted.warnings()
        + schema_warnings(parts)
        + ([] if guard is None else guard.health.warnings()),
        store=None if guard is None or not guard.is_active else _store(guard),
        raft=None if parts.raft is None else _raft(parts.raft, readiness),
        members=_members(parts),
        links=_links(counted["grpc.client.call.duration"], links),
        methods=_methods(counted["grpc.server.call.duration"]),
        actors=_actors(parts, counted["orbit.invocation.duration"]),
        transactions=_transactions(parts, counted["orbit.transaction.phase"]),
    )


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


def _raft(raft: RaftConsensus, readiness: Readiness) -> RaftReport | None:
    try:
        status = raft.status()
    except ConfigurationError:  # Raft has not loaded its log yet
        return None
    own, membership = str(raft.node_id), status.membership
    role = "learner" if own in membership.learners else status.role.value
    matches = {**status.matches, own: status.last_index} if status.role is Role.LEADER else {}
    return RaftReport(
        role=_ROLES.get(role, role),
        term=status.term,
        leader="" if status.leader is None else NodeId.parse(status.leader).key,
        last_index=status.last_index,
        commit_index=status.commit,
        applied_index=status.applied,
        catching_up=readiness.catch_up is not None and not readiness.catch_up.is_done,
        members=[
            RaftMemberReport(
                node_id=NodeId.parse(name).key, votes=name in membership.voters, match_index=matches.get(name, 0)
            )
            for name in sorted(membership.members)
        ],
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
    shapes = shapes_of(parts)
    return [
        ActorReport(
            type=kind,
            active=active[kind],
            invocations=dict(outcomes[kind]),
            slow_turns=slow[kind][:10],
            schema="" if shapes is None else shapes.digests.get(kind, ""),
        )
        for kind in sorted(server.addressable_types)
    ]


def _transactions(parts: NodeParts, phases: Readings) -> TransactionReport:
    ended: Counter[str] = Counter()
    for (role, phase, outcome), histogram in phases:
        if (role, phase) == ("coordinator", "end"):
            ended[outcome] += sum(_histogram(histogram).counts)
    node = parts.transactions
    doubts = [identity.created_at for identity in node.participants.in_doubt_transactions]
    return TransactionReport(
        coordinated=node.coordinator.under_way,
        committed=ended["committed"],
        aborted=ended.total() - ended["committed"],
        in_doubt=len(doubts),
        oldest_in_doubt=max(0.0, time.time() - min(doubts) / 1_000) if doubts else 0.0,
    )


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
