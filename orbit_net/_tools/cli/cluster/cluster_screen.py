"""The cluster overview of ``orbit-net status`` and ``top``, as tables."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._tools.cli.cluster.table import Cell, Column, Row, Screen, TextTable, Tone
from orbit_net._tools.cli.figures import age, count, latency, rate

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._tools.cli.cluster.activity import ActorFigures, LinkFigures
    from orbit_net._tools.cli.cluster.overview import NodeFigures, Overview, StoredFigures
    from orbit_net._tools.cli.cluster.totals import Traffic


TRAFFIC: Final = (
    Column("CALLS/S", is_number=True),
    Column("ERRORS/S", is_number=True),
    Column("MEDIAN", is_number=True, spare=6),
    Column("99 %", is_number=True),
)
"""The columns of :func:`traffic`."""

_NODES: Final = (
    Column("NODE"),
    Column("STATE"),
    Column("ROLE"),
    Column("TERM", is_number=True, spare=3),
    Column("TO APPLY", is_number=True, spare=4),
    Column("BEHIND", is_number=True),
    *TRAFFIC,
    Column("ACTORS", is_number=True, spare=1),
    Column("INVOKED/S", is_number=True, spare=3),
    Column("IN DOUBT", is_number=True, spare=2),
    Column("UP", is_number=True, spare=5),
)
_LINKS: Final = (Column("FROM"), Column("TO"), Column("STATE"), Column("BREAKER"), *TRAFFIC)
_ACTORS: Final = (
    Column("TYPE"),
    Column("ACTIVE", is_number=True),
    Column("NODES", is_number=True),
    Column("CALLS/S", is_number=True),
    Column("FAILED/S", is_number=True),
)
_STORED: Final = (
    Column("TYPE"),
    Column("ACTORS", is_number=True),
    Column("BYTES", is_number=True),
    Column("FAILING REMINDERS", is_number=True),
)
_STATES: Final = {"serving": Tone.GOOD, "ready": Tone.GOOD, "transient failure": Tone.BAD, "idle": Tone.PLAIN}
_BREAKERS: Final = {"closed": Tone.GOOD, "open": Tone.BAD}


def cluster_screen(overview: Overview, *, sort: int = 0, is_reversed: bool = False) -> Screen:
    """Return the tables of nodes (sorted by a column), problems, links and actor types."""
    nodes = TextTable("", _NODES, [Row(_node(node), node.target) for node in overview.nodes])
    return Screen(
        list(_heading(overview)),
        [
            nodes.sorted_by(sort, is_reversed=is_reversed),
            TextTable("TROUBLE", (Column("NODE"), Column("WHAT")), list(_troubles(overview))),
            TextTable("NOT CHECKED", (Column("NODE"), Column("WHAT")), list(_unchecked(overview))),
            TextTable("LINKS", _LINKS, [Row(_link(link)) for link in overview.links]),
            TextTable("ACTORS", _ACTORS, [Row(_actor(actor)) for actor in overview.actors]),
            TextTable("STORED", _STORED, [Row(_stored(stored)) for stored in overview.stored or ()]),
        ],
    )


def _heading(overview: Overview) -> Iterator[Cell]:
    nodes = overview.nodes
    yield Cell(f"{len(nodes)} node{'s' * (len(nodes) != 1)}")
    silent = sum(not node.answers for node in nodes)
    if silent:
        yield Cell(f"{silent} not responding", tone=Tone.BAD)
    if silent < len(nodes) and not overview.can_serve:
        yield Cell("no node can serve", tone=Tone.BAD)
    unreachable = sum(bool(node.unreachable) or node.cut_off for node in nodes)
    if unreachable:
        yield Cell(f"{unreachable} unreachable", tone=Tone.BAD)
    if broken := len(overview.broken_links):
        yield Cell(f"{broken} broken link{'s' * (broken != 1)}", tone=Tone.BAD)
    if overview.leader is not None:
        yield Cell(f"leader {overview.leader} in term {overview.term}")
    elif any(node.role is not None for node in nodes):
        yield Cell("no leader and no quorum" if overview.lacks_quorum else "no leader", tone=Tone.BAD)
    failing = sum(node.store is not None and node.store.health not in ("ok", "unchecked") for node in nodes)
    if failing:
        yield Cell(f"state store failing on {failing}", tone=Tone.BAD)
    doubts = sum(node.in_doubt or 0 for node in nodes)
    if doubts:
        yield Cell(f"{count(doubts)} transactions in doubt", tone=Tone.WARNING)


def number(value: int | None, tone: Tone = Tone.PLAIN) -> Cell:
    """Return a cell with a count. ``tone`` applies if the count is not zero."""
    return Cell(count(value), value, tone if value else Tone.PLAIN)


def traffic(found: Traffic) -> list[Cell]:
    """Return the cells of :data:`TRAFFIC`."""
    return [
        Cell(rate(found.calls), found.calls),
        Cell(rate(found.errors), found.errors, Tone.BAD if found.errors else Tone.PLAIN),
        Cell(latency(found.median), found.median),
        Cell(latency(found.slow), found.slow),
    ]


def state(text: str) -> Cell:
    """Return the cell for a node's or a connection's state."""
    return Cell(text, text, _STATES.get(text, Tone.WARNING))


def link_state(link: LinkFigures) -> Cell:
    """Return the cell for a link's state. A connection to a peer that no longer responds may still be open."""
    if not link.failing or link.state == "transient failure":
        return state(link.state)
    text = "silent" if link.state == "ready" else "failing"
    return Cell(text, text, Tone.BAD)


