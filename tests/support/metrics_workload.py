"""A workload that exercises all metrics: successful and failing calls, actors, transactions and Raft."""

import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from tempfile import TemporaryDirectory
from uuid import uuid4

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._orbit_node.durable.harness import ActorCluster
from orbit_net.actors import Actor
from orbit_net.client import (
    BackoffPolicy,
    BreakerPolicy,
    Channel,
    ChannelSettings,
    ConnectionPool,
    FailurePercentage,
    OutlierDetection,
    WeightedRoundRobin,
)
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import OrbitError
from orbit_net.interceptors import ConcurrencyLimit
from orbit_net.model import NodeId
from orbit_net.node import EmbeddedNode, NodeConfig, OrbitNode
from orbit_net.orca import LoadMetrics, OrcaService
from orbit_net.server import ConnectionLimits, Server, ServerSettings, current_call
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork
from orbit_net.transactions import ParticipantRegistry, TransactionNode, TransactionService, TransactionVote
from support.cluster import cluster, owned_by
from support.delays import retrying
from support.echo import Echo, EchoStub, RawCodec, running
from support.embedded_nodes import peers_named
from support.fleet import fleet
from support.load import burst
from support.raftmembers import CONFIG
from support.raftmembers import running as raft
from support.timeouts import HANG
from support.txnet import account, bank, transfer
from support.wallets import Purse

__all__ = ["go_on"]

_PAUSE = 0.05
_HEDGING = {"methodConfig": [{"name": [{}], "hedgingPolicy": {"maxAttempts": 2, "hedgingDelay": "0.001s"}}]}


class Unsteady(Echo):
    """Delays or fails as the request specifies."""

    async def unary(self, request):
        if request == b"again" and not current_call().previous_attempts:
            raise GRPCError(Status.UNAVAILABLE, "not now")
        if request == b"never":
            raise GRPCError(Status.INTERNAL, "no")
        await anyio.sleep(0.01)
        return request


async def _attempt(call, *given):
    """Await a call that may fail."""
    with suppress(OrbitError):
        await call(*given)


async def _calls():
    async with Server([Unsteady()], codec=RawCodec()) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with (
            Channel(target, codec=RawCodec(), service_config=retrying(initialBackoff="0.01s")) as channel,
            Channel(target, codec=RawCodec(), service_config=_HEDGING) as hedged,
        ):
            while True:
                for request in (b"now", b"again", b"never"):
                    await _attempt(EchoStub(channel).unary, request)
                await EchoStub(hedged).unary(b"now")


async def _connections():
    """Connections break, and cannot be made for a while; a pool notices."""
    quick = ChannelSettings(backoff=BackoffPolicy(initial=0.001, maximum=0.002))
    breaker = BreakerPolicy(failures=1, isolation=0.1, probes=1)
    async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
        network = MemoryNetwork(tasks)
        network.serve("a:1", server.serve_stream)
        async with (
            Channel("a:1", codec=RawCodec(), connector=network.connector("a:1"), settings=quick) as channel,
            ConnectionPool(codec=RawCodec(), connector=network.connect, breaker=breaker) as pool,
        ):
            pooled = await pool.get_connection("a:1")
            while True:
                for one in (channel, pooled, pooled):
                    with suppress(OrbitError):
                        await EchoStub(one).unary(b"x", timeout=1.0)
                network.down ^= {"a:1"}
                await network.cut()
                await anyio.sleep(_PAUSE)


async def _strangers():
    """Overload a server with clients."""
    settings = ServerSettings(connections=ConnectionLimits(total=1))
    load = LoadMetrics()
    async with running(settings=settings) as (server, _, stub):
        await stub.unary(b"x")
        host, port = server.addresses[0].split(":")
        while True:
            async with await anyio.connect_tcp(host, int(port)):
                await anyio.sleep(_PAUSE)
            load.report()


async def _shedding():
    async with Server([Echo()], codec=RawCodec(), interceptors=[ConcurrencyLimit(1)]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec()) as channel, EchoStub(channel).chat() as holder:
            await holder.recv_initial_metadata()
            while True:
                await _attempt(EchoStub(channel).unary, b"x")
                await anyio.sleep(_PAUSE)


async def _queueing():
    """Have calls wait behind handlers that hold the event loop."""

    class Busy(Echo):
        async def unary(self, request):
            time.sleep(0.015)
            return request

    async with running(Busy()) as (_, _, stub):
        while True:
            await burst(partial(stub.unary, b""), 6)
            await anyio.sleep(1)


async def _balancing():
    """Balance over servers that report load, one of which fails."""
    balancing = OutlierDetection(
        interval=0.2,
        base_ejection=0.3,
        max_ejected_percent=50,
        success_rate=None,
        failure_percentage=FailurePercentage(request_volume=1, minimum_hosts=1),
        child=WeightedRoundRobin(blackout=0, update_period=0.1, out_of_band=True, report_period=0.05),
    )
    load = LoadMetrics()
    load.set(application_utilization=0.5, qps=50)
    beside = {"beside": lambda service: [OrcaService(load, minimum_interval=0.01)]}
    async with fleet(3, server=beside, balancing=balancing) as (servers, _, stub):
        servers.services[1].failing = True
        while True:
            with suppress(GRPCError):
                await stub.unary(b"x")
            await anyio.sleep(_PAUSE / 5)


