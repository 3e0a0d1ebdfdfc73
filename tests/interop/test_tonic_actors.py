"""Invocations between our nodes and tonic's, on both loops: the client's are those that Orbit-RS sends."""

from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net.client import BackoffPolicy
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import InvocationFailed
from orbit_net.messaging import ActorNode, LinkSettings
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.server import Server
from support.patience import HANG
from tonic_peer import missing, tonic, tonic_server

pytestmark = [pytest.mark.anyio, pytest.mark.skipif(bool(missing()), reason=str(missing()))]


class Counter:
    """Adds up."""

    def __init__(self, reference):
        self.total = 0

    async def add(self, amount):
        """Return the total."""
        self.total += amount
        return self.total

    async def fail(self, amount):
        """Refuse."""
        raise InvocationFailed(f"not {amount}")


@asynccontextmanager
async def our_node(*peers, settings=None):
    """Give a node that hosts counters, or has them on ``peers``; ``node.target`` is where it is reached."""
    here = NodeInfo(NodeId("n1"), "127.0.0.1", 1, NodeCapabilities(() if peers else ("Counter",)))
    infos = [here]
    for number, peer in enumerate(peers, 1):
        host, port = peer.target.split(":")
        infos.append(NodeInfo(NodeId(f"orbit-rs-{number}"), host, int(port), NodeCapabilities(("Counter",))))
    node = ActorNode(here.id, StaticNodeResolver(infos, local=here.id), settings=settings)
    if not peers:
        node.register(Counter)
    async with node, Server([node.service]) as server:
        [node.target] = await server.listen("127.0.0.1:0")
        yield node


# --- tonic asks ----------------------------------------------------------------------------------


async def test_a_client_opens_before_it_sends():
    """The headers of the answer come before any message was sent."""
    async with our_node() as node:
        events = await tonic("invoke", node.target, patience=HANG)
        assert events[0]["event"] == "opened"


async def test_a_client_without_a_source_is_answered():
    """Its messages have no source and go to default:server: that is this node. Answers bear the questions' ids."""
    async with our_node() as node:
        events = await tonic("invoke", node.target, arguments="[5]", count=20, patience=HANG)
        answers = events.named("answer")
        assert [answer["id"] for answer in answers] == list(range(1, 21))
        assert [answer["body"] for answer in answers] == [{"value": str(5 * n)} for n in range(1, 21)]


async def test_dynamic_arguments_are_unwrapped():
    """``[{"value": 5, "type_name": "dynamic"}]`` is the argument 5."""
    async with our_node() as node:
        arguments = '[{"value": 5, "type_name": "dynamic"}]'
        events = await tonic("invoke", node.target, arguments=arguments, patience=HANG)
        assert events.one("answer")["body"] == {"value": "5"}


@pytest.mark.parametrize(
    ("asked", "said"),
    [
        ({"type": "Ghost"}, "Ghost"),
        ({"method": "ghost"}, "ghost"),
        ({"method": "fail", "arguments": "[7]"}, "not 7"),
        ({"arguments": "[1, 2, 3]"}, "arguments"),
        ({"arguments": "no json"}, "JSON"),
    ],
)
async def test_failures_are_invocation_response_errors(asked, said):
    """An ``ErrorProto`` would be ignored and waited out: whatever is wrong comes as ``invocation_response_error``."""
    async with our_node() as node:
        events = await tonic("invoke", node.target, **{"arguments": "[1]", "patience": HANG, **asked})
        answer = events.one("answer")
        assert answer["kind"] == "invocation_response_error"
        assert said in answer["body"]["description"]


# --- tonic answers -------------------------------------------------------------------------------


def patient():
    """Wait as long as a busy machine may take."""
    return LinkSettings(timeout=HANG, connect_timeout=HANG, backoff=BackoffPolicy(initial=0.01, maximum=0.1))


async def test_an_actor_of_the_new_version_is_invoked():
    """A node that drops the question who it is answers invocations all the same; ids pair them."""
    async with tonic_server() as peer, our_node(peer, settings=patient()) as node:
        values = {}

        async def add(number):
            values[number] = await node.ref("Counter", "one").invoke("add", number, 1)

        async with anyio.create_task_group() as tasks:
            for number in range(20):
                tasks.start_soon(add, number)
        assert values == {number: number + 1 for number in range(20)}


async def test_named_arguments_go_by_position():
    """What a proxy sends is a sequence where the node cannot take a map."""
    async with tonic_server() as peer, our_node(peer, settings=patient()) as node:
        assert await node.proxy(Counter, "one").add(amount=5) == 5
        [asked] = [event for event in peer.events.named("message") if event["kind"] == "invocation_request"]
        assert asked["body"]["arguments"] == "[5]"


async def test_what_the_node_refuses_is_the_callers():
    """Its ``invocation_response_error`` is raised with its words."""
    async with tonic_server() as peer, our_node(peer, settings=patient()) as node:
        with pytest.raises(InvocationFailed, match="Method not found: ghost") as caught:
            await node.ref("Counter", "one").invoke("ghost")
        assert caught.value.platform == "rust"


async def test_the_old_version_fails_an_invocation_at_once():
    """A node that sends the question back does not run actors: the caller hears of it, and not of a timeout."""
    async with tonic_server("old") as peer, our_node(peer, settings=patient()) as node:
        with pytest.raises(InvocationFailed, match="does not host actors"):
            await node.ref("Counter", "one").invoke("add", 1)
