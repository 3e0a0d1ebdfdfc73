"""Weeks of a pool, watches, invocation streams, transactions and Raft, in virtual time and in memory.

Each hour has new keys, and every few hours a node is replaced by one with a new ID and address. The live state is the
same at the end of each day, so whatever still grows then grows with history. What the library keeps of its history on
purpose has a limit, which is set so low here that it is reached in the first days. The periods of heartbeats and
keepalives are stretched, or they would take all the time.
"""

import gc
import json
import logging
import sys
from collections import deque
from contextlib import suppress
from functools import lru_cache, partial
from itertools import count
from random import Random

import anyio
import pytest

from orbit_net import raft
from orbit_net._base.lru import BoundedDict
from orbit_net._rpc.client.pool.endpoint import Endpoint, Member
from orbit_net._rpc.http2.peer_timeouts import PeerTimeouts
from orbit_net._transports.raft.sending.peer import RaftPeer
from orbit_net.actors import OrbitConnectionService
from orbit_net.client import ConnectionPool, TransportConfig
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConnectError, OrbitError
from orbit_net.health import OrbitHealthService
from orbit_net.model import (
    AddressableReference,
    AddressableReferenceConverter,
    NodeCapabilities,
    NodeId,
    NodeInfo,
    StringKey,
)
from orbit_net.proto.orbit.shared import HealthCheckRequest, InvocationRequestProto, MessageContentProto, MessageProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
from orbit_net.server import Server
from orbit_net.telemetry.metrics import Metrics
from orbit_net.telemetry.registry import Cells
from orbit_net.testing import memory_pair, virtual_time
from orbit_net.transactions import ParticipantConfig, TransactionNode
from support.seeding import seed_randomness
from support.tx_logs import memory_logs

HOUR = 3_600
REPLACEMENT_HOURS = 6
WATCH_HOURS = 3
LIVE_KEYS = 5
HISTORY = 8
"""The limit on the log entries, finished transactions and series of a metric that are kept."""
SETTLING_DAYS = 3
WINDOW_DAYS = 2
TOLERANCE = {"tasks": 0, "connections": 0, "series": 0, "objects": 400}
"""Growth that is no leak. That of the objects is for Python's caches and the samples: four for each replaced node."""
TRIO_TOLERANCE = TOLERANCE | {"objects": 800}
"""On trio the objects also vary by up to 600 from day to day, in both directions."""
LRU_CACHE = type(lru_cache(len))

TRANSPORT = TransportConfig(keep_alive_interval=HOUR / 2, request_timeout=HOUR)
RAFT = raft.RaftConfig(
    tick=30,
    heartbeat_interval=600,
    election_timeout=(1_800, 3_600),
    proposal_timeout=3 * HOUR,
    snapshot_threshold=HISTORY,
    forward=True,
)


class Session:
    def initial(self, actor):
        return 0

    def apply(self, state, operation):
        return operation.operation_data


class Network:
    """Connections in memory. Unlike a ``MemoryNetwork`` it keeps no record of them."""

    def __init__(self, tasks):
        self.tasks = tasks
        self.servers = {}
        self.connections = 0

    async def connect(self, target):
        if target not in self.servers:
            raise ConnectError(f"{target} is gone")
        ours, theirs = memory_pair()
        self.tasks.start_soon(self._serve, self.servers[target], theirs)
        return ours

    async def _serve(self, server, stream):
        self.connections += 1
        try:
            await server.serve_stream(stream)
        finally:
            self.connections -= 1


