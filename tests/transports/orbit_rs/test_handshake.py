"""Peers without the link handshake, and the argument format of Orbit-RS."""

import json
from functools import partial

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._actors.client.proxy import ActorProxy
from orbit_net._transports.streams.arguments import in_order, unwrapped
from orbit_net._transports.streams.handshake import UnidentifiedPeers
from orbit_net._transports.streams.link import Link
from orbit_net.actors import ActorNode, ActorRef, LinkSettings
from orbit_net.client import BackoffPolicy, Channel
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, OrbitError
from orbit_net.model import (
    AddressableReference,
    Invocation,
    InvocationValue,
    NodeCapabilities,
    NodeId,
    NodeInfo,
    StringKey,
)
from orbit_net.proto.orbit.shared import MessageProto, NodeIdProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from support.cluster import FAST, cluster
from support.orbit_rs import OrbitRsClient, OrbitRsNode
from support.orbit_rs.connection import dynamic
from support.timeouts import HANG, retry_until_started
from support.untrusted_clients import answers_to, invocation, outsider

PEER = NodeId("orbit-rs")
REFERENCE = AddressableReference("Ledger", StringKey("a"))
FOREVER = 10_000.0
"""Seconds of a wait that a test would not outlive."""


def node_with(peer, **settings):
    """Return a node of ours that knows ``peer`` as the one that hosts ledgers."""
    host, port = peer.target.split(":")
    infos = [NodeInfo(NodeId("n1"), "127.0.0.1", 1), NodeInfo(PEER, host, int(port), NodeCapabilities(("Ledger",)))]
    backoff = BackoffPolicy(initial=0.01, maximum=0.05)
    options = {"timeout": HANG, "connect_timeout": HANG, "backoff": backoff, **settings}
    return ActorNode(NodeId("n1"), StaticNodeResolver(infos, local=NodeId("n1")), settings=LinkSettings(**options))


def asked(peer):
    """Return how often the peer was asked who it is, and how often for an invocation."""
    contents = [message.content for message in peer.connection.received]
    return (
        sum(content.info_request is not None for content in contents),
        sum(content.invocation_request is not None for content in contents),
    )


@pytest.mark.anyio
async def test_second_peer_connection_to_a_peer_without_handshake_support_does_not_wait():
    strangers = UnidentifiedPeers()
    invocation = Invocation(REFERENCE, "add", "[1]")
    async with OrbitRsNode() as peer:
        for wait in (0.05, FOREVER):
            settings = LinkSettings(connect_timeout=HANG, greeting_wait=wait)
            async with Link(NodeId("n1"), PEER, peer.target, settings=settings, strangers=strangers) as link:
                answer = await link.ask(invocation, until=anyio.current_time() + HANG)
                assert answer.content == InvocationValue("1")
            assert (PEER, peer.target) in strangers
            assert (PEER, "elsewhere:1") not in strangers
        assert asked(peer) == (2, 2)


def test_cache_of_peers_without_handshake_support_is_bounded():
    strangers = UnidentifiedPeers()
    for number in range(5_000):
        strangers.note(PEER, f"host:{number}", unidentified=True)
    assert len(strangers) == 4_096
    assert (PEER, "host:0") not in strangers
    strangers.note(PEER, "host:4999", unidentified=False)
    assert (PEER, "host:4999") not in strangers


@pytest.mark.anyio
async def test_echoed_handshake_fails_the_call_without_waiting_or_retrying():
    async with OrbitRsNode("old") as peer, node_with(peer, greeting_wait=FOREVER) as node:
        with pytest.raises(OrbitError, match="does not host actors"):
            await node.ref("Ledger", "one", idempotent=["add"]).invoke("add", 1)
        assert asked(peer) == (1, 1)


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize("version", ["old", "new"])
async def test_peer_that_omits_a_required_handshake_receives_no_invocation(version):
    said = []

    async def ask(node, timeout):
        with pytest.raises(OrbitError) as raised:
            await node.ref("Ledger", "one", timeout=timeout).invoke("add", 1)
        said.append(str(raised.value))

    for settings in ({"greeting": "required"}, {"greetings": {PEER: "required"}}):
        async with OrbitRsNode(version) as peer:
            async with node_with(peer, connect_timeout=0.1, greeting_wait=0.01, **settings) as node:
                # Before it was connected once, it can only say that it was not.
                await retry_until_started(partial(ask, node), lambda: "handshake" in said[-1], first=0.3)
            assert asked(peer)[1] == 0


@pytest.mark.anyio
async def test_peer_connection_with_the_handshake_disabled_sends_only_the_actor_call():
    async with OrbitRsNode() as peer, node_with(peer, greetings={PEER: "skipped"}) as node:
        assert await node.ref("Ledger", "one").invoke("add", 1) == 1
        assert asked(peer) == (0, 1)


@pytest.mark.anyio
async def test_peer_that_advertises_handshake_support_is_not_treated_as_legacy_when_slow():
    """Its response headers announce that it supports the handshake."""
    settings = LinkSettings(timeout=10.0, greeting_wait=1e-9, backoff=FAST.backoff)
    async with cluster("n1", "c1", settings=settings) as ([node, caller], _):
        assert await caller.ref("Ledger", "a").invoke("add", amount=2) == 2
        assert not caller._links.get(node.node_id)._handshake.unidentified


