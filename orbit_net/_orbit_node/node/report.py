"""Builds a node's status report (``orbit-net status``) from its components and the process's metrics."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Final

import anyio

import orbit_net
from orbit_net._operations.traffic import invocation_outcomes, link_reports, method_reports, transaction_report
from orbit_net._orbit_node.node.directories import PeerDirectory
from orbit_net._orbit_node.node.readiness import Readiness, Stage
from orbit_net._orbit_node.node.schemas import schema_warnings, schemas_of
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net.proto.orbit.node import (
    ActorReport,
    FailingPeerReport,
    GetReportResponse,
    MemberReport,
    NodePhase,
    ReachReport,
    StoreReport,
    TransactionReport,
)

if TYPE_CHECKING:
    from orbit_net._operations.traffic import LinkStates
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net._orbit_node.node.store.guard import StoreGuard
    from orbit_net.telemetry.registry import Readings


_PHASES: Final = {
    Stage.STARTING: NodePhase.STARTING,
    Stage.SERVING: NodePhase.SERVING,
    Stage.LEAVING: NodePhase.DRAINING,
    Stage.GONE: NodePhase.DRAINING,
}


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
        links=link_reports(counted["grpc.client.call.duration"], links),
        methods=method_reports(counted["grpc.server.call.duration"]),
        actors=_actors(parts, counted["orbit.invocation.duration"]),
        transactions=transaction_report(counted["orbit.transaction.phase"]),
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


def _actors(parts: NodeParts, invocations: Readings) -> list[ActorReport]:
    server = parts.actors.actors
    active = Counter(reference.addressable_type for reference in server.active)
    outcomes = invocation_outcomes(invocations)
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