class Node:
    """A node with all four transports, which alone hosts the actors of the type ``kind``."""

    def __init__(self, number):
        self.id = NodeId(f"node-{number}")
        self.address = f"node-{number}:1"
        self.kind = f"Session{number}"
        self.stop, self.stopped = anyio.Event(), anyio.Event()

    async def run(self, site, founders, *, task_status):
        network, store = site.network, raft.KeyValueStore()
        pool = self.pool = ConnectionPool(TRANSPORT, connector=network.connect)
        votes = ParticipantConfig(remembered=HISTORY)
        self.bank = TransactionNode(self.id, site.resolver, pool=pool, participant_config=votes, **memory_logs())
        self.bank.register(self.kind, Session())
        self.raft = raft.RaftConsensus(
            self.id, founders, RAFT, state_machine=store, storage=raft.MemoryStorage(), random=Random(self.address)
        )
        self.values = raft.ReplicatedKeyValue(self.raft, store)
        transport = self.transport = raft.GrpcRaftTransport(self.id, {self.id: self.address}, config=TRANSPORT)
        transport._new_factory = partial(transport._new_factory, connector=network.connect)
        transport._channels = transport._new_factory()
        services = [OrbitConnectionService(self.id, echo), OrbitHealthService(), raft.RaftService(self.raft)]
        async with pool, self.bank, self.raft, Server([*services, self.bank.service]) as server:
            network.servers[self.address] = server
            site.resolver.add(NodeInfo(self.id, self.id.key, 1, NodeCapabilities((self.kind,))))
            await self.raft.start(transport)
            task_status.started()
            await self.stop.wait()
            site.resolver.remove(self.id)
            del network.servers[self.address]
        self.stopped.set()


async def echo(request):
    return request.arguments


class Site:
    """A node that stays, and two that are replaced in turn."""

    def __init__(self, tasks):
        self.tasks = tasks
        self.network = Network(tasks)
        self.resolver = StaticNodeResolver([])
        self.numbers = count(1)
        self.home = Node(0)
        self.peers = deque()

    async def start(self):
        await self.tasks.start(self.home.run, self, [self.home.id])
        await self.home.raft.wait_leader()
        await self.home.raft.move_node(self.home.id, self.home.address)
        for _ in range(2):
            await self.add_peer()
        self.tasks.start_soon(self.keep_invoking)

    async def add_peer(self):
        node = Node(next(self.numbers))
        await self.tasks.start(node.run, self, [])
        await self.home.raft.add_node(node.id, node.address)
        self.peers.append(node)

    async def replace_peer(self):
        await self.add_peer()
        old = self.peers.popleft()
        await self.home.raft.transfer_leadership(old.id)
        await old.values.put("leader", old.id.key)
        await old.raft.transfer_leadership(self.home.id)
        await self.home.raft.read_index()  # waits for the election
        await self.home.raft.remove_node(old.id)
        self.tasks.start_soon(self.retire, old)

    async def retire(self, old):
        while str(old.id) in self.home.raft.status().matches:  # or the leader would dial it 20 times a second
            await anyio.sleep(RAFT.heartbeat_interval)
        old.stop.set()
        await old.stopped.wait()
        # A transport keeps the address of each former member, without a limit, because programs use it.
        for addresses in (self.home.transport._addresses, self.home.transport._first_addresses):
            del addresses[str(old.id)]
        for _ in range(6):  # late calls open its circuit
            with suppress(OrbitError):
                await HealthServiceStub(await self.home.pool.get_connection(old.address)).check(HealthCheckRequest())

    async def keep_invoking(self):
        """Keep one invocation stream open for the whole run, with a new actor in each hour."""
        async with ConnectionServiceStub(
            await self.home.pool.get_connection(self.home.address)
        ).open_stream() as stream:
            for number in count(1):
                await stream.send_message(invocation(number))
                while not (await stream.recv_message()).content.invocation_response:
                    pass
                await anyio.sleep(HOUR)

    async def watch(self, connection):
        with anyio.move_on_after(WATCH_HOURS * HOUR - 1), suppress(OrbitError):  # its node may be replaced
            async with HealthServiceStub(connection).watch(HealthCheckRequest()) as changes:
                async for _ in changes:
                    pass

    async def work(self, hour):
        if hour % REPLACEMENT_HOURS == 1:
            await self.replace_peer()
        peer = self.peers[hour % 2]
        connection = await self.home.pool.get_connection(peer.address)
        self.tasks.start_soon(self.watch, connection)
        replies = [
            reply.content async for reply in ConnectionServiceStub(connection).open_stream([invocation(hour + 1)])
        ]
        assert any(reply.invocation_response for reply in replies)

        # To reject a late message, a participant keeps a number for each coordinator that it has ever served. So the
        # node that stays takes part only in its own transactions.
        nodes = [self.home, *self.peers] if hour % 4 else [*self.peers]
        coordinator = nodes[0].bank.coordinator
        # A participant's actors are live state for as long as their node runs.
        keys = [hour % LIVE_KEYS if node is self.home else hour for node in nodes]
        actors = [AddressableReference(node.kind, StringKey(str(key))) for node, key in zip(nodes, keys, strict=True)]
        await coordinator.transact([(actor, "set", hour) for actor in actors])

        await peer.values.put(f"key-{hour}", hour)
        deleted = await self.home.values.delete(f"key-{hour - LIVE_KEYS}")
        assert deleted == (hour - LIVE_KEYS if hour >= LIVE_KEYS else None)


