"""``connect()``: invoking actors from outside the cluster."""

from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from types import SimpleNamespace

import anyio
import pytest
from anyio.abc import SocketAttribute

from orbit_net import sync
from orbit_net._actors.client import cluster_client
from orbit_net._orbit_node.node.gates import join_gate
from orbit_net._orbit_node.node.readiness import Stage
from orbit_net.actors import LinkSettings, connect
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, InvocationFailed, OrbitTimeout, RpcError
from orbit_net.model import AddressableReference, Invocation, Message, MessageConverter, key_of
from orbit_net.node import NodeConfig, NodeSettings, OrbitNode
from orbit_net.observe import InvocationRetried, observe
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import current_call
from support.etcd_double import EtcdDouble
from support.etcd_server import free_ports
from support.settle import until
from support.state_stores import relay
from support.tcp_link import tcp_link
from support.timeouts import HANG
from support.wallets import Purse, Wallet

pytestmark = pytest.mark.anyio


class Tally:
    def __init__(self, reference):
        self.total = 0

    async def add(self, amount: int) -> int:
        if amount < 0:
            raise InvocationFailed("negative")
        self.total += amount
        return self.total


@asynccontextmanager
async def cluster_of(names, security=None):
    peers = {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}
    nodes = [OrbitNode(NodeConfig(node=NodeSettings(name), peers=peers, security=security)) for name in names]
    async with AsyncExitStack() as stack:
        for node in nodes:
            node.register(Tally)
            await stack.enter_async_context(node)
        yield nodes


async def test_client_reaches_all_actors_through_one_reachable_node():
    async with cluster_of("ab") as (a, b), connect(f"127.0.0.1:{free_ports(1)[0]}, {a.address}") as cluster:
        assert [await cluster.actor(Tally, key).add(key) for key in range(8)] == list(range(8))
        assert await cluster.ref("Tally", 3).invoke("add", amount=1) == 4
        assert len(b.actors.actors) > 0
        with pytest.raises(InvocationFailed, match="negative"):
            await cluster.actor(Tally, 1).add(-1)


@pytest.mark.slow
async def test_cluster_client_caches_actor_locations_and_keeps_working_while_a_node_drains():
    async with cluster_of("ab") as (a, b), connect([a.address, b.address]) as cluster:
        invoker = cluster._node._invoker
        await until(lambda: len(invoker._responding) == 2)
        for key in range(8):
            await cluster.actor(Tally, key).add(1)
        for reference, link in invoker._owners.items():
            assert (link.target == a.address) == a.actors.actors.hosts(reference)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(a.drain)
            while a.stage.name != "GONE":
                for key in range(8):
                    await cluster.actor(Tally, key).add(1)
        assert all([await cluster.actor(Tally, key).add(1) for key in range(8)])


@pytest.mark.slow
async def test_silent_node_is_avoided_without_a_failed_invocation(monkeypatch):
    monkeypatch.setattr(cluster_client, "_PROBE_PAUSE", 0.01)
    async with cluster_of("a") as [node], relay(int(node.address.rpartition(":")[2])) as link:
        targets = [f"127.0.0.1:{link.port}", node.address]
        async with connect(targets, settings=LinkSettings(connect_timeout=0.5)) as cluster:
            responding = cluster._node._invoker._responding
            await until(lambda: len(responding) == 2)
            link.at(b"", "stall")
            await until(lambda: [one.target for one in responding] == [node.address])
            assert [await cluster.actor(Tally, key).add(1) for key in range(8)] == [1] * 8


async def test_unreachable_cluster_is_a_timeout_that_names_the_cause():
    async with connect(target := f"127.0.0.1:{free_ports(1)[0]}") as cluster:
        with pytest.raises(OrbitTimeout, match=target):
            await cluster.actor(Tally, 1, timeout=0.1).add(1)


