"""Builds a node's components (actor directory, actors, state store) from its configuration."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from orbit_net._orbit_node.actor_node import ActorNode
from orbit_net._orbit_node.etcd.resolver import prefer_hosts
from orbit_net._orbit_node.node.directories import JoinedDirectory, PeerDirectory, etcd_arguments
from orbit_net._orbit_node.node.members import Members
from orbit_net._orbit_node.node.reach.state import ReachState
from orbit_net._orbit_node.node.store.backend import NodeStore
from orbit_net._orbit_node.node.store.unhosted import UnhostedTypes
from orbit_net._rpc.transport.sockets.address import TcpAddress
from orbit_net._transports.common.silence import PeerKind, noticing_silence
from orbit_net._transports.streams.settings import LinkSettings
from orbit_net.client import ChannelSettings
from orbit_net.directory import EtcdNodeResolver
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.net import parse_target
from orbit_net.server import ServerSettings

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._orbit_node.actor_node import ActorParts
    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net._orbit_node.node.features import Feature
    from orbit_net._transports.common.directory.placement import Placement
    from orbit_net.telemetry import Metrics


@dataclass(frozen=True, slots=True)
class NodeParts:
    """The parts of a node, except its server.

    ``features`` open in the order of the list, and close in reverse. ``state_machine`` is the program's own.
    """

    config: NodeConfig
    directory: PeerDirectory | JoinedDirectory
    members: Members
    actors: ActorNode
    actor_parts: ActorParts
    store: NodeStore
    unhosted: UnhostedTypes
    metrics: Metrics
    state_machine: Any
    reach: ReachState
    placement: Placement | None
    features: list[Feature] = field(default_factory=list)

    @property
    def node_id(self) -> NodeId:
        """The node's ID."""
        return self.config.node_id

    @property
    def address(self) -> str:
        """The address that other nodes connect to; empty until the node is listening."""
        return self.members.addresses()[self.node_id]


def new_parts(
    config: NodeConfig, metrics: Metrics, state_machine: Any, placement: Placement | None = None
) -> NodeParts:
    """Create the components without opening them. Raises :class:`ConfigurationError`."""
    reach = ReachState()
    peers = [info_of(config, name, address) for name, address in config.peers.items()]
    members = Members(config)
    directory = _new_directory(config, peers, reach, members, placement)
    if state_machine is not None and (config.directory.kind == "raft" or not config.has_raft):
        reason = (
            "directory.kind = 'raft' already uses it for the key space"
            if config.has_raft
            else "it is disabled: set node.raft = true"
        )
        raise ConfigurationError(f"a custom state machine needs Raft, but {reason}")
    links = LinkSettings(
        timeout=config.transport.request_timeout,
        connect_timeout=config.transport.connect_timeout,
        channel=noticing_silence(ChannelSettings(), PeerKind.NODE, config.transport),
    )
    store = NodeStore(config, members)
    actors = ActorNode(
        config.node_id, directory, settings=links, actors=config.actors, security=config.security, store=store.store
    )
    unhosted = UnhostedTypes(config, directory, members, store)
    actor_parts = actors._parts  # noqa: SLF001 - not public
    actor_parts.skip_schema_check()  # the store may need the server, which serves the actors
    if config.directory.kind == "raft":  # a cycle: the actors, which load these credentials, need the directory
        members.directory_tls = actor_parts.channels.loaded
    return NodeParts(
        config, directory, members, actors, actor_parts, store, unhosted, metrics, state_machine, reach, placement
    )


def info_of(config: NodeConfig, name: str, address: str | TcpAddress) -> NodeInfo:
    """Return the directory record of a node."""
    where = parse_target(address) if isinstance(address, str) else address
    assert isinstance(where, TcpAddress)
    tags = config.node.tags if name == config.node.name else {}
    return NodeInfo(NodeId(name, config.node.namespace), where.host, where.port, NodeCapabilities(tags=tags))


def _new_directory(
    config: NodeConfig, peers: Iterable[NodeInfo], reach: ReachState, members: Members, placement: Placement | None
) -> PeerDirectory | JoinedDirectory:
    if config.directory.kind == "static":
        if placement is not None and config.node.tags and config.peers.keys() - {config.node.name}:
            raise ConfigurationError(
                "placement= cannot use node.tags with the static directory, in which a node does not know the tags of "
                "its peers: set directory.kind to 'raft' or 'etcd'"
            )
        return PeerDirectory(peers, config.node_id, placement)
    return JoinedDirectory(partial(_new_resolver, config, reach, members, placement), config.listen)


def _new_resolver(
    config: NodeConfig, reach: ReachState, members: Members, placement: Placement | None, address: str
) -> EtcdNodeResolver:
    arguments = etcd_arguments(config, address, members)
    resolver = EtcdNodeResolver(namespace=config.node.namespace, placement=placement, **arguments)
    prefer_hosts(resolver, reach.preferred)
    return resolver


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
        adaptive_window=given.adaptive_window
        if config.transport.http2_adaptive_window
        else bool(given.adaptive_window),
    )
