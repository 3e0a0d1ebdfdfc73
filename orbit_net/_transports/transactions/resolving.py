"""Ends the transactions whose coordinator has lost its log.

Only a participant that has committed still shows a decision to commit. So a transaction commits if any host reports
that, and aborts if all of them rule that out. Each host that applies this rule reaches the same outcome. In any other
case the transaction stays in doubt.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from grpclib.exceptions import GRPCError

from orbit_net._base.log.escape import quoted
from orbit_net._base.validation import invalid_argument, several
from orbit_net._transports.transactions.convert import TransactionIdConverter, TransactionStateConverter
from orbit_net._transports.transactions.core.messages import QueryStatus, StateKind, StatusResponse
from orbit_net._transports.transactions.participating.participants import host_of
from orbit_net._transports.transactions.sending.grpc_transport import ask_for_outcome
from orbit_net._transports.transactions.serving.status import status_of
from orbit_net._transports.transactions.transaction_id import is_decided_by_group
from orbit_net.errors import ConfigurationError, OrbitError, TransactionRefused
from orbit_net.model import NodeId
from orbit_net.proto.orbit.transactions import TransactionStatusRequest
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from orbit_net._transports.common.directory.resolver import NodeResolver
    from orbit_net._transports.transactions.node import TransactionNode
    from orbit_net._transports.transactions.serving.databases import Databases
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.proto.orbit.transactions import TransactionStatusResponse

_TIMEOUT: Final = 10.0
"""Seconds for the status query to one node, which may have to ask its database."""


def has_committed(response: TransactionStatusResponse) -> bool | None:
    """Return whether a node has committed a transaction, or None if it cannot know."""
    state = response.state if response.found else None
    if state is not None and TransactionStateConverter.from_proto(state).kind.commits:
        return True
    return False if response.knows_commits else None


class Resolution:
    """Resolves the transactions that are in doubt on ``node``."""

    def __init__(self, node: TransactionNode, resolver: NodeResolver, databases: Databases | None) -> None:
        self._node = node
        self._resolver = resolver
        self._databases = databases

    async def run(self, coordinator: NodeId | str, hosts: Iterable[NodeId | str] | None) -> dict[TransactionId, bool]:
        """Implement :meth:`TransactionNode.resolve_lost`."""
        listed = {info.id for info in getattr(self._resolver, "nodes", ())}
        if hosts is None and not listed:
            raise ConfigurationError("the resolver lists no nodes: pass all that have participants as hosts=")
        witnesses = {self._node.node_id, *(listed if hosts is None else _checked_hosts(hosts, listed))}
        in_doubt = self._node.service.in_doubt_transactions
        seen = host_of(self._node.participants).core.history.coordinators() | {each.coordinator for each in in_doubt}
        lost = self._find(coordinator, witnesses | listed | seen)
        if lost in listed:  # one that is only down may still have its decisions
            witnesses.add(lost)
        orphans = [each for each in in_doubt if each.coordinator == lost and await self._is_orphan(each)]
        return await self._resolve(orphans, sorted(witnesses))

    async def _is_orphan(self, identity: TransactionId) -> bool:
        """Return whether only the hosts can know an outcome. A Raft group may have committed what no host has yet."""
        if not is_decided_by_group(identity):
            return True
        try:
            reply = await ask_for_outcome(self._node.sender, identity.coordinator, QueryStatus(identity))
        except OrbitError:
            return False  # the group ends it once it is back
        return isinstance(reply, StatusResponse) and reply.state.kind is StateKind.UNKNOWN

    def _find(self, given: object, known: Collection[NodeId]) -> NodeId:
        """Return the node with this ID, printed ID or key."""
        if not isinstance(given, (str, NodeId)):
            raise invalid_argument("coordinator", given, "a NodeId or the name of a node")
        found = [node for node in known if given in (node, str(node), node.key)]
        if len(found) == 1:
            return found[0]
        if found:
            raise ConfigurationError(f"{quoted(str(given))} is ambiguous: pass one of {_names(found)}")
        raise ConfigurationError(
            f"{self._node.node_id} knows no node {quoted(str(given))}, and has no transaction of it. "
            f"It knows {_names(known)}"
        )

    async def _resolve(self, in_doubt: list[TransactionId], witnesses: list[NodeId]) -> dict[TransactionId, bool]:
        outcomes = {}
        unknown: dict[TransactionId, list[NodeId]] = {}
        for identity in in_doubt:
            commits = {peer: has_committed(await self._ask(peer, identity)) for peer in witnesses}
            commit = any(commits.values())
            if commit or None not in commits.values():
                await self._node.service.resolve(identity, commit=commit, reason="its coordinator has lost its log")
                outcomes[identity] = commit
            else:
                unknown[identity] = [peer for peer, answer in commits.items() if answer is None]
        if unknown:
            identity, peers = next(iter(unknown.items()))
            raise TransactionRefused(
                f"{len(unknown)} of {len(in_doubt)} transactions stay in doubt. {_names(peers)} cannot know whether it "
                f"has committed {identity}: its history is too short, its participants are written by hand, or it "
                "runs Orbit-RS. Find the outcome in its data, and pass that to "
                "service.resolve() on each host"
            )
        return outcomes

    async def _ask(self, peer: NodeId, identity: TransactionId) -> TransactionStatusResponse:
        request = TransactionStatusRequest(transaction_id=TransactionIdConverter.to_proto(identity))
        try:
            if peer == self._node.node_id:
                return await status_of(identity, self._node.service, self._databases)
            connection = await self._node.sender.pool.get_connection(await self._resolver.resolve_node(peer))
            return await TransactionServiceStub(connection).get_transaction_status(request, timeout=_TIMEOUT)
        except (OrbitError, GRPCError) as error:
            raise TransactionRefused(
                f"cannot resolve {identity} without {peer}, which may know of its commit. Start that node, with its "
                f"folder if it has one, and try again: {error}",
                retryable=True,
            ) from error

    def __repr__(self) -> str:
        return f"<Resolution on {self._node.node_id}>"


def _checked_hosts(hosts: Iterable[object], listed: Collection[NodeId]) -> list[NodeId]:
    """Return the nodes with these IDs, printed IDs or keys."""
    by_key = {node.key: node for node in listed}
    nodes = []
    for given in several(hosts):
        if not isinstance(given, (str, NodeId)):
            raise invalid_argument("hosts", hosts, "a list of NodeIds or names of nodes")
        nodes.append(given if isinstance(given, NodeId) else by_key.get(given) or NodeId.parse(given))
    return nodes


def _names(nodes: Iterable[NodeId]) -> str:
    return ", ".join(map(str, sorted(nodes)))
