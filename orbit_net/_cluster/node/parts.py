"""Builds a node's components (actor directory, actors, transactions, Raft) from its configuration."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from orbit_net._cluster.homes import HomeDirectory
from orbit_net._cluster.node.directories import JoinedDirectory, PeerDirectory, etcd_arguments
from orbit_net._cluster.node.members import Members
from orbit_net._cluster.node.state import NodeStore
from orbit_net._cluster.node.unhosted import UnhostedTypes
from orbit_net._rpc.transport.address import TcpAddress
from orbit_net.directory import EtcdNodeResolver
from orbit_net.errors import ConfigurationError
from orbit_net.keyspace import Keyspace, KeyspaceServer
from orbit_net.messaging import ActorNode, LinkSettings
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.net import parse_target
from orbit_net.raft import DurableStorage, GrpcRaftTransport, RaftConsensus
from orbit_net.server import ServerSettings
from orbit_net.transactions import TransactionNode

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._cluster.node.config import NodeConfig
    from orbit_net.raft import IncrementalStateMachine, RaftEventHandler, StateMachine
    from orbit_net.telemetry import Metrics


_SILENCE = 10.0
"""Seconds without a response after which Raft reconnects to a peer."""


@dataclass(frozen=True, slots=True)
class NodeParts:
    """The parts of a node, except its server.

    ``directory`` places actors. ``homes`` places the participants of transactions, whose state is on one node's disk
    and moves only by an operator's command.
    """

    config: NodeConfig
    directory: PeerDirectory | JoinedDirectory
    members: Members
    homes: HomeDirectory
    actors: ActorNode
    transactions: TransactionNode
    raft: RaftConsensus | None
    keyspace: KeyspaceServer | None
    store: NodeStore
    unhosted: UnhostedTypes
    metrics: Metrics
    state_machine: StateMachine | IncrementalStateMachine | None

    @property
    def node_id(self) -> NodeId:
        """The node's ID."""
        return self.config.node_id

    @property
    def address(self) -> str:
        """The address that other nodes connect to; empty until the node is listening."""
        return self.members.addresses()[self.node_id]


def new_parts(
    config: NodeConfig,
    metrics: Metrics,
    *,
    state_machine: StateMachine | IncrementalStateMachine | None,
    handlers: Iterable[RaftEventHandler],
) -> NodeParts:
    """Create the components without opening them. Raises :class:`ConfigurationError`."""
    node_id, transport, security = config.node_id, config.transport, config.security
    peers = [info_of(config, name, address) for name, address in config.peers.items()]
    directory = _new_directory(config, peers)
    raft, keyspace, machine = _new_raft(config, state_machine, handlers)
    members = Members(config)
    homes = HomeDirectory(
        node_id,
        members.peers,
        members.addresses,
        joins=config.node.joins,
        folder=config.folder,
        security=config.security,
    )
    links = LinkSettings(timeout=transport.request_timeout, connect_timeout=transport.connect_timeout)
    store = NodeStore(config)
    parts = NodeParts(
        config=config,
        directory=directory,
        members=members,
        homes=homes,
        actors=ActorNode(
            node_id, directory, settings=links, actors=config.actors, security=security, store=store.store
        ),
        transactions=TransactionNode(
            node_id,
            homes,
            directory=_folder(config, "transactions"),
            config=config.transactions,
            participant_config=config.participants,
            transport=transport,
            security=security,
        ),
        raft=raft,
        keyspace=keyspace,
        store=store,
        unhosted=UnhostedTypes(config, directory, members, store),
        metrics=metrics,
        state_machine=machine,
    )
    homes.guard(parts.transactions)
    members.removal_objection = homes.removal_objection
    if raft is not None:
        members.agreed, members.added = lambda: raft.recognition.members, partial(_added, raft)
    if security is not None:
        parts.transactions.service.gate.restrict(members.is_member)
    if keyspace is not None:
        keyspace._cluster.removal_objection = homes.removal_objection  # noqa: SLF001 - not public
    return parts


def _added(raft: RaftConsensus) -> dict[NodeId, str]:
    try:
        return {NodeId.parse(name): at for name, at in raft.status().membership.addresses if at}
    except ConfigurationError:  # Raft has not read its log yet
        return {}


def _folder(config: NodeConfig, name: str) -> Path | None:
    return None if config.folder is None else Path(config.folder) / name


def _new_raft(
    config: NodeConfig,
    state_machine: StateMachine | IncrementalStateMachine | None,
    handlers: Iterable[RaftEventHandler],
) -> tuple[RaftConsensus | None, KeyspaceServer | None, StateMachine | IncrementalStateMachine | None]:
    """Return Raft, the key space server (unless a custom state machine replaces it), and the state machine."""
    if state_machine is not None and (config.directory.kind == "raft" or not config.has_raft):
        reason = (
            "directory.kind = 'raft' already uses it for the key space"
            if config.has_raft
            else "it is disabled: set node.raft = true"
        )
        raise ConfigurationError(f"a custom state machine needs Raft, but {reason}")
    if not config.has_raft:
        return None, None, None
    namespace, folder = config.node.namespace, _folder(config, "raft")
    keyspace = Keyspace()
    raft = RaftConsensus(
        config.node_id,
        [] if config.node.joins else [NodeId(name, namespace) for name in config.peers or [config.node.name]],
        config.raft,
        state_machine=keyspace if state_machine is None else state_machine,
        storage=None if folder is None else DurableStorage(folder, replace_damaged=config.node.replace_damaged),
        handlers=handlers,
        security=config.security,
    )
    if state_machine is not None:
        return raft, None, state_machine
    return raft, KeyspaceServer(raft, keyspace, addresses=_addresses(config)), keyspace


def _addresses(config: NodeConfig) -> dict[NodeId, str]:
    return {NodeId(name, config.node.namespace): address for name, address in config.peers.items()}


def info_of(config: NodeConfig, name: str, address: str | TcpAddress) -> NodeInfo:
    """Return the directory record of a node."""
    where = parse_target(address) if isinstance(address, str) else address
    assert isinstance(where, TcpAddress)
    tags = config.node.tags if name == config.node.name else {}
    return NodeInfo(NodeId(name, config.node.namespace), where.host, where.port, NodeCapabilities(tags=tags))


def _new_directory(config: NodeConfig, peers: Iterable[NodeInfo]) -> PeerDirectory | JoinedDirectory:
    if config.directory.kind == "static":
        return PeerDirectory(peers, config.node_id)
    return JoinedDirectory(partial(_new_resolver, config), config.listen)


def _new_resolver(config: NodeConfig, address: str) -> EtcdNodeResolver:
    return EtcdNodeResolver(namespace=config.node.namespace, **etcd_arguments(config, address))


def new_transport(config: NodeConfig) -> GrpcRaftTransport:
    """Return the Raft transport to the peers."""
    silence = min(_SILENCE, config.transport.request_timeout)
    return GrpcRaftTransport(config.node_id, _addresses(config), request_timeout=silence, config=config.transport)


def server_settings(config: NodeConfig) -> ServerSettings:
    """Return the gRPC server settings for a cluster node's configuration.

    Values that are not configured are derived from the node's client-side transport settings, so that the server
    accepts what other nodes with the same configuration send.
    """
    matching, given = ServerSettings.matching(config.transport), config.server
    keepalive = given.keepalive
    return replace(
        given,
        max_receive_message=given.max_receive_message or matching.max_receive_message,
        keepalive=matching.keepalive if keepalive == ServerSettings().keepalive else keepalive,
    )
