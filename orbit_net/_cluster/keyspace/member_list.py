"""The members of the cluster, as etcd's interface has them: with numbers, and URLs."""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, TypeVar

from grpclib.exceptions import GRPCError

from orbit_net._cluster.keyspace.core.errors import NOT_STARTED
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import Member, ResponseHeader

if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from orbit_net.raft import RaftConsensus


Answer = TypeVar("Answer", bound="Any")


def number_of(node: NodeId) -> int:
    """Return the number of a member: made of its name, so that all know it."""
    return int.from_bytes(blake2b(str(node).encode(), digest_size=8).digest(), "big")


class MemberList:
    """Who belongs to the cluster of ``consensus``, and where clients reach them: at ``addresses``, or where Raft does.

    A node that is no member yet knows itself alone. ``scheme`` is that of the URLs: "http", or "https".
    """

    def __init__(self, consensus: RaftConsensus, addresses: Mapping[NodeId, str], scheme: str) -> None:
        self._consensus = consensus
        self.addresses = dict(addresses)
        self.number = number_of(consensus.node_id)
        """That of this node."""
        self._cluster = 0
        self._scheme = scheme

    def header(self, revision: int) -> ResponseHeader:
        """Return the header of an answer that is this node's. Raises :class:`GRPCError` before Raft has started."""
        try:
            term = self._consensus.get_current_term()
        except ConfigurationError as error:
            raise GRPCError(*NOT_STARTED) from error
        if not self._cluster:
            self._cluster = self._consensus.status().membership.cluster
        return ResponseHeader(cluster_id=self._cluster, member_id=self.number, revision=revision, raft_term=term)

    def sign(self, answer: Answer) -> Answer:
        """Give an answer the header of this node, with the revision that it has."""
        answer.header = self.header(answer.header.revision)
        return answer

    def address(self, node: NodeId) -> str | None:
        """Return where clients reach a node, if that is known."""
        return self.addresses.get(node) or dict(self._consensus.status().membership.addresses).get(str(node))

    def find(self, number: int) -> NodeId | None:
        """Return the member of a number."""
        return next((node for node in self._nodes() if number_of(node) == number), None)

    def _nodes(self) -> list[NodeId]:
        names = self._consensus.status().membership.members or {str(self._consensus.node_id)}
        return [NodeId.parse(name) for name in sorted(names)]

    def describe(self) -> list[Member]:
        """Return all members, sorted by their names."""
        membership = self._consensus.status().membership
        addresses = dict(membership.addresses)
        members = []
        for node in self._nodes():
            client = self.address(node)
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
        return f"<MemberList of {self._consensus.node_id}: {', '.join(map(str, self._nodes()))}>"
