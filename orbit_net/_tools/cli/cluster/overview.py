"""Aggregates node reports into the cluster figures that ``orbit-net status`` prints as tables or JSON."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from math import isfinite
from typing import TYPE_CHECKING, Final

from orbit_net._tools.cli.cluster.activity import actors_of, links_of, totals_of
from orbit_net._tools.cli.cluster.connectivity import BrokenLink, address_warnings, broken_links, is_cut_off, serves
from orbit_net._tools.cli.cluster.totals import Totals, Traffic
from orbit_net._tools.cli.figures import age
from orbit_net._transports.common.idempotency import DEFAULT_TTL
from orbit_net.proto.orbit.node import NodePhase

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit_net._tools.cli.cluster.activity import ActorFigures, LinkFigures
    from orbit_net._tools.cli.cluster.node_status import LastReports
    from orbit_net.proto.orbit.node import GetReportResponse, RaftReport


_OF_POLLS: Final = ("orbit.node.OperatorService/", "orbit.consensus.RaftConsensus/Exchange")
"""The calls that a poll causes. They are excluded from the traffic figures, or an idle node would look busy."""


@dataclass(frozen=True, slots=True)
class StoreFigures:
    """The state store of one node."""

    name: str
    identity: str
    health: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredFigures:
    """The stored actors of one type, in the whole cluster. None means that no node has counted a figure."""

    type: str
    actors: int | None
    bytes: int | None
    failing_reminders: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFigures:
    """The figures of one node. None means unknown or not applicable."""

    name: str
    target: str
    answers: bool
    failure: str = ""
    """The error of the last poll."""
    silent: float = 0.0
    """Seconds since the last response, or else since the first poll."""
    was_heard: bool = False
    """Whether the node has ever responded."""
    phase: str = ""
    not_ready: Sequence[str] = ()
    serves: bool = False
    """Whether the node responds and can serve calls."""
    unreachable: bool | None = None
    """Whether it has withdrawn because the other nodes cannot connect to it. None if it does not check that."""
    cannot_reach: Sequence[str] | None = None
    """The peers to which its connections fail, whether they run or not. None if it does not check that."""
    embedded: bool = False
    """Whether it is an ``EmbeddedNode``."""
    cut_off: bool = False
    """Whether it is a member of a Raft cluster whose leader it has no contact with."""
    slow_turns: Sequence[str] = ()
    degraded: Sequence[str] = ()
    """Why transactional state or the state store is unavailable."""
    warnings: Sequence[str] = ()
    store: StoreFigures | None = None
    uptime: float | None = None
    role: str | None = None
    term: int | None = None
    apply_lag: int | None = None
    """Committed entries that the state machine has not applied."""
    replication_lag: int | None = None
    """Entries in the leader's log that this node has not acknowledged."""
    key_retention: int | None = None
    """Seconds for which idempotency keys with the default time hold."""
    clock_offset: float | None = None
    """Seconds by which its clock is ahead of a majority of the Raft voters."""
    traffic: Traffic = field(default_factory=Traffic)
    actors: int | None = None
    invocations: float | None = None
    """Actor invocations per second. They travel on streams, so they are not counted as calls."""
    in_doubt: int | None = None
    oldest_in_doubt: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Overview:
    """The figures of a whole cluster."""

    nodes: Sequence[NodeFigures]
    leader: str | None
    """The leader of the highest reported term."""
    term: int | None
    links: Sequence[LinkFigures]
    actors: Sequence[ActorFigures]
    absent_voters: Sequence[str] = ()
    """The Raft voters that are not among the nodes, as after their shutdown."""
    lacks_quorum: bool = False
    """Whether Raft has no leader, and too few voters respond to elect one."""
    can_serve: bool = True
    """Whether any node can serve calls."""
    broken_links: Sequence[BrokenLink] = ()
    """The connections that keep failing between nodes that are running."""
    stored: Sequence[StoredFigures] | None = None
    """None if no node reports any."""

    def is_failing(self, *, strict: bool = False) -> bool:
        """Return whether the cluster needs an operator. With ``strict``, it also does if a voter is not running."""
        if self.lacks_quorum or not self.can_serve or self.broken_links or (strict and self.absent_voters):
            return True
        return any(node.degraded or node.unreachable or node.cut_off or not node.answers for node in self.nodes)


