"""The Raft membership in etcd's terms: numeric member IDs and URLs.

Most members serve Raft and the etcd API at one address, so their client address must follow Raft's. A member has
*moved* if Raft started with its configured client address, and now uses another. A client address that differed from
Raft's from the start is deliberately separate, and stays.

The two can also be separated later, by moving only Raft to another port or network. So the configured address of a
member that has moved is still used, but only after the member has responded there: another cluster may have it by now.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, TypeVar

from grpclib.exceptions import GRPCError

from orbit_net._operations.etcd.errors import NOT_STARTED
from orbit_net._transports.raft.sending.grpc_transport import address_tables
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import Member, ResponseHeader

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping
    from typing import Any

    from orbit_net._transports.raft.node import RaftNode


Answer = TypeVar("Answer", bound="Any")


def number_of(node: NodeId) -> int:
    """Return a node's etcd member ID, a hash of its name."""
    return _hash(str(node))


def _hash(text: str) -> int:
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), "big")


class MemberList:
    """The members of the cluster of ``raft`` and their client addresses.

    ``addresses`` are the configured client addresses. A node that has not joined yet lists only itself. ``scheme`` is
    the URL scheme, "http" or "https".
    """

    def __init__(self, raft: RaftNode, addresses: Mapping[NodeId, str], scheme: str) -> None:
        self._raft = raft
        self.addresses = dict(addresses)
        self.number = number_of(raft.node_id)
        """This node's member ID."""
        self._cluster = 0
        self._scheme = scheme

    def header(self, revision: int) -> ResponseHeader:
        """Return this node's response header. Raises :class:`GRPCError` before Raft has started."""
        try:
            term = self._raft.get_current_term()
        except ConfigurationError as error:
            raise GRPCError(*NOT_STARTED) from error
        if not self._cluster:
            number = self._raft.status().membership.cluster
            # Raft takes its cluster ID as evidence of membership, so the clients of a secured cluster must not see it.
            self._cluster = _hash(str(number)) if number and self._raft.recognition.security else number
        return ResponseHeader(cluster_id=self._cluster, member_id=self.number, revision=revision, raft_term=term)

    def sign(self, answer: Answer) -> Answer:
        """Give a response this node's header, keeping its revision."""
        answer.header = self.header(answer.header.revision)
        return answer

    def is_same_cluster(self, header: ResponseHeader) -> bool:
        """Return whether a response comes from a node with this cluster's log."""
        number = self._raft.status().membership.cluster
        return header.cluster_id in (number, _hash(str(number)))

    def address(self, node: NodeId) -> str | None:
        """Return a node's current client address, or None if it is unknown."""
        name = str(node)
        configured = self.addresses.get(node)
        if not configured:
            return dict(self._raft.status().membership.addresses).get(name)
        first, current = address_tables(self._raft.transport)
        if name in first and first[name] != current[name] and self._url(first[name]) == self._url(configured):
            return current[name]
        return configured

    def moved(self) -> list[NodeId]:
        """Return the members whose current client address is not the configured one."""
        configured = [node for node in self._nodes() if self.addresses.get(node)]
        return [node for node in configured if self.address(node) != self.addresses[node]]

    def find_former(self, number: int) -> NodeId | None:
        """Return the node with a member ID among all for which this node has had an address, or None."""
        names, _ = address_tables(self._raft.transport)
        nodes = [*self.addresses, *map(NodeId.parse, names)]
        return next((node for node in nodes if number_of(node) == number), None)

    def find(self, number: int) -> NodeId | None:
        """Return the node with a member ID, or None."""
        return next((node for node in self._nodes() if number_of(node) == number), None)

    def _nodes(self) -> list[NodeId]:
        names = self._raft.status().membership.members or {str(self._raft.node_id)}
        return [NodeId.parse(name) for name in sorted(names)]

    def describe(self, confirmed: Collection[NodeId] = ()) -> list[Member]:
        """Return all members, sorted by their names. Those in ``confirmed`` keep their configured client address."""
        membership = self._raft.status().membership
        addresses = dict(membership.addresses)
        members = []
        for node in self._nodes():
            client = self.addresses[node] if node in confirmed else self.address(node)
            peer = addresses.get(str(node), client)
            member = Member(id=number_of(node), name=node.key if node.namespace == "default" else str(node))
            member.peer_ur_ls = [] if peer is None else [self._url(peer)]
            member.client_ur_ls = [] if client is None else [self._url(client)]
            member.is_learner = str(node) in membership.learners
            members.append(member)
        return members

    def _url(self, target: str) -> str:
        target = target.removeprefix("dns:///")
        return target if "://" in target or target.startswith("unix:") else f"{self._scheme}://{target}"

    def __repr__(self) -> str:
        return f"<MemberList of {self._raft.node_id}: {', '.join(map(str, self._nodes()))}>"
