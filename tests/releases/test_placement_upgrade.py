"""Nodes of 0.5.0 and of the current code place, find and claim the same actors."""

from contextlib import AsyncExitStack

import pytest
from administration.cluster import Cluster

from orbit_net._base.aio.gather import gather
from orbit_net.actors import connect
from support.etcd_server import etcd, needs_etcd
from support.releases import COMMITS, check_out

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow]

KEYS = range(24)
APPLICATION = """
from orbit_net.messaging import current_invocation
from orbit_net.node import OrbitNode


def new_node(config):
    class Counter:
        def __init__(self, reference):
            self.turns = 0

        async def turn(self):
            self.turns += 1
            return [config.node.name, current_invocation().fence, self.turns]

        async def relay(self, key):
            return await node.actors.ref("Counter", key).invoke("turn")

    node = OrbitNode(config)
    node.register(Counter)
    return node
"""


async def race(clients):
    """Call each actor concurrently through each client's node, directly and from another actor.

    Return each actor's host and fencing token, after checking that one activation has run all of its calls.
    """
    turns = {key: [] for key in KEYS}

    async def call(name, key, is_relayed):
        client = clients[name]
        if is_relayed:
            turns[key].append(await client.ref("Counter", f"{name}{key}").invoke("relay", key))
        else:
            turns[key].append(await client.ref("Counter", key).invoke("turn"))

    await gather(call, [(name, key, is_relayed) for key in KEYS for name in clients for is_relayed in (False, True)])
    activations = {}
    for key, results in turns.items():
        [activations[key]] = {(host, fence) for host, fence, _ in results}
        assert len({number for _, _, number in results}) == len(results)
    return activations


@pytest.mark.parametrize(
    ("anyio_backend", "directory", "old"),
    [("trio", "raft", "a"), pytest.param("asyncio", "etcd", "bc", marks=needs_etcd)],
)
async def test_racing_calls_meet_one_activation_beside_nodes_of_0_5_0(tmp_path, directory, old):
    """The actors of ``a`` move to nodes of the other release when it stops."""
    release = check_out(COMMITS["0.5.0"], tmp_path / "release")
    (tmp_path / "counter_app.py").write_text(APPLICATION, "utf-8")
    async with AsyncExitStack() as stack:
        extra = ""
        if directory == "etcd":
            [server] = await stack.enter_async_context(etcd())
            extra = f'endpoints = ["{server.endpoint}"]\n'
        nodes = stack.enter_context(Cluster(tmp_path, directory, application="counter_app:new_node", lease=30))
        nodes.configure("abc", "abc", extra=extra)
        for name in "abc":
            nodes.start(name, release=release if name in old else None)
        await nodes.wait_healthy("abc")
        clients = {name: await stack.enter_async_context(connect([nodes.address(name)])) for name in "abc"}
        before = await race(clients)
        assert {host for host, _ in before.values()} == set("abc")
        await nodes.stop("a")
        after = await race({name: clients[name] for name in "bc"})
        for key, (host, fence) in before.items():
            assert after[key][1] > fence if host == "a" else after[key] == (host, fence)
