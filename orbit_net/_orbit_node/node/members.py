"""The nodes of a cluster and their addresses, as one node knows them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._rpc.transport.security.credentials import credentials_of
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from orbit_net._orbit_node.etcd.settings import OwnMember
    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net._rpc.transport.security.credentials import Credentials


class Members:
    """This node and those in ``[peers]``. A feature that changes the membership replaces the callbacks."""

    def __init__(self, config: NodeConfig) -> None:
        self._node_id = config.node_id
        self.address = ""
        """Where others reach this node; empty before it listens."""
        self.peers = {NodeId(name, config.node.namespace): address for name, address in config.peers.items()}
        self._moved: dict[NodeId, str] = {}
        """The last current addresses of ``peers``. They outlast a removal, after which a node finishes its work."""
        self.unusable: dict[NodeId, str] = {}
        """The agreed address of each member that this node reaches only at the one in ``peers``."""
        self.agreed: Callable[[], Collection[str]] = tuple
        """Returns the members that the cluster has agreed on. They replace ``[peers]``, unless there are none."""
        self.added: Callable[[], Mapping[NodeId, str]] = dict
        """Returns the addresses that the cluster has agreed on."""
        self.removal_objection: Callable[[NodeId], str | None] = lambda _: None
        """Returns why a member must not be removed, if it must not."""
        self.own: OwnMember | None = None
        """This node's member of the key space, if it has one."""
        self.directory_tls: Credentials | None = None
        """The loaded credentials for etcd or the key space. A client that is created later must not read the files."""
        if config.directory.kind == "etcd" and config.directory.tls is not None:
            self.directory_tls = credentials_of(config.directory.tls)

    def set_address(self, address: str) -> None:
        """Record where others reach this node, once it listens."""
        self.address = address

    def addresses(self) -> dict[NodeId, str]:
        """Return the nodes of the cluster, this one included, and their current addresses.

        As in Raft's transport, the address with which another node was added or updated replaces that in ``[peers]``.
        Founding members have no such address, so each node may reach them at a different one.
        """
        added = self.added()
        for node, address in added.items():
            if node in self.peers and node != self._node_id:
                self._moved[node] = self.peers[node] if self.unusable.get(node) == address else address
        return {self._node_id: self.address, **added, **self.peers, **self._moved}

    def other_addresses(self) -> list[str]:
        """Return the addresses of the other members; of all known nodes if this one is none, as its log may be old."""
        addresses = self.addresses()
        del addresses[self._node_id]
        if self.is_outside():
            return list(addresses.values())
        agreed = self.agreed()
        return [address for node, address in addresses.items() if str(node) in agreed]

    def is_outside(self) -> bool:
        """Return whether this node is missing from the agreed members."""
        return str(self._node_id) not in self.agreed()

    def is_member(self, node: NodeId) -> bool:
        """Return whether a node belongs to the cluster.

        ``[peers]`` lists a removed node until the next restart. Such a node counts only while it has data to hand over.
        """
        agreed = self.agreed()
        if node == self._node_id or str(node) in agreed:
            return True
        return node in self.peers and (not agreed or self.removal_objection(node) is not None)