async def _actors():
    async with cluster("n1", "n2", "c1", hang=None) as ([one, two, caller], _):
        [key] = owned_by(two)
        ledger = caller.ref("Ledger", key)
        while True:
            caller.directory.disowned(ledger.reference, two.node_id, found=one.node_id)
            await _attempt(ledger.invoke, "add", 1)
            await _attempt(ledger.invoke, "nothing")
            await anyio.sleep(_PAUSE)


class Alarm(Actor[Purse]):
    """Saves its state and sets an immediate reminder."""

    async def arm(self) -> None:
        """Set a reminder."""
        self.set_reminder("ring", self._ring, after=0)

    async def _ring(self) -> None:
        self.state.balance += 1


async def _durable_actors():
    async with ActorCluster([Alarm]) as node:
        while True:
            await node.actor(Alarm, "a").arm()
            await anyio.sleep(_PAUSE)


async def _state_store():
    settings = {"name": "a", "listen": "127.0.0.1:0", "data": ":memory:"}
    async with OrbitNode(NodeConfig.load(environment={}, node=settings, directory={"kind": "raft"})) as node:
        node.register(Alarm)
        await anyio.sleep_forever()


async def _group():
    peers = peers_named("one", "two")
    with TemporaryDirectory() as root:
        one, two = (EmbeddedNode(name, peers, data=f"{root}/{name}", actors=[Alarm]) for name in peers)
        async with one, two:
            await anyio.sleep_forever()


async def _nodes():
    """Have a node join late and shut down."""
    while True:
        async with cluster("n1", "c1", hang=None) as ([node, caller], wires):
            wires.down.add("n1:1")
            await _attempt(caller.ref("Ledger", "b", timeout=_PAUSE).invoke, "add", 1)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(_attempt, caller.ref("Ledger", "a").invoke, "add", 1)
                await anyio.sleep(_PAUSE)
                wires.down.clear()
            await node.drain()


async def _transactions():
    async with bank("a", "b") as nodes:
        while True:
            for amount in (1, 1_000):
                await _attempt(transfer, nodes.nodes["a"], account("a"), account("b"), amount)
                await _attempt(transfer, nodes.nodes["b"], account("b"), account("a"), amount)
            await anyio.sleep(_PAUSE)


async def _vote_in_doubt():
    """Keep a vote in doubt, so that every scrape sees one: the other participant never answers."""

    async def never_answer(stream, *_):
        async with stream:
            await anyio.sleep_forever()

    async with bank("voter", "silent", hang=None) as nodes:
        nodes.wires.serve("silent:1", never_answer)
        while True:
            await _attempt(
                partial(transfer, timeout=HANG), nodes.nodes["voter"], account("voter"), account("silent"), 1
            )


class NeverCommits:
    """A participant that votes YES, and then fails each commit."""

    async def prepare(self, transaction_id, operations, timeout):
        return TransactionVote.yes()

    async def commit(self, transaction_id):
        raise OSError("the disk is full")

    async def abort(self, transaction_id, reason):
        pass

    async def get_transaction_state(self, transaction_id):
        return None


async def _unfinished_commit():
    """Keep a commit unfinished, so that every scrape sees one."""
    registry = ParticipantRegistry()
    registry.add(account("stuck"), NeverCommits())
    async with (
        bank("decider", "stuck", hang=None) as nodes,
        Server([TransactionService(NodeId("stuck"), registry)]) as server,
    ):
        nodes.wires.serve("stuck:1", server.serve_stream)
        while not nodes.nodes["decider"].coordinator.unfinished:
            await _attempt(transfer, nodes.nodes["decider"], account("decider"), account("stuck"), 1)
        await anyio.sleep_forever()


async def _replica(url):
    """Keep a replica open on a shared log."""
    async with TransactionNode(NodeId("replica"), StaticNodeResolver([]), shared_log=url):
        await anyio.sleep_forever()


async def _raft():
    config = replace(CONFIG, snapshot_threshold=10)
    async with raft(config=config) as members:
        leader = await members.leader()
        for number in range(12):
            await leader.kv.put(f"k{number}", "v")
        new = await members.start("late", config=config)
        await leader.consensus.add_node(new.consensus.node_id, new.address, learner=True)
        while True:
            await leader.kv.increment("count", idempotency_key=str(uuid4()))
            await anyio.sleep(_PAUSE)


async def go_on(url):
    """Run all workloads until cancelled. ``url`` names a PostgreSQL database."""
    async with anyio.create_task_group() as tasks:
        for part in (
            _calls,
            _connections,
            _strangers,
            _shedding,
            _queueing,
            _balancing,
            _actors,
            _durable_actors,
            _state_store,
            _group,
            _nodes,
            _transactions,
            _vote_in_doubt,
            _unfinished_commit,
            partial(_replica, url),
            _raft,
        ):
            tasks.start_soon(part)
