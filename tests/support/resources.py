"""Factories for each kind of resource that runs background tasks. They need no running event loop."""

from orbit_net._base.aio.lifecycle import Openable, close_in_turn, opening
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net.actors import ActorNode, ActorServer
from orbit_net.client import Channel, ConnectionPool, SubchannelPool
from orbit_net.directory import EtcdNodeResolver, StaticNodeResolver
from orbit_net.model import NodeId, NodeInfo
from orbit_net.raft import GrpcRaftTransport, RaftConsensus
from orbit_net.server import Server
from orbit_net.testing import ChannelFor, MemoryConnector
from orbit_net.transactions import (
    DurableParticipants,
    GrpcTransactionMessageSender,
    TransactionCoordinator,
    TransactionNode,
)
from support.echo import Echo, RawCodec
from support.etcd_double import EtcdDouble

__all__ = ["LIVES"]

ME = NodeId("n1")


class ResolverWithEtcd(Openable):
    """A resolver that holds a lease, with its etcd."""

    def __init__(self):
        self._etcd = EtcdDouble()
        self._tasks = TaskOwner("the line to an etcd")
        self._resolver = EtcdNodeResolver(
            ["m:1", "m:2"], node=NodeInfo(ME, url="127.0.0.1", port=1), connector=self._connect
        )

    async def _connect(self, _):
        return await MemoryConnector(self._tasks, self._etcd.serve_stream)()

    async def open(self):
        """Open the etcd first."""
        self._tasks.check_new()
        with opening("a resolver"):
            await self._etcd.open()
            await self._tasks.open()
            await self._resolver.open()
        return self

    async def aclose(self):
        """Close the etcd last."""
        await close_in_turn(self._resolver.aclose, self._tasks.aclose, self._etcd.aclose)


class StartedConsensus(Openable):
    """The leader of a single-node cluster."""

    def __init__(self):
        self._consensus = RaftConsensus(ME, [ME])

    async def open(self):
        await self._consensus.open()
        await self._consensus.start(GrpcRaftTransport(ME, {ME: "127.0.0.1:1"}))
        return self._consensus

    async def aclose(self):
        await self._consensus.aclose()


LIVES = {
    "ActorNode": lambda: ActorNode(ME, StaticNodeResolver([])),
    "ActorServer": ActorServer,
    "Channel": lambda: Channel("127.0.0.1:1"),
    "ChannelFor": lambda: ChannelFor([Echo()], codec=RawCodec()),
    "ConnectionPool": ConnectionPool,
    "DurableParticipants": lambda: DurableParticipants(ME),
    "EtcdNodeResolver": ResolverWithEtcd,
    "GrpcRaftTransport": lambda: GrpcRaftTransport(ME, {ME: "127.0.0.1:1"}),
    "GrpcTransactionMessageSender": lambda: GrpcTransactionMessageSender(ME, StaticNodeResolver([])),
    "RaftConsensus": StartedConsensus,
    "Server": lambda: Server([Echo()], codec=RawCodec()),
    "SubchannelPool": SubchannelPool,
    "TransactionCoordinator": lambda: TransactionCoordinator(
        ME, GrpcTransactionMessageSender(ME, StaticNodeResolver([]))
    ),
    "TransactionNode": lambda: TransactionNode(ME, StaticNodeResolver([])),
}
