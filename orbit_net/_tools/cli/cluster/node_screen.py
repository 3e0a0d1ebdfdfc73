"""The detail view of one node in ``orbit-net top``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._tools.cli.cluster.activity import actors_of, links_of, methods_of
from orbit_net._tools.cli.cluster.cluster_screen import TRAFFIC, breaker, link_state, number, silence, state, traffic
from orbit_net._tools.cli.cluster.overview import known, phase_name
from orbit_net._tools.cli.cluster.table import Cell, Column, Row, Screen, TextTable, Tone
from orbit_net._tools.cli.figures import age, count, rate

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._tools.cli.cluster.activity import ActorFigures, LinkFigures, MethodFigures
    from orbit_net._tools.cli.cluster.node_status import LastReports
    from orbit_net.proto.orbit.node import GetReportResponse, MemberReport, OpenTransactionReport, RaftReport


_FACTS: Final = (Column(""), Column(""))
_DOUBTS: Final = (
    Column("TRANSACTION"),
    Column("COORDINATOR"),
    Column("PHASE"),
    Column("FOR", is_number=True),
    Column("ACTORS"),
)
_CONSENSUS: Final = (Column("MEMBER"), Column("VOTES"), Column("HAS", is_number=True), Column("BEHIND", is_number=True))
_DIRECTORY: Final = (Column("NODE"), Column("ADDRESS"), Column("STATUS"), Column("HOSTS"))
_LINKS: Final = (Column("TO"), Column("STATE"), Column("BREAKER"), *TRAFFIC)
_METHODS: Final = (Column("METHOD"), Column("CALLS", is_number=True), Column("ERRORS", is_number=True), *TRAFFIC)
_ACTORS: Final = (
    Column("TYPE"),
    Column("ACTIVE", is_number=True),
    Column("CALLS/S", is_number=True),
    Column("FAILED/S", is_number=True),
)


def node_screen(sighting: LastReports, now: float) -> Screen:
    """Return the tables for a node's last report, even if the node no longer responds."""
    heading = [Cell(sighting.name), Cell(sighting.target)]
    if not sighting.answers:
        failure, was_heard = sighting.failure or "not polled yet", sighting.report is not None
        heading.append(silence(failure, now - sighting.since, was_heard=was_heard))
    report = sighting.report
    return Screen(heading, [] if report is None else list(_tables(sighting, report)))


def _tables(sighting: LastReports, report: GetReportResponse) -> Iterator[TextTable]:
    yield TextTable("", _FACTS, [Row([Cell(name), cell]) for name, cell in _facts(report)])
    yield TextTable("IN DOUBT", _DOUBTS, [Row(_doubt(transaction)) for transaction in sighting.doubts])
    if report.raft is not None:
        yield TextTable("CONSENSUS", _CONSENSUS, [Row(cells) for cells in _members(report.raft)])
    yield TextTable("LINKS", _LINKS, [Row(_link(link)) for link in links_of(sighting)])
    yield TextTable("METHODS", _METHODS, [Row(_method(method)) for method in methods_of(sighting)])
    yield TextTable("ACTORS", _ACTORS, [Row(_actor(actor)) for actor in actors_of([sighting])])
    yield TextTable("DIRECTORY", _DIRECTORY, [Row(_entry(member)) for member in report.members])


def _facts(report: GetReportResponse) -> Iterator[tuple[str, Cell]]:
    yield "name", Cell(f"{report.node_id} in {report.namespace}" if report.namespace else report.node_id)
    yield "address", Cell(report.address)
    yield "version", Cell(report.version)
    yield "up", Cell(age(known(report.uptime)))
    yield "phase", state(phase_name(report.phase))
    for reason in report.not_ready:
        yield "not ready", Cell(reason, tone=Tone.WARNING)
    if report.reach is not None:
        for peer in report.reach.failing:
            yield "cannot reach", Cell(f"{peer.node_id} for {age(known(peer.seconds))}", tone=Tone.BAD)
    for actors in report.actors:
        for turn in actors.slow_turns:
            yield "slow turn", Cell(turn, tone=Tone.WARNING)
    for reason in report.degraded:
        if reason not in report.not_ready:
            yield "degraded", Cell(reason, tone=Tone.WARNING)
    for warning in report.warnings:
        yield "warning", Cell(warning, tone=Tone.WARNING)
    if (store := report.store) is not None:
        text = f"{store.health}: {store.name}, identity {store.identity or 'unknown'}"
        yield "state store", Cell(text, tone=Tone.PLAIN if store.health == "ok" else Tone.WARNING)
    if (raft := report.raft) is not None:
        yield "role", Cell(f"{raft.role} in term {raft.term}, leader {raft.leader or 'unknown'}")
        last, committed, applied = map(count, (raft.last_index, raft.commit_index, raft.applied_index))
        yield "log", Cell(f"{last} entries, {committed} committed, {applied} applied")
        if raft.idempotency_keys:
            yield "idempotency keys", Cell(f"{count(raft.idempotency_keys)}, held for {age(raft.key_retention)}")
    if report.embedded:
        yield "counters", Cell("calls and ended transactions are counted only while the node is polled")
    if (found := report.transactions) is not None:
        text = f"{count(found.coordinated)} open, {count(found.committed)} committed, {count(found.aborted)} aborted"
        yield "transactions", Cell(text)
        if found.in_doubt:
            text = f"{count(found.in_doubt)}, the oldest for {age(known(found.oldest_in_doubt))}"
            yield "in doubt", Cell(text, tone=Tone.WARNING)


def _doubt(transaction: OpenTransactionReport) -> list[Cell]:
    waited, actors = age(known(transaction.age)), ", ".join(transaction.actors)
    names = (transaction.transaction_id, transaction.coordinator, transaction.phase, waited, actors)
    return [Cell(name) for name in names]


def _members(raft: RaftReport) -> Iterator[list[Cell]]:
    for member in raft.members:
        # Only the leader knows each member's progress.
        match = None
        if raft.role == "leader":
            match = raft.last_index if member.node_id == raft.leader else member.match_index
        behind = None if match is None else max(0, raft.last_index - match)
        votes = Cell("yes" if member.votes else "no")
        yield [Cell(member.node_id), votes, number(match), number(behind, Tone.WARNING)]


def _link(link: LinkFigures) -> list[Cell]:
    return [Cell(link.target), link_state(link), breaker(link.breaker), *traffic(link.traffic)]


def _method(method: MethodFigures) -> list[Cell]:
    return [Cell(method.method), number(method.calls), number(method.errors), *traffic(method.traffic)]


def _actor(actor: ActorFigures) -> list[Cell]:
    return [Cell(actor.type), number(actor.active), Cell(rate(actor.invocations)), Cell(rate(actor.failures))]


def _entry(member: MemberReport) -> list[Cell]:
    status = Cell(member.status, tone=Tone.PLAIN if member.status == "ACTIVE" else Tone.WARNING)
    return [Cell(member.node_id), Cell(member.address), status, Cell(", ".join(member.actor_types))]