def overview(sightings: Iterable[LastReports], now: float) -> Overview:
    """Return the figures of a cluster. ``now`` is on the same clock as the reports."""
    sightings = list(sightings)
    heard = [(sighting, sighting.report) for sighting in sightings if sighting.report is not None and sighting.answers]
    rafts = [report.raft for _, report in heard if report.raft is not None]
    # A partitioned node may still consider itself the leader of an old term.
    term = max((raft.term for raft in rafts), default=None)
    newest = [raft for raft in rafts if raft.term == term]
    leading = next((raft for raft in newest if raft.role == "leader"), None)
    leader = next((raft.leader for raft in newest if raft.leader), None)
    latest = leading or max(newest, key=lambda raft: raft.last_index, default=None)
    voters = set() if latest is None else {member.node_id for member in latest.members if member.votes}
    responding = voters.intersection(report.node_id for _, report in heard)
    return Overview(
        nodes=[_node(sighting, leading, now) for sighting in sightings],
        leader=leader,
        term=term,
        links=[link for sighting, _ in heard for link in links_of(sighting)],
        actors=actors_of(sighting for sighting, _ in heard),
        absent_voters=sorted(voters.difference(sighting.node_id for sighting in sightings)),
        lacks_quorum=leader is None and bool(voters) and 2 * len(responding) <= len(voters),
        can_serve=any(serves(report) for _, report in heard),
        broken_links=broken_links([report for _, report in heard]),
        stored=_stored([report for _, report in heard]),
    )


def _stored(reports: Iterable[GetReportResponse]) -> list[StoredFigures] | None:
    """Return each type's figures from the most current node that has counted them."""
    found: dict[str, StoredFigures] = {}
    for report in sorted(reports, key=lambda report: 0 if report.raft is None else report.raft.applied_index):
        for one in report.stored:
            if one.failing_reminders is not None or one.type not in found:
                found[one.type] = StoredFigures(
                    type=one.type, actors=one.actors, bytes=one.size, failing_reminders=one.failing_reminders
                )
    return [found[name] for name in sorted(found)] or None


def known(seconds: float) -> float | None:
    """Return a reported duration, or None if it is not finite."""
    return seconds if isfinite(seconds) else None


def _node(sighting: LastReports, leading: RaftReport | None, now: float) -> NodeFigures:
    report = sighting.report
    if report is None or not sighting.answers:
        return NodeFigures(
            name=sighting.name,
            target=sighting.target,
            answers=False,
            failure=sighting.failure or "not polled yet",
            silent=max(0.0, now - sighting.since),
            was_heard=report is not None,
        )
    figures = NodeFigures(
        name=sighting.name,
        target=sighting.target,
        answers=True,
        was_heard=True,
        phase=phase_name(report.phase),
        not_ready=report.not_ready,
        serves=serves(report),
        embedded=report.embedded,
        cut_off=is_cut_off(report, leading),
        slow_turns=[turn for actors in report.actors for turn in actors.slow_turns],
        degraded=report.degraded,
        warnings=[*report.warnings, *address_warnings(report, leading), *_key_warnings(report.raft)],
        uptime=known(report.uptime),
        clock_offset=None if report.clock_offset is None else known(report.clock_offset),
        traffic=_served(report).traffic(_served(sighting.before), sighting.interval),
        actors=sum(actor.active for actor in report.actors),
        invocations=None if sighting.interval is None else sum(one.invocations or 0.0 for one in actors_of([sighting])),
    )
    # An empty message is falsy, so compare with None.
    if (raft := report.raft) is not None:
        figures = replace(
            figures,
            role=raft.role,
            term=raft.term,
            apply_lag=max(0, raft.commit_index - raft.applied_index),
            replication_lag=_replication_lag(report.node_id, leading),
            key_retention=raft.key_retention or None,
        )
    if (reach := report.reach) is not None:
        figures = replace(figures, unreachable=reach.withdrawn, cannot_reach=[peer.node_id for peer in reach.failing])
    if (store := report.store) is not None:
        figures = replace(figures, store=StoreFigures(store.name, store.identity, store.health))
    if (found := report.transactions) is not None:
        figures = replace(figures, in_doubt=found.in_doubt, oldest_in_doubt=known(found.oldest_in_doubt))
    return figures


def _key_warnings(raft: RaftReport | None) -> list[str]:
    if raft is None or raft.role != "leader" or not 0 < raft.key_retention < DEFAULT_TTL // 1_000:
        return []
    warning = (
        f"idempotency keys hold for only {age(raft.key_retention)}, because the group is at its limit of keys. It "
        "refuses new ones while none is ten minutes old: raise max_idempotency_keys"
    )
    return [warning]


def phase_name(phase: int) -> str:
    """Return the lower-case name of a node's lifecycle phase."""
    try:
        return str(NodePhase(phase).name).lower()
    except ValueError:  # a value from a newer release
        return "unspecified"


def _replication_lag(node_id: str, leading: RaftReport | None) -> int | None:
    if leading is None:
        return None
    if node_id == leading.leader:
        return 0
    matches = (member.match_index for member in leading.members if member.node_id == node_id)
    match = next(matches, None)
    return None if match is None else max(0, leading.last_index - match)


def _served(report: GetReportResponse | None) -> Totals:
    """Return the totals of all calls that a node has served."""
    methods = [] if report is None else report.methods
    own = (method for method in methods if not method.method.lstrip("/").startswith(_OF_POLLS))
    return sum(map(totals_of, own), Totals())
