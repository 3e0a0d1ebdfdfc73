"""The nodes that an embedded node counts as its cluster: its ``peers``, corrected by the members of its Raft group."""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING

from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._node.group import GroupMember
    from orbit_net._node.topology import Topology


class Members:
    """A node that was added to ``group`` counts before ``peers`` lists it. A removed one counts only as a host."""

    def __init__(self, topology: Topology, group: GroupMember | None) -> None:
        self._topology = topology
        self._group = group
        without_vote = topology.addresses.keys() - set(topology.voters)
        self._permanent = {topology.own, *without_vote, *chain(*topology.hosts.values())}

    def _in_group(self) -> dict[NodeId, str]:
        """Return the members of the group, each with its address if the log has one."""
        driver = None if self._group is None else self._group.node.driver
        if driver is None:
            return {}
        membership = driver.core.log.membership
        stored = dict(membership.addresses)
        return {NodeId.parse(name): stored.get(name, "") for name in membership.members}

    def addresses(self) -> dict[NodeId, str]:
        """Return the address of each node of the cluster. It is empty if this node knows none."""
        listed = {node: str(address) for node, address in self._topology.addresses.items()}
        in_group = self._in_group()
        if not in_group:
            return listed
        return {node: in_group.get(node) or listed.get(node, "") for node in sorted({*in_group, *self._permanent})}

    def includes(self, node: NodeId) -> bool:
        """Return whether a node belongs to the cluster."""
        return node in self.addresses()

    def peers(self) -> Iterator[NodeId]:
        """Yield the nodes that need not authenticate as clients. A removed one may still finish its transactions."""
        yield from self._topology.addresses  # checked at each call of a peer, which mostly needs no more
        yield from self._in_group()

    def is_peer(self, node: NodeId) -> bool:
        """Return whether a node is among :meth:`peers`."""
        return node in self._topology.addresses or node in self._in_group()
