"""The etcd-compatible key-value server, which assembles the etcd v3 services of one node."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Self

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.lifecycle import Openable, close_in_turn, opening
from orbit_net._base.aio.tasks import Signal, TaskOwner
from orbit_net._base.public import set_module
from orbit_net._base.validation import instance
from orbit_net._operations.etcd.cluster import ClusterService
from orbit_net._operations.etcd.leader_route import forwarding_settings
from orbit_net._operations.etcd.member_list import MemberList
from orbit_net._orbit_node.keyspace.commit_notice import CommitNotices
from orbit_net._orbit_node.keyspace.config import KeyspaceConfig
from orbit_net._orbit_node.keyspace.core.changes import size_of
from orbit_net._orbit_node.keyspace.core.commands import encode_request
from orbit_net._orbit_node.keyspace.core.watches import Watches
from orbit_net._orbit_node.keyspace.forwarding import KeyspaceRoute
from orbit_net._orbit_node.keyspace.leader_watch import LeaderWatch
from orbit_net._orbit_node.keyspace.lessor import Lessor
from orbit_net._orbit_node.keyspace.services.guard import Guard
from orbit_net._orbit_node.keyspace.services.key_value import KeyValueService
from orbit_net._orbit_node.keyspace.services.lease import LeaseService
from orbit_net._orbit_node.keyspace.services.maintenance import MaintenanceService
from orbit_net._orbit_node.keyspace.services.watch import WatchService
from orbit_net._rpc.client.channel_factory import ChannelFactory
from orbit_net._transports.common.auth.cluster_security import tls_of
from orbit_net._transports.raft.consensus import node_of
from orbit_net.client import TransportConfig
from orbit_net.errors import OrbitError
from orbit_net.proto.etcdserverpb import CompactionRequest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from anyio.abc import ByteStream

    from orbit_net._orbit_node.keyspace.core.keyspace import Keyspace
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.model import NodeId
    from orbit_net.net import TlsConfig
    from orbit_net.proto.mvccpb import KeyValue
    from orbit_net.raft import RaftConsensus
    from orbit_net.server import Service


_PAUSE = 0.5
"""Seconds before a failed compaction is retried."""


@set_module("orbit_net.keyspace")
class KeyspaceServer(Openable):
    """Serves etcd's v3 API for a replicated key space. Add ``services`` to the node's gRPC server.

    Args:
        consensus: The Raft node. Its security settings also apply to forwarded requests.
        keyspace: The state machine of ``consensus``.
        addresses: The client address of every node, including this one, for forwarding and for the member list. One
            that the :class:`~orbit_net.raft.GrpcRaftTransport` was given too follows the member's Raft address.
        config: Limits on the history, size and leases.
        tls: TLS settings for forwarding, if ``consensus`` has no security.
        connector: Opens a byte stream to an address, instead of a socket.
        random: Source of lease IDs.
        transport: The keepalive, connect timeout and reconnect backoff for forwarding.

    Example::

        keyspace = Keyspace()
        async with RaftConsensus(node_id, nodes, state_machine=keyspace, storage=DurableStorage("raft")) as consensus:
            async with KeyspaceServer(consensus, keyspace, addresses=addresses) as etcd:
                async with Server([RaftService(consensus), *etcd.services]) as server: ...
    """

    def __init__(
        self,
        consensus: RaftConsensus,
        keyspace: Keyspace,
        *,
        addresses: Mapping[NodeId, str],
        config: KeyspaceConfig | None = None,
        tls: TlsConfig | None = None,
        connector: Callable[[str], Awaitable[ByteStream]] | None = None,
        random: Random | None = None,
        transport: TransportConfig | None = None,
    ) -> None:
        self._host = KeyspaceHost(
            consensus,
            keyspace,
            addresses=addresses,
            config=config,
            tls=tls,
            connector=connector,
            random=random,
            transport=transport,
        )
        self.services: list[Service] = self._host.services
        """``KV``, ``Watch``, ``Lease``, ``Maintenance`` and ``Cluster`` of ``etcdserverpb``."""

    async def open(self) -> Self:
        """Start lease expiry and automatic compaction, which run while this node is the leader."""
        self._bind_loop()
        await self._host.open()
        return self

    async def aclose(self) -> None:
        """Stop the background tasks. The Raft node keeps applying committed commands."""
        self._check_loop("a key space server")
        await self._host.aclose()

    def update_node_address(self, node_id: NodeId, address: str) -> None:
        """Set the address at which a member serves the etcd API, for request forwarding and the member list."""
        self._host.update_node_address(node_id, address)

    def __repr__(self) -> str:
        return repr(self._host)


class KeyspaceHost:
    """The implementation of :class:`KeyspaceServer`, which an ``OrbitNode`` uses directly.

    That node has its own ``guard``, and passes ``check_operator`` and ``removal_objection`` for the cluster's service.
    """

    def __init__(
        self,
        consensus: RaftConsensus,
        keyspace: Keyspace,
        *,
        addresses: Mapping[NodeId, str],
        config: KeyspaceConfig | None = None,
        tls: TlsConfig | None = None,
        connector: Callable[[str], Awaitable[ByteStream]] | None = None,
        random: Random | None = None,
        transport: TransportConfig | None = None,
        guard: Guard | None = None,
        check_operator: Callable[[], None] | None = None,
        removal_objection: Callable[[NodeId], str | None] | None = None,
    ) -> None:
        raft = node_of(consensus)
        instance("config", config, KeyspaceConfig)
        instance("transport", transport, TransportConfig)
        config = config or KeyspaceConfig()
        settings = forwarding_settings(raft, transport or TransportConfig())
        tls = tls_of(raft.recognition.security, tls)
        self._raft = raft
        self._keyspace = keyspace
        self._tasks = TaskOwner("a KeyspaceServer")
        self._watches = Watches()
        self._lessor = Lessor(raft, keyspace)
        self._retention = Retention(raft, keyspace, config.history, config.history_size)
        self._leader_watch = LeaderWatch(raft, self._update)
        self._members = MemberList(raft, addresses, "http" if tls is None else "https")
        notices = CommitNotices(raft, self._members)
        factory = ChannelFactory(settings=settings, tls=tls, connector=connector, interceptors=[notices.receive])
        self.route = KeyspaceRoute(raft, keyspace, self._members, factory, notices)
        guard = guard or Guard(raft)
        members, route = self._members, self.route
        self.services: list[Service] = [
            KeyValueService(guard, keyspace, route, members, config.max_size),
            WatchService(guard, keyspace, self._watches, members, route, self._leader_watch, config.progress_interval),
            LeaseService(
                guard, keyspace, route, members, self._lessor, least=config.least_lease, random=random or Random()
            ),
            MaintenanceService(guard, raft, keyspace, route, members, max_size=config.max_size),
            ClusterService(guard, raft, route, members, check_operator or guard.check_operator, removal_objection),
        ]
        """``KV``, ``Watch``, ``Lease``, ``Maintenance`` and ``Cluster`` of ``etcdserverpb``."""

    async def open(self) -> None:
        """Start lease expiry and automatic compaction, which run while this node is the leader."""
        self._tasks.check_new()
        with opening("a KeyspaceServer"):
            await self.route.open()
            await self._tasks.open()
        self._keyspace.subscribe(self)
        self._leader_watch.start()
        self._tasks.start_soon(self._lessor.run)
        self._tasks.start_soon(self._retention.run)

    async def aclose(self) -> None:
        """Stop the background tasks. The Raft node keeps applying committed commands."""
        self._leader_watch.stop()
        self._keyspace.unsubscribe(self)
        await close_in_turn(self._tasks.aclose, self.route.aclose)

    def update_node_address(self, node_id: NodeId, address: str) -> None:
        """Set the address at which a member serves the etcd API, for request forwarding and the member list."""
        self._members.addresses[node_id] = address

    def _update(self) -> None:
        self._lessor.update()
        self._retention.update()

    # --- KeyspaceObserver ------------------------------------------------------------------------

    def on_change(self, revision: int, keys: Sequence[KeyValue]) -> None:
        """Notify the etcd watches, and automatic history compaction, of a new revision of the store."""
        self._watches.on_change(revision, keys)
        self._retention.on_change(revision, keys)

    def on_lease(self, lease: int, seconds: int) -> None:
        """Update the lease expiry timers after a lease was granted or revoked."""
        self._lessor.on_lease(lease, seconds)

    def on_restore(self, revision: int) -> None:
        """After a Raft snapshot has replaced the store, send etcd watches the changes that they have missed."""
        # At startup, the snapshot is restored on a worker thread.
        self._tasks.call(lambda: self._watches.on_restore(revision))

    def __repr__(self) -> str:
        return f"<KeyspaceServer of {self._raft.node_id}, {self._keyspace!r}, {self._watches!r}>"


class Retention:
    """Compacts the older half of the history when it exceeds ``limit`` revisions or ``size`` bytes.

    Only the leader does so, through a Raft command, so that all nodes compact to the same revision.
    """

    def __init__(self, raft: RaftNode, keyspace: Keyspace, limit: int, size: int) -> None:
        self._raft = raft
        self._keyspace = keyspace
        self._limit = limit
        self._size = size
        self._grown = 0
        self._changed = Signal()

    def on_change(self, revision: int, keys: Sequence[KeyValue]) -> None:
        """Account for a new revision."""
        self._grown += size_of(keys)
        if self._is_due():
            self._changed.set()

    def update(self) -> None:
        """Signal that the leader may have changed. Does not block."""
        self._changed.set()

    def _is_due(self) -> bool:
        versions = self._keyspace.versions
        long = versions.revision - max(versions.compacted, 1) > self._limit or self._grown > self._size
        return long and self._raft.is_leader()

    async def run(self) -> None:
        """Compact whenever it is due, until cancelled."""
        while True:
            while not self._is_due():
                await self._changed.wait()
            revision, size = self._keyspace.versions.recent(self._limit // 2, self._size // 2)
            try:
                if revision > self._keyspace.versions.compacted:
                    await self._raft.propose(encode_request(CompactionRequest(revision=revision)), forward=False)
                self._grown = size
            except GRPCError:
                continue  # already compacted by another request
            except OrbitError:
                await anyio.sleep(_PAUSE)

    def __repr__(self) -> str:
        return f"<Retention of {self._limit} revisions and {self._size} bytes>"
