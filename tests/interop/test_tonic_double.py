"""The test double of an Orbit-RS node behaves like the tonic peer, and interoperates with it."""

import pytest

from orbit_net.client import Channel
from orbit_net.proto.orbit.consensus import AppendEntriesRequestProto, VoteRequestProto
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.proto.orbit.shared import (
    ConnectionInfoRequestProto,
    InvocationRequestProto,
    MessageContentProto,
    MessageProto,
    NodeIdProto,
)
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from support.orbit_rs import OrbitRsClient, OrbitRsNode, OrbitRsRefusal
from tonic_peer import missing, tonic, tonic_server

pytestmark = [pytest.mark.anyio, pytest.mark.skipif(bool(missing()), reason=str(missing()))]

VERSIONS = pytest.mark.parametrize("version", ["old", "new"])


def asking(number, arguments, method):
    """Return a question of the actor stream, with a source and attempts."""
    content = MessageContentProto(invocation_request=InvocationRequestProto(method=method, arguments=arguments))
    return MessageProto(message_id=number, content=content, source=NodeIdProto("n1", "default"), attempts=3)


MESSAGES = [
    asking(1, "[1,2]", "add"),
    asking(2, '[{"value": 5, "type_name": "dynamic"}]', "echo"),
    MessageProto(message_id=3, content=MessageContentProto(info_request=ConnectionInfoRequestProto())),
    asking(4, '{"amount":1}', "add"),
    asking(5, "[]", "ghost"),
    asking(6, "", "add"),
    MessageProto(message_id=7),
    asking(8, "[]", "echo"),
]


async def heard(target):
    """Send the messages and return what comes back."""
    async with Channel(target) as channel, ConnectionServiceStub(channel).open_stream(timeout=30) as stream:
        for message in MESSAGES:
            await stream.send_message(message)
        await stream.end()
        return [message async for message in stream]


@VERSIONS
async def test_orbit_rs_double_and_tonic_answer_actor_messages_identically(version):
    async with tonic_server(version) as peer, OrbitRsNode(version) as node:
        assert await heard(peer.target) == await heard(node.target)


@VERSIONS
async def test_orbit_rs_double_and_tonic_answer_raft_requests_identically(version):
    calls = [
        VoteRequestProto(term=1, candidate_id="a"),
        VoteRequestProto(term=1, candidate_id="b"),
        AppendEntriesRequestProto(term=1, leader_id="a", prev_log_index=50, prev_log_term=1),
        VoteRequestProto(term=1, candidate_id="b"),
        VoteRequestProto(term=2, candidate_id="a"),
        VoteRequestProto(term=2, candidate_id="a"),
        AppendEntriesRequestProto(term=1, leader_id="a"),
        VoteRequestProto(term=1, candidate_id="a"),
    ]
    async with tonic_server() as peer, OrbitRsNode(version) as node:
        said = []
        for target in (peer.target, node.target):
            async with Channel(target) as channel:
                stub = RaftConsensusStub(channel)
                for call in calls:
                    if isinstance(call, VoteRequestProto):
                        vote = await stub.request_vote(call, timeout=10)
                        said.append((vote.term, vote.vote_granted))
                    else:
                        done = await stub.append_entries(call, timeout=10)
                        said.append((done.term, done.success, done.last_log_index))
        assert said[: len(calls)] == said[len(calls) :]


async def test_tonic_client_can_invoke_actors_on_the_orbit_rs_double():
    async with OrbitRsNode() as node:
        events = await tonic("invoke", node.target, method="echo", count=20)
        assert events[0]["event"] == "opened"
        assert [answer["id"] for answer in events.named("answer")] == list(range(1, 21))
        failed = (await tonic("invoke", node.target, method="ghost")).one("answer")
        assert failed["body"] == {"description": "Method not found: ghost", "platform": "rust"}


async def test_orbit_rs_double_can_invoke_actors_on_a_tonic_server():
    async with tonic_server() as peer, Channel(peer.target) as channel, OrbitRsClient(channel) as client:
        assert await client.invoke("Counter", "one", "echo", 5) == [{"value": 5, "type_name": "dynamic"}]
        with pytest.raises(OrbitRsRefusal, match="Method not found: ghost"):
            await client.invoke("Counter", "one", "ghost")
