"""An in-process replicated key space, with direct delivery of Raft messages and in-memory gRPC streams."""

from contextlib import AsyncExitStack, asynccontextmanager

import anyio

from orbit_net._orbit_node.etcd.settings import LocalFirst
from orbit_net.client import Channel
from orbit_net.directory import EtcdClient
from orbit_net.keyspace import Keyspace, KeyspaceServer
from orbit_net.model import NodeId
from orbit_net.raft import MemoryStorage, RaftConfig, RaftConsensus
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork
from support.raftmembers import stand
from support.settle import until

CONFIG = RaftConfig(election_timeout=(4.0, 8.0), heartbeat_interval=0.2, tick=0.1, proposal_timeout=20.0)
"""Long timeouts keep leaders stable on an overloaded machine; tests start elections explicitly."""


class Wires:
    """Delivers Raft messages immediately, except to and from the names in ``cut``."""

    def __init__(self):
        self.receivers = {}
        self.cut = set()

    def transport(self, name):
        """Return the transport of a node."""
        return _Transport(self, name)


class _Transport:
    def __init__(self, wires, name):
        self._wires, self._name = wires, name

    async def run(self, receiver, *, task_status):
        self._wires.receivers[self._name] = receiver
        task_status.started()
        try:
            await anyio.sleep_forever()
        finally:
            del self._wires.receivers[self._name]

    def send(self, message):
        receiver = self._wires.receivers.get(message.target)
        if receiver is not None and not self._wires.cut & {message.sender, message.target}:
            receiver.receive(message)

    def update_node_address(self, node_id, address):
        """Do nothing: nodes are addressed by name."""


class KeyspaceNode:
    """One node, whose server is reached at its name; ``channel`` leads there."""

    def __init__(self, consensus, keyspace, etcd, server, channel):
        self.consensus, self.keyspace, self.etcd = consensus, keyspace, etcd
        self.server, self.channel = server, channel
        self.node_id = consensus.node_id


class KeyspaceCluster:
    """Nodes by their names; ``network`` has their servers, ``wires`` their Raft."""

    def __init__(self, stack, tasks):
        self._stack = stack
        self.wires, self.network = Wires(), MemoryNetwork(tasks)
        self.nodes = {}
        self.own_connects = []
        """The targets to which the clients of :meth:`own_client` have connected."""

    async def start(self, name, members=(), *, config=CONFIG, keyspace_config=None, storage=None, security=None):
        """Start one more node."""
        enter, keyspace = self._stack.enter_async_context, Keyspace()
        voters = [NodeId(member) for member in members]
        storage = MemoryStorage() if storage is None else storage
        consensus = await enter(
            RaftConsensus(NodeId(name), voters, config, state_machine=keyspace, storage=storage, security=security)
        )
        addresses = {NodeId(member): f"{member}:1" for member in {name, *members, *self.nodes}}
        etcd = await enter(
            KeyspaceServer(
                consensus, keyspace, addresses=addresses, config=keyspace_config, connector=self.network.connect
            )
        )
        server = await enter(Server(etcd.services))
        self.network.serve(f"{name}:1", server.serve_stream)
        await consensus.start(self.wires.transport(str(consensus.node_id)))
        channel = await enter(Channel(f"{name}:1", connector=self.network.connector(f"{name}:1")))
        node = self.nodes[name] = KeyspaceNode(consensus, keyspace, etcd, server, channel)
        return node

    def own_client(self, name, *, direct=True):
        """Return the client that a node has of its key space; without ``direct``, one that only uses endpoints."""
        endpoints = LocalFirst([f"{name}:1", *(f"{other}:1" for other in self.nodes if other != name)])
        endpoints.member = self.nodes[name].etcd._host.route if direct else None

        async def connect(target):
            self.own_connects.append(target)
            return await self.network.connect(target)

        return EtcdClient(endpoints, connector=connect)

    def __getitem__(self, name):
        return self.nodes[name]

    async def lead(self, name):
        """Have a node elected, and return it."""
        node = self.nodes[name]
        leader = next((each.consensus for each in self.nodes.values() if each.consensus.is_leader()), None)
        if leader is None:
            stand(node.consensus)
        else:
            await leader.transfer_leadership(node.node_id)
        await until(lambda: all(each.consensus.get_leader() == node.node_id for each in self.nodes.values()))
        return node


@asynccontextmanager
async def keyspace_cluster(names="a", **options):
    """Yield a :class:`KeyspaceCluster` of these nodes, the first of which leads."""
    async with anyio.create_task_group() as tasks:
        async with AsyncExitStack() as stack:
            cluster = KeyspaceCluster(stack, tasks)
            for name in names:
                await cluster.start(name, names, **options)
            await cluster.lead(names[0])
            yield cluster
            await cluster.network.close()
        tasks.cancel_scope.cancel()
