"""In-process key space members on real ports, which substitute for etcd and can be killed and restarted."""

from contextlib import asynccontextmanager

import anyio

from orbit_net.directory import EtcdClient
from orbit_net.errors import OrbitError
from orbit_net.keyspace import Keyspace, KeyspaceServer
from orbit_net.model import NodeId
from orbit_net.raft import GrpcRaftTransport, MemoryStorage, RaftConfig, RaftConsensus, RaftService
from orbit_net.server import Server
from support.etcd_server import FAST, free_ports
from support.raftmembers import stand

CONFIG = RaftConfig(election_timeout=(1.0, 2.0), heartbeat_interval=0.1)
"""The times that :mod:`support.etcd_server` gives an etcd."""


class KeyspaceMember:
    """One member: what :class:`support.etcd_server.Etcd` is for a real one. Its log outlives it."""

    def __init__(self, tasks, name, addresses, members):
        self.node_id = NodeId(name)
        self.endpoint = addresses[self.node_id]
        self.consensus = None
        self._tasks, self._addresses, self._members = tasks, addresses, members
        self._storage = MemoryStorage()
        self._scope = None
        self._ended = anyio.Event()
        self._ended.set()

    def start(self):
        """Start the member with its existing data."""
        before, self._ended, self._scope = self._ended, anyio.Event(), anyio.CancelScope()
        self._tasks.start_soon(self._live, before, self._scope, self._ended)

    async def _live(self, before, scope, ended):
        await before.wait()
        try:
            with scope:
                await self._serve()
        finally:
            ended.set()

    async def _serve(self):
        keyspace, storage = Keyspace(), self._storage
        async with (
            RaftConsensus(self.node_id, self._members, CONFIG, state_machine=keyspace, storage=storage) as consensus,
            KeyspaceServer(consensus, keyspace, addresses=self._addresses) as etcd,
            Server([RaftService(consensus), *etcd.services]) as server,
        ):
            await server.listen(self.endpoint)
            await consensus.start(GrpcRaftTransport(self.node_id, self._addresses))
            self.consensus = consensus
            if len(self._members) == 1:
                stand(consensus)
            await anyio.sleep_forever()

    def kill(self):
        """Kill the member without waiting."""
        if self._scope is not None:
            self._scope.cancel()

    async def ready(self):
        async with EtcdClient([self.endpoint], settings=FAST) as client:
            while True:
                try:
                    await client.range(b"ready")
                except OrbitError:
                    await anyio.sleep(0.05)
                else:
                    return


@asynccontextmanager
async def members(count=1, *, newcomers=0):
    """Run a cluster of ``count`` members, and ``newcomers`` nodes that have not joined it."""
    names = [f"m{index}" for index in range(count + newcomers)]
    ports = free_ports(len(names))
    addresses = {NodeId(name): f"127.0.0.1:{port}" for name, port in zip(names, ports, strict=True)}
    voters = [NodeId(name) for name in names[:count]]
    async with anyio.create_task_group() as tasks:
        started = [
            KeyspaceMember(tasks, name, addresses, voters if index < count else []) for index, name in enumerate(names)
        ]
        for member in started:
            member.start()
        for member in started[:count]:
            await member.ready()
        yield started
        tasks.cancel_scope.cancel()
