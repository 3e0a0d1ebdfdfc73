"""``connect()``: invoking actors from outside the cluster."""

from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest

from orbit_net import sync
from orbit_net._cluster.node import cluster_client
from orbit_net.actors import LinkSettings, connect
from orbit_net.errors import ConfigurationError, InvocationFailed, OrbitTimeout
from orbit_net.node import NodeConfig, NodeSettings, OrbitNode
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import current_call
from support.etcd_server import free_ports
from support.settle import until
from support.state_stores import relay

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
