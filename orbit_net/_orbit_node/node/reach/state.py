"""A node's current conclusions about its peers and itself, for placement, rebalancing and the status report."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit_net.model import NodeId


@dataclass(slots=True)
class ReachState:
    """The results of the reachability checks. It stays empty with a static directory."""

    failing: dict[NodeId, float] = field(default_factory=dict)
    """The peers to which this node's connections fail, and since when on the event loop's clock."""
    crashing: frozenset[NodeId] = frozenset()
    """The peers that have crashed repeatedly, and have not stayed up for long enough since."""
    reporters: tuple[NodeId, ...] = ()
    """The peers that need this node, and report that they cannot connect to it, sorted."""
    withdrawn: bool = False
    """Whether this node leaves its work to the others, because they cannot connect to it."""
    withdrawn_peers: frozenset[NodeId] = frozenset()
    """The peers that report that they have withdrawn."""
    unneeded: frozenset[NodeId] = frozenset()
    """The peers to which this node has no reason to connect."""
    considered: set[NodeId] = field(default_factory=set)
    """The nodes that were possible hosts of an actor since the monitor last emptied this set."""

    @property
    def faults(self) -> dict[NodeId, float]:
        """The part of ``failing`` that an operator has to repair."""
        return {peer: since for peer, since in self.failing.items() if peer not in self.unneeded}

    def is_avoided(self, node: NodeId) -> bool:
        """Return whether a node should get no actors while another one can take them."""
        return node in self.failing or node in self.crashing

    def preferred(self, hosts: list[NodeId]) -> list[NodeId]:
        """Return the best of an actor's possible hosts. It is empty only if ``hosts`` is."""
        self.considered |= {*hosts}
        if not self.failing and not self.crashing:
            return hosts
        reachable = [node for node in hosts if node not in self.failing]
        stable = [node for node in reachable if node not in self.crashing]
        return stable or reachable or hosts