@pytest.mark.parametrize("targets", ["", "a:1,,b:2", [], None, [7001]])
def test_cluster_client_rejects_invalid_node_addresses(targets):
    for function in (connect, sync.connect):
        with pytest.raises(ConfigurationError, match="the addresses of nodes"):
            function(targets)


async def test_blocking_cluster_client_invokes_actors_until_it_is_closed():
    def use(target):
        with sync.connect(target) as cluster:
            tally = cluster.actor(Tally, "ann")
            assert [tally.add(2), cluster.ref("Tally", "ann").invoke("add", 3)] == [2, 5]
            with pytest.raises(InvocationFailed, match="negative"):
                tally.add(-1)
            assert not hasattr(tally, "subtract")
        with pytest.raises(ConfigurationError, match="is closed"):
            tally.add(1)

    async with cluster_of("a") as [node]:
        await anyio.to_thread.run_sync(use, node.address)


@pytest.mark.slow
async def test_secured_cluster_authorizes_the_client(site):
    def authorize(what):
        return None if current_call().peer.identity else "the secret is required"

    secret, tls = ClusterSecret("0123456789abcdef"), site.with_certificate()
    async with cluster_of("ab", ClusterSecurity(tls=site.for_mtls(), secret=secret, authorize=authorize)) as (a, _):
        async with connect(a.address, security=ClusterSecurity(tls=tls, secret=secret)) as cluster:
            assert [await cluster.actor(Tally, key).add(1) for key in range(8)] == [1] * 8
        async with connect(a.address, tls=tls) as cluster:
            with pytest.raises(InvocationFailed, match="the secret is required"):
                await cluster.actor(Tally, 1).add(1)


@pytest.mark.slow
@pytest.mark.parametrize("hook", [None, "identify", "authorize"])
async def test_secret_lets_a_client_load_and_query_unless_a_hook_restricts_it(tmp_path, hook):
    secret = ClusterSecret("0123456789abcdef")
    settings = NodeSettings("a", data=tmp_path)
    security = ClusterSecurity(secret=secret, **({hook: lambda _: None} if hook else {}))
    node = OrbitNode(NodeConfig(node=settings, peers={"a": f"127.0.0.1:{free_ports(1)[0]}"}, security=security))
    node.register(Wallet)
    async with node, connect(node.address) as stranger:
        async with connect(node.address, security=ClusterSecurity(secret=secret)) as client:
            if hook is None:
                assert await client.load(Wallet, [("ann", Purse())]) == 1
                assert await client.count(Wallet) == 1
                assert [key async for key in client.keys(Wallet)] == ["ann"]
            refused = stranger if hook is None else client
            with pytest.raises(RpcError, match="requires a node's certificate"):
                await refused.count(Wallet)
            with pytest.raises(RpcError, match="requires a node's certificate"):
                await refused.load(Wallet, [("bob", Purse())])


# --- nodes that are not in the directory ---------------------------------------------------------


@asynccontextmanager
async def directory_and_nodes(*names):
    """Yield an etcd, and nodes with a link to it each. The link of the last one is closed."""
    async with AsyncExitStack() as stack:
        etcd = await stack.enter_async_context(EtcdDouble())
        listener = await stack.enter_async_context(await anyio.create_tcp_listener(local_host="127.0.0.1"))
        tasks = await stack.enter_async_context(anyio.create_task_group())
        stack.callback(tasks.cancel_scope.cancel)
        tasks.start_soon(listener.serve, etcd.serve_stream)
        nodes = []
        for name in names:
            link = await stack.enter_async_context(tcp_link(listener.extra(SocketAttribute.local_port)))
            if name == names[-1]:
                await link.refuse()
            directory = {"kind": "etcd", "endpoints": [f"127.0.0.1:{link.port}"]}
            node = OrbitNode(NodeConfig.load(node={"name": name, "listen": "127.0.0.1:0"}, directory=directory))
            node.register(Tally)
            nodes.append(await stack.enter_async_context(node))
        yield link, nodes