@pytest.mark.anyio
async def test_keyword_arguments_to_orbit_rs_are_rejected_without_a_proxy():
    async with OrbitRsNode() as peer, node_with(peer, greeting_wait=0.01) as node:
        with pytest.raises(ConfigurationError, match="use a proxy"):
            await node.ref("Ledger", "one").invoke("add", amount=1)
        assert asked(peer)[1] == 0
        assert await node.ref("Ledger", "one").invoke("echo") == []


@pytest.mark.slow(all_loops=True)
@pytest.mark.anyio
async def test_orbit_rs_client_reaches_actors_on_every_node_through_one_node():
    async with cluster("n1", "n2") as (nodes, wires):
        async with Channel("n1:1", connector=lambda: wires.connect("n1:1")) as channel:
            async with OrbitRsClient(channel, patience=HANG) as client:
                for key in range(8):
                    assert await client.invoke("Ledger", str(key), "add", 1) == 1
        assert all(node.actors.active for node in nodes)


@pytest.mark.anyio
async def test_peer_gets_error_protos_only_after_it_has_identified_itself():
    async with cluster("n1") as (_, wires), Channel("n1:1", connector=lambda: wires.connect("n1:1")) as channel:
        async with ConnectionServiceStub(channel).open_stream() as stream:
            kinds = []
            for number, source in enumerate((None, NodeIdProto(key="c1", namespace="default"), None), 1):
                await stream.send_message(MessageProto(message_id=number, source=source))
                answer = await stream.recv_message()
                assert answer.message_id == number
                kinds.append((answer.content.error is None, answer.content.invocation_response_error is None))
            await stream.end()
        assert kinds == [(True, False), (False, True), (False, True)]


@pytest.mark.slow
@pytest.mark.anyio
async def test_large_calls_from_an_anonymous_client_get_backpressure_not_rejection():
    """An Orbit-RS client does not retry a rejected call."""
    questions = [invocation(number, str(number), "add", f'[{number}, "{"x" * 1_000_000}"]') for number in range(40)]
    async with cluster("n1") as ([node], wires), outsider(wires, node) as stub:
        answers = await answers_to(stub, *questions)
        assert [answers[number].invocation_response.value for number in range(40)] == [str(n) for n in range(40)]


VALUES = st.recursive(st.none() | st.booleans() | st.integers() | st.text(), st.lists, max_leaves=5)


@pytest.mark.slow
@given(st.lists(VALUES))
def test_orbit_rs_dynamic_arguments_unwrap_to_their_original_values(values):
    assert json.loads(unwrapped(Invocation(REFERENCE, "m", dynamic(values))).arguments) == values


@pytest.mark.parametrize(
    "arguments",
    [
        '[{"value": 1, "type_name": "dynamic"}, 2]',
        '[{"value": 1, "type_name": "dynamic", "more": 1}]',
        '[{"value": 1, "type_name": "i32"}]',
        '[{"type_name": "dynamic"}]',
        '{"value": 1, "type_name": "dynamic"}',
        '["dynamic"]',
        '"dynamic"',
        '["dynamic"',
        "",
    ],
)
def test_arguments_not_in_the_orbit_rs_dynamic_format_stay_unchanged(arguments):
    assert unwrapped(Invocation(REFERENCE, "m", arguments)).arguments == arguments


class Shapes:
    """Methods of all shapes."""

    async def plain(self, a, b, c=3, d="x"):
        """Take some."""

    async def keyword(self, a, *, b=2, c=3):
        """Take some by name alone."""

    async def any_name(self, a, **names):
        """Take any."""

    async def odd(self, a, b=object(), c=1):  # noqa: B008
        """Have a default that JSON has no form for."""


class Caught:
    """Keeps what a proxy sends."""

    async def invoke(self, invocation, *, timeout, idempotent, via):
        self.invocation = invocation
        return "null"


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("method", "named", "expected"),
    [
        ("plain", {"b": 2, "a": 1}, [1, 2]),
        ("plain", {"b": 2, "a": 1, "d": "y"}, [1, 2, 3, "y"]),
        ("keyword", {"c": 9, "a": 1}, [1, 2, 9]),
        ("any_name", {"a": 1}, [1]),
        ("any_name", {"a": 1, "z": 1}, "cannot be passed by position"),
        ("odd", {"a": 1}, [1]),
        ("odd", {"a": 1, "c": 2}, "Ledger/a.odd"),
    ],
)
async def test_keyword_arguments_are_ordered_by_the_method_signature_with_defaults(method, named, expected):
    caught = Caught()
    await getattr(ActorProxy(Shapes, ActorRef(caught, REFERENCE)), method)(**named)
    assert json.loads(caught.invocation.arguments) == named
    if isinstance(expected, str):
        with pytest.raises(ConfigurationError, match=expected):
            in_order(caught.invocation)
    else:
        assert json.loads(in_order(caught.invocation).arguments) == expected


@pytest.mark.parametrize(
    "settings", [{"greeting": "no"}, {"greetings": {PEER: "no"}}, {"greetings": []}, {"greeting_wait": 0}]
)
def test_invalid_peer_connection_handshake_settings_are_rejected(settings):
    with pytest.raises(ConfigurationError, match="greeting"):
        LinkSettings(**settings)