def invocation(number):
    reference = AddressableReferenceConverter.to_proto(AddressableReference("Device", StringKey(str(number))))
    request = InvocationRequestProto(reference=reference, method="ping", arguments="[]")
    return MessageProto(message_id=number, content=MessageContentProto(invocation_request=request))


def measure(site, metrics):
    series = sum(len(readings) for _, readings in metrics.families())
    tasks = len(anyio.get_running_tasks())
    for cache in gc.get_objects():
        if type(cache) is LRU_CACHE and cache.cache_parameters()["maxsize"] is not None:
            cache.cache_clear()
    getattr(sys, "_clear_internal_caches", sys._clear_type_cache)()  # it keeps the names of attributes alive
    gc.collect()
    return {
        "tasks": tasks,
        "connections": site.network.connections,
        "series": series,
        "objects": sys.getallocatedblocks(),
    }


async def soak(days):
    """Return the counts at the end of each day."""
    samples = []
    async with virtual_time(), anyio.create_task_group() as tasks:
        with Metrics(max_series=HISTORY) as metrics:
            site = Site(tasks)
            await site.start()
            began = anyio.current_time()
            for hour in range(24 * days):
                await site.work(hour)
                await anyio.sleep_until(began + (hour + 1) * HOUR)
                if hour % 24 == 23:
                    samples.append(measure(site, metrics))
        tasks.cancel_scope.cancel()
    return samples


def growing(samples, tolerances):
    """Return the kinds that were higher on each of the last days than on each of the first ones after settling."""
    first, last = samples[SETTLING_DAYS:][:WINDOW_DAYS], samples[-WINDOW_DAYS:]
    return [
        kind
        for kind, tolerance in tolerances.items()
        if min(day[kind] for day in last) > max(day[kind] for day in first) + tolerance
    ]


def plant(kind):
    """Make the library leak one kind of thing."""
    if kind == "tasks":
        RaftPeer.retire = lambda peer: None
    elif kind == "connections":
        Member.close = lambda member: None
    elif kind == "objects":
        Endpoint.evictable = lambda endpoint, max_age: False
    elif kind == "series":
        Cells._most = property(lambda cells: sys.maxsize, lambda cells, most: None)


async def run_here(function, *arguments, **options):
    """Stand in for a worker thread, during which virtual time would run on."""
    await anyio.lowlevel.checkpoint()
    return function(*arguments)


def scale_down(patch):
    """Lower the limits and stretch the polls that have no setting, and make the run repeatable."""
    bounded = BoundedDict.__init__
    patch.setattr(BoundedDict, "__init__", lambda cache, max_size: bounded(cache, min(max_size, HISTORY)))
    patch.setattr("orbit_net._transports.transactions.core.coordinator.RETAINED", HISTORY)
    patch.setattr("orbit_net._transports.transactions.core.commits.RETAINED", HISTORY)
    patch.setattr("orbit_net._transports.raft.key_value.copy_on_write._PARTS", HISTORY)
    patch.setattr("orbit_net._transports.transactions.sending.batch_client._CHECK_INTERVAL", 30.0)
    patch.setattr("orbit_net._rpc.client.pool.endpoint.MAX_UNUSED", 60.0)
    patch.setattr(PeerTimeouts, "due", lambda timeouts, now: now + HOUR / 2)
    patch.setattr(anyio.to_thread, "run_sync", run_here)
    seed_randomness(patch, "months")


def main(loop, days, leak=None):
    """Print the daily counts and then the kinds that grow, as JSON. It patches the library, so give it a process."""
    logging.basicConfig(level=logging.ERROR)
    scale_down(pytest.MonkeyPatch())
    plant(leak)
    samples = anyio.run(soak, int(days), backend=loop)
    kinds = growing(samples, TRIO_TOLERANCE if loop == "trio" else TOLERANCE)
    print(json.dumps({"samples": samples, "growing": kinds}))
