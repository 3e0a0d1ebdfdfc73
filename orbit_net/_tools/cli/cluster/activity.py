"""Computes traffic rates per peer, method and actor type from consecutive status reports of a cluster node."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit_net._tools.cli.cluster.totals import Totals
from orbit_net.proto.orbit.node import GetReportResponse

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._tools.cli.cluster.node_status import LastReports
    from orbit_net._tools.cli.cluster.totals import Traffic
    from orbit_net.proto.orbit.node import ActorReport, LinkReport, MethodReport


_NOTHING: Final = GetReportResponse()
"""Replaces a missing report. Note that an empty message is falsy, as this one is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkFigures:
    """The state and traffic of one node's connections to an endpoint."""

    node: str
    target: str
    state: str
    breaker: str
    traffic: Traffic
    failing: bool | None = None
    """Whether the endpoint is a peer to which connections fail. None if it does not check that."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MethodFigures:
    """The calls that a node has served for one method."""

    method: str
    calls: int
    errors: int
    traffic: Traffic


@dataclass(frozen=True, slots=True, kw_only=True)
class ActorFigures:
    """The actors of one type, on all nodes."""

    type: str
    active: int
    nodes: int
    invocations: float | None
    """Per second."""
    failures: float | None


def totals_of(method: MethodReport) -> Totals:
    """Return a node's cumulative counters for a method."""
    return Totals.of(method.calls, "OK", method.latency)


def methods_of(sighting: LastReports) -> list[MethodFigures]:
    """Return the figures of each method in a node's last report."""
    before = {method.method: totals_of(method) for method in (sighting.before or _NOTHING).methods}
    found = []
    for method in sorted((sighting.report or _NOTHING).methods, key=lambda method: method.method):
        totals = totals_of(method)
        traffic = totals.traffic(before.get(method.method), sighting.interval)
        found.append(MethodFigures(method=method.method, calls=totals.calls, errors=totals.errors, traffic=traffic))
    return found


def links_of(sighting: LastReports) -> list[LinkFigures]:
    """Return the links that a node had when it last reported."""
    before = {link.target: _link_totals(link) for link in (sighting.before or _NOTHING).links}
    reach = (sighting.report or _NOTHING).reach
    failing = None if reach is None else {peer.address for peer in reach.failing}
    return [
        LinkFigures(
            node=sighting.name,
            target=link.target,
            state=link.state,
            breaker=link.breaker,
            traffic=_link_totals(link).traffic(before.get(link.target), sighting.interval),
            failing=None if failing is None else link.target in failing,
        )
        for link in sorted((sighting.report or _NOTHING).links, key=lambda link: link.target)
    ]


def _link_totals(link: LinkReport) -> Totals:
    return Totals.with_latency(link.calls, link.errors, link.latency)


def actors_of(sightings: Iterable[LastReports]) -> list[ActorFigures]:
    """Return the actors of some nodes by type."""
    found: dict[str, ActorFigures] = {}
    for sighting in sightings:
        before = {actor.type: _invocations(actor) for actor in (sighting.before or _NOTHING).actors}
        for actor in (sighting.report or _NOTHING).actors:
            traffic = _invocations(actor).traffic(before.get(actor.type), sighting.interval)
            others = found.get(actor.type)
            found[actor.type] = ActorFigures(
                type=actor.type,
                active=actor.active + (others.active if others else 0),
                nodes=1 + (others.nodes if others else 0),
                invocations=_sum(traffic.calls, others.invocations if others else None),
                failures=_sum(traffic.errors, others.failures if others else None),
            )
    return sorted(found.values(), key=lambda figures: figures.type)


def _invocations(actor: ActorReport) -> Totals:
    return Totals.of(actor.invocations, "value")


def _sum(one: float | None, other: float | None) -> float | None:
    return one if other is None else other if one is None else one + other
