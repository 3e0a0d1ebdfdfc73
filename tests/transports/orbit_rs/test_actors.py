"""Actor invocations to and from Orbit-RS."""

from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net.actors import ActorNode, LinkSettings
from orbit_net.client import BackoffPolicy, Channel
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import InvocationFailed, OrbitError, OrbitTimeout
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from support.cluster import Ledger, cluster
from support.orbit_rs import OrbitRsClient, OrbitRsNode, OrbitRsRefusal
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


# --- it asks -------------------------------------------------------------------------------------


@asynccontextmanager
async def client_of_ours():
    """Give the double's client, connected to a node of ours that hosts ledgers."""
    async with cluster("n1") as (_, wires), Channel("n1:1", connector=lambda: wires.connect("n1:1")) as channel:
        async with OrbitRsClient(channel, patience=HANG) as client:
            yield client


async def test_orbit_rs_client_can_open_a_stream_before_sending_a_message():
    async with client_of_ours() as client:
        assert client.ignored == []


async def test_invocations_from_an_orbit_rs_client_are_executed():
    async with client_of_ours() as client:
        assert [await client.invoke("Ledger", "one", "add", number) for number in (5, 7)] == [5, 12]


@pytest.mark.parametrize(
    ("actor", "method", "values", "said"),
    [
        ("Ghost", "add", [1], "Ghost"),
        ("Ledger", "ghost", [1], "ghost"),
        ("Ledger", "add", [1, 2, 3], "arguments"),
        ("Ledger", "fail", ["full"], "full"),
        ("Ledger", "crash", [], "RuntimeError"),
    ],
)
async def test_failures_reach_an_orbit_rs_client_as_invocation_errors(actor, method, values, said):
    """It ignores other error messages and would wait until its timeout."""
    async with client_of_ours() as client:
        with pytest.raises(OrbitRsRefusal, match=said):
            await client.invoke(actor, "one", method, *values)
        assert client.ignored == []


# --- it answers ----------------------------------------------------------------------------------


@asynccontextmanager
async def asking(*peers):
    """Give a node of ours that knows ``peers`` as the ones that host ledgers."""
    settings = LinkSettings(timeout=HANG, connect_timeout=HANG, backoff=BackoffPolicy(initial=0.01, maximum=0.05))
    infos = [NodeInfo(NodeId("n1"), "127.0.0.1", 1)]
    for peer in peers:
        host, port = peer.target.split(":")
        infos.append(NodeInfo(NodeId(peer.name), host, int(port), NodeCapabilities(("Ledger",))))
    async with ActorNode(NodeId("n1"), StaticNodeResolver(infos, local=NodeId("n1")), settings=settings) as node:
        yield node


@pytest.mark.slow
async def test_concurrent_calls_to_an_orbit_rs_actor_get_matching_responses():
    async with OrbitRsNode() as peer, asking(peer) as node:
        values = {}

        async def add(number):
            values[number] = await node.ref("Ledger", "one").invoke("add", number, 1)

        async with anyio.create_task_group() as tasks:
            for number in range(50):
                tasks.start_soon(add, number)
        assert values == {number: number + 1 for number in range(50)}


@pytest.mark.slow
async def test_proxy_sends_keyword_arguments_positionally_to_orbit_rs():
    async with OrbitRsNode(methods={"add": lambda amount, tag: [amount, tag]}) as peer, asking(peer) as node:
        assert await node.proxy(Ledger, "one").add(tag="late", amount=5) == [5, "late"]


@pytest.mark.slow
async def test_orbit_rs_error_is_raised_with_its_message_and_platform():
    async with OrbitRsNode() as peer, asking(peer) as node:
        with pytest.raises(InvocationFailed, match="Method not found: ghost") as caught:
            await node.ref("Ledger", "one").invoke("ghost")
        assert caught.value.platform == "rust"


async def test_call_to_an_old_echoing_orbit_rs_node_fails_without_timing_out():
    async with OrbitRsNode("old") as peer, asking(peer) as node:
        with pytest.raises(OrbitError) as caught:
            await node.ref("Ledger", "one").invoke("add", 1)
        assert not isinstance(caught.value, OrbitTimeout)