@pytest.fixture
def short_grace(monkeypatch):
    monkeypatch.setattr(join_gate, "_GRACE", 0.05)


@contextmanager
def retries():
    found = []
    with observe(found.append, InvocationRetried):
        yield found


@pytest.mark.slow(all_loops=True)
async def test_client_avoids_a_node_that_has_not_joined_and_nothing_runs_twice(short_grace, monkeypatch):
    monkeypatch.setattr(cluster_client, "_AVOIDED", HANG)
    async with directory_and_nodes("a", "b") as (link, [a, b]), connect([a.address, b.address]) as cluster:
        invoker = cluster._node._invoker
        await a.wait_ready()
        await until(lambda: len(invoker._responding) == 2)
        with retries() as retried:
            assert [await cluster.actor(Tally, key).add(1) for key in range(40)] == [1] * 40
        assert len(retried) == 1
        assert invoker.targets == [a.address, b.address]
        await link.restore()
        await b.wait_ready()
        await until(lambda: not b._parts.actor_parts.router.unresolved)
        assert [await cluster.actor(Tally, key).add(0) for key in range(40)] == [1] * 40


@pytest.mark.slow(all_loops=True)
async def test_calls_to_a_lone_starting_node_run_once_and_in_order_when_it_has_joined(short_grace):
    async def add(index):
        totals[index] = await cluster.actor(Tally, "x").add(1)

    totals = {}
    async with directory_and_nodes("a") as (link, [a]), connect(a.address) as cluster:
        with retries() as retried:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(cluster.actor(Tally, "x").add, 100)  # rejected, so it must never run
                await until(lambda: retried)
                tasks.cancel_scope.cancel()
        with retries() as retried:
            async with anyio.create_task_group() as tasks:
                for index in range(1, 6):
                    tasks.start_soon(add, index)
                    await anyio.wait_all_tasks_blocked()
                await until(lambda: retried)
                await link.restore()
        assert totals == {index: index for index in range(1, 6)}


@pytest.mark.slow
async def test_sender_that_does_not_retry_waits_until_the_node_has_joined(short_grace):
    async with directory_and_nodes("a") as (link, [a]), Channel(a.address) as channel:
        invocation = Invocation(AddressableReference("Tally", key_of("x")), "add", "[2]")
        async with ConnectionServiceStub(channel).open_stream() as stream:
            await stream.send_message(MessageConverter.to_proto(Message(1, invocation)))
            await until(lambda: a._parts.actor_parts.router.unresolved)
            a._parts.actor_parts.router.reject_unresolved("it has not joined")
            await link.restore()
            assert MessageConverter.from_proto(await stream.recv_message()).content.value == "2"
            await stream.cancel()


async def test_node_lets_calls_wait_only_briefly_at_its_start_and_not_after_it_has_lost_its_lease(virtual_time):
    rejected = []
    router = SimpleNamespace(reject_unresolved=rejected.append)
    directory = SimpleNamespace(trouble="not joined", has_joined=False)
    readiness = SimpleNamespace(stage=Stage.STARTING)
    parts = SimpleNamespace(node_id="a", features=[], actor_parts=SimpleNamespace(router=router))
    gate, now = join_gate.JoinGate(parts, directory, readiness), anyio.current_time()
    assert gate.rejection(now + 30, 0) is None
    assert gate.rejection(now + 1.5, 0) is not None
    await gate.run()
    assert rejected == [gate.rejection(now + 30, 0)] == ["a cannot look up actors: not joined"]
    directory.trouble, directory.has_joined, readiness.stage = None, True, Stage.SERVING
    assert gate.rejection(now + 30, 0) is None
    directory.trouble = "no lease"
    assert gate.rejection(now + 30, 0) == "a cannot look up actors: no lease"
    readiness.stage = Stage.LEAVING
    assert gate.rejection(now + 30, 0) is None