def silence(failure: str, seconds: float, *, was_heard: bool) -> Cell:
    """Return the cell for an unresponsive node. The downtime is known only if the node has responded before."""
    since = f"no answer for {age(seconds)}" if was_heard else f"no answer since polling started {age(seconds)} ago"
    return Cell(f"{since}: {failure}", tone=Tone.BAD)


def breaker(text: str) -> Cell:
    """Return the cell of a circuit breaker; empty where there is none."""
    return Cell(text, text, _BREAKERS.get(text, Tone.WARNING))


def _node(node: NodeFigures) -> list[Cell]:
    name = Cell(node.name, node.name)
    if not node.answers:
        return [name, Cell("no answer", "no answer", Tone.BAD), *[Cell("")] * (len(_NODES) - 2)]
    return [
        name,
        _node_state(node),
        Cell(node.role or "", node.role, Tone.GOOD if node.role == "leader" else Tone.PLAIN),
        number(node.term),
        number(node.apply_lag, Tone.WARNING),
        number(node.replication_lag, Tone.WARNING),
        *traffic(node.traffic),
        number(None if node.embedded else node.actors),  # a group activates no actors
        Cell(rate(node.invocations), node.invocations),
        number(node.in_doubt, Tone.WARNING),
        Cell(age(node.uptime), node.uptime),
    ]


def _node_state(node: NodeFigures) -> Cell:
    if node.unreachable or node.cut_off:
        return Cell("unreachable", "unreachable", Tone.BAD)
    if node.not_ready:
        return state("not ready")
    return state("degraded" if node.degraded else node.phase)


def _unchecked(overview: Overview) -> Iterator[Row]:
    if len(overview.nodes) > 1:
        for node in overview.nodes:
            if node.answers and node.cannot_reach is None and not node.embedded:
                text = "does not check its connections to other nodes: it has a static directory"
                yield Row([Cell(node.name), Cell(text)])


def _troubles(overview: Overview) -> Iterator[Row]:
    for name in overview.absent_voters:
        yield Row([Cell(name), Cell("is a Raft voter, but is not running; stop no other node", tone=Tone.WARNING)])
    for link in overview.broken_links:
        text = f"has failed to connect to {link.peer} for {age(link.seconds)}, although that node is running"
        yield Row([Cell(link.node), Cell(text, tone=Tone.BAD)])
    for node in overview.nodes:
        if node.cut_off:
            text = f"is running, but has no contact with the Raft leader {overview.leader}"
            yield Row([Cell(node.name), Cell(text, tone=Tone.BAD)])
        if not node.answers:
            yield Row([Cell(node.name), silence(node.failure, node.silent, was_heard=node.was_heard)])
        for reason in dict.fromkeys((*node.not_ready, *node.degraded, *node.slow_turns, *node.warnings)):
            yield Row([Cell(node.name), Cell(reason, tone=Tone.WARNING)])
        if node.in_doubt:
            text = f"{count(node.in_doubt)} transactions in doubt, the oldest for {age(node.oldest_in_doubt)}"
            yield Row([Cell(node.name), Cell(text, tone=Tone.WARNING)])
    for stored in overview.stored or ():
        if stored.failing_reminders:
            text = f"{stored.type} has failing reminders: list them with `orbit-net state list TARGET --failing`"
            yield Row([Cell(""), Cell(text, tone=Tone.WARNING)])


def _link(link: LinkFigures) -> list[Cell]:
    return [Cell(link.node), Cell(link.target), link_state(link), breaker(link.breaker), *traffic(link.traffic)]


def _stored(stored: StoredFigures) -> list[Cell]:
    return [Cell(stored.type), number(stored.actors), number(stored.bytes), number(stored.failing_reminders, Tone.BAD)]


def _actor(actor: ActorFigures) -> list[Cell]:
    return [
        Cell(actor.type),
        number(actor.active),
        number(actor.nodes),
        Cell(rate(actor.invocations)),
        Cell(rate(actor.failures), tone=Tone.BAD if actor.failures else Tone.PLAIN),
    ]
