"""Decides which nodes need each other, and so whose reports count towards a withdrawal. No I/O, and no clock.

In a segmented network many connections fail by design. So a node is judged only by its *fellows*, which vote in Raft
with it or host one of its actor types, and by its *callers*, which have routed an invocation to it or considered it as
an actor's host.

A node knows its fellows. But only a caller knows that it is one, and whether it can connect to another host of the same
actors. If it cannot, a withdrawal would move the actors for nothing. Such a caller *abstains*, as does a peer that does
not need the node: its report has neither a success nor a duration of failure.

A report that abstains still has the error. A fellow that has restarted cannot see the types that a withdrawn node has
removed from the directory, but its error must keep that node from returning.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._orbit_node.node.reach.evidence import Verdict

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from orbit_net.model import NodeId


class Needs:
    """The relations between the node ``own`` and its peers."""

    def __init__(self, own: NodeId) -> None:
        self._own = own
        self._voters: Collection[NodeId] = ()
        self._offered: Mapping[NodeId, set[str]] = {}
        self._types: dict[NodeId, set[str]] = {}
        """All types that a node has offered since it registered, including those that it has withdrawn."""
        self._called: set[NodeId] = set()

    def update(self, voters: Collection[NodeId], offered: Mapping[NodeId, set[str]], called: Iterable[NodeId]) -> None:
        """Record Raft's voters, the types that each node accepts now, and further peers that this node has called."""
        self._voters = voters
        self._offered = offered
        self._called.update(called)
        for node, types in offered.items():
            self._types.setdefault(node, set()).update(types)

    def forget(self, peer: NodeId) -> None:
        """Discard everything about a peer that has left."""
        self._types.pop(peer, None)
        self._called.discard(peer)

    def is_host(self, node: NodeId) -> bool:
        """Return whether a node has actor types."""
        return bool(self._types.get(node))

    def is_fellow_voter(self, peer: NodeId) -> bool:
        """Return whether both this node and a peer vote in Raft."""
        return self._own in self._voters and peer in self._voters

    def is_needed(self, peer: NodeId) -> bool:
        """Return whether this node is a fellow or a caller of a peer."""
        return peer in self._called or self.is_fellow(peer)

    def can_take_over(self, peer: NodeId) -> bool:
        """Return whether a peer could take the leadership or some actors of this node."""
        return self.is_fellow_voter(peer) or self._can_replace(peer, self._own)

    def report(self, peer: NodeId, verdict: Verdict, usable: Iterable[NodeId]) -> Verdict:
        """Return this node's report for a peer. ``usable`` are the reachable nodes that have not withdrawn."""
        if self.is_fellow(peer):
            return verdict
        if peer in self._called and (verdict.reached or any(self._can_replace(other, peer) for other in usable)):
            return verdict
        return Verdict(error=verdict.error)

    def counts(self, peer: NodeId, report: Verdict) -> bool:
        """Return whether a peer's report on this node counts."""
        return self.is_fellow(peer) or report.reached or report.failing_for > 0

    def is_fellow(self, peer: NodeId) -> bool:
        """Return whether a peer votes in Raft with this node, or hosts one of its actor types."""
        own = self._types.get(self._own, set())
        return self.is_fellow_voter(peer) or not own.isdisjoint(self._types.get(peer, ()))

    def _can_replace(self, other: NodeId, node: NodeId) -> bool:
        offered = self._offered.get(other, set())
        return not offered.isdisjoint(self._types.get(node, ()))
