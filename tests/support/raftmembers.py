"""Nodes of RaftConsensus in this process, each with a server on a port of its own."""

from contextlib import AsyncExitStack, asynccontextmanager, suppress

import anyio

from orbit_net.errors import RaftError, StorageError
from orbit_net.model import NodeId
from orbit_net.raft import (
    GrpcRaftTransport,
    KeyValueStore,
    MemoryStorage,
    RaftConfig,
    RaftConsensus,
    ReplicatedKeyValue,
    TimeoutNow,
    start_raft_server,
)
from support.settle import until

# Long timeouts keep leaders stable on an overloaded machine; tests start elections explicitly.
CONFIG = RaftConfig(election_timeout=(4.0, 8.0), heartbeat_interval=0.1, proposal_timeout=40.0)


def stand(consensus):
    """Make a node start an election."""
    name = str(consensus.node_id)
    consensus.receive(TimeoutNow(consensus.get_current_term(), name, name))


async def serve(consensus, *, task_status):
    """Serve a node. A test that makes it fail gets the error from ``wait_stopped``."""
    with suppress(RaftError, StorageError):
        await start_raft_server(consensus, "127.0.0.1:0", task_status=task_status)


class Member:
    """One node of a test's cluster."""

    def __init__(self, consensus, store, transport, address):
        self.consensus, self.store, self.transport, self.address = consensus, store, transport, address
        self.kv = ReplicatedKeyValue(consensus, store)


class Cluster:
    """Nodes in this process, each with a server on a port of its own."""

    def __init__(self, stack, tasks):
        self.stack, self.tasks = stack, tasks
        self.members = {}

    async def start(self, name, members=(), *, storage=None, config=CONFIG, handlers=(), security=None):
        """Start one more node and tell the others where it is. ``security`` may be a function of the name."""
        node, store = NodeId(name), KeyValueStore()
        consensus = await self.stack.enter_async_context(
            RaftConsensus(
                node,
                [NodeId(member) for member in members],
                config,
                state_machine=store,
                storage=MemoryStorage() if storage is None else storage,
                handlers=handlers,
                security=security(name) if callable(security) else security,
            )
        )
        transport = GrpcRaftTransport(node, {NodeId(m.consensus.node_id.key): m.address for m in self})
        [address] = await self.tasks.start(serve, consensus)
        for other in self:
            other.transport.update_node_address(node, address)
        member = self.members[name] = Member(consensus, store, transport, address)
        await consensus.start(transport)
        return member

    def __iter__(self):
        return iter(self.members.values())

    def __getitem__(self, name):
        return self.members[name]

    async def leader(self):
        """Return the leader, after an election if there is none."""
        if not any(m.consensus.is_leader() for m in self):
            voters = [m for m in self if m.consensus.node_id in m.consensus.get_cluster_nodes()]
            stand(voters[-1].consensus)
        await until(lambda: any(m.consensus.is_leader() for m in self))
        return next(m for m in self if m.consensus.is_leader())


@asynccontextmanager
async def running(names="abc", **options):
    """Yield a :class:`Cluster` of these nodes."""
    async with anyio.create_task_group() as tasks:
        async with AsyncExitStack() as stack:
            cluster = Cluster(stack, tasks)
            for name in names:
                await cluster.start(name, names, **options)
            yield cluster
            tasks.cancel_scope.cancel()
