"""The double of an Orbit-RS node does on the wire what the real ones were seen to do."""

from random import Random

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.consensus import (
    AppendEntriesRequestProto,
    LogEntryProto,
    PeerMessageProto,
    TimeoutNowProto,
    VoteRequestProto,
)
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.proto.orbit.shared import (
    ConnectionInfoRequestProto,
    ConnectionInfoResponseProto,
    ErrorProto,
    HealthCheckRequest,
    HealthCheckResponseServingStatus,
    InvocationRequestProto,
    InvocationResponseProto,
    MessageContentProto,
    MessageProto,
)
from orbit_net.proto.orbit.shared.services import ConnectionServiceBase, ConnectionServiceStub, HealthServiceStub
from orbit_net.proto.orbit.transactions import HealthCheckRequest as TransactionHealthCheckRequest
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.server import Server
from orbit_net.status import Status
from support.orbit_rs import OrbitRsClient, OrbitRsConsensus, OrbitRsNode, OrbitRsRaft, OrbitRsRefusal

pytestmark = pytest.mark.anyio

VERSIONS = pytest.mark.parametrize("version", ["old", "new"])
INFO_REQUEST = MessageContentProto(info_request=ConnectionInfoRequestProto())


def asking(number, arguments, method="add"):
    """Return a question of the actor stream."""
    request = InvocationRequestProto(method=method, arguments=arguments)
    return MessageProto(message_id=number, content=MessageContentProto(invocation_request=request))


# --- what it serves ------------------------------------------------------------------------------


@VERSIONS
async def test_its_id_is_another_at_each_call(version):
    """GetConnectionInfo tells nothing about who answers."""
    async with OrbitRsNode(version) as node, Channel(node.target) as channel:
        stub = ConnectionServiceStub(channel)
        ids = {(await stub.get_connection_info(ConnectionInfoRequestProto(), timeout=10)).node_id.key for _ in "ab"}
        assert len(ids) == 2


@VERSIONS
async def test_it_is_healthy_under_every_name(version):
    """Check gives the one state, and Watch gives it once and ends."""
    async with OrbitRsNode(version) as node, Channel(node.target) as channel:
        stub = HealthServiceStub(channel)
        for service in ("", "ghost"):
            request = HealthCheckRequest(service=service)
            assert (await stub.check(request, timeout=10)).status == HealthCheckResponseServingStatus.SERVING
            async with stub.watch(request, timeout=10) as states:
                assert [state.status async for state in states] == [HealthCheckResponseServingStatus.SERVING]


@VERSIONS
async def test_its_headers_come_before_any_message(version):
    """Who opens a stream hears of it at once."""
    async with OrbitRsNode(version) as node, Channel(node.target) as channel:
        async with ConnectionServiceStub(channel).open_stream(timeout=30) as stream:
            await stream.send_request()
            await stream.recv_initial_metadata()
            await stream.end()
            assert await stream.recv_message() is None
        assert node.connection.received == []


async def test_the_old_version_sends_everything_back():
    """Each message comes back with one attempt more, whatever it says."""
    async with OrbitRsNode("old") as node, Channel(node.target) as channel:
        async with ConnectionServiceStub(channel).open_stream(timeout=30) as stream:
            response = MessageContentProto(info_response=ConnectionInfoResponseProto())
            for content, attempts in ((INFO_REQUEST, 0), (response, 4), (asking(1, "[]").content, 1)):
                message = MessageProto(message_id=7, content=content, attempts=attempts)
                await stream.send_message(message)
                assert await stream.recv_message() == MessageProto(7, content=content, attempts=attempts + 1)


async def test_the_new_version_answers_invocations_and_drops_the_rest():
    """A sequence of arguments gets its value, a map serde's complaint, and a question about the node nothing."""
    async with OrbitRsNode("new") as node, Channel(node.target) as channel:
        async with ConnectionServiceStub(channel).open_stream(timeout=30) as stream:
            await stream.send_message(MessageProto(message_id=1, content=INFO_REQUEST))
            for number, arguments, method in ((2, "[1, 2]", "add"), (3, '{"a": 1}', "add"), (4, "[]", "ghost")):
                await stream.send_message(asking(number, arguments, method))
            value, refused, unknown = [await stream.recv_message() for _ in range(3)]
            assert (value.message_id, value.source, value.target) == (2, None, None)
            assert value.content.invocation_response.value == "3"
            said = refused.content.invocation_response_error.description
            assert (refused.message_id, said) == (3, "invalid type: map, expected a sequence at line 1 column 0")
            assert (unknown.message_id, unknown.content.invocation_response_error.platform) == (4, "rust")
        assert len(node.connection.received) == 4


@VERSIONS
async def test_nobody_serves_transactions_without_an_application(version):
    """No TransactionService is shipped."""
    async with OrbitRsNode(version) as node, Channel(node.target) as channel:
        with pytest.raises(RpcError) as caught:
            await TransactionServiceStub(channel).transaction_health_check(TransactionHealthCheckRequest(), timeout=10)
        assert caught.value.status is Status.UNIMPLEMENTED


# --- its client ----------------------------------------------------------------------------------


async def test_its_client_wraps_its_arguments():
    """Values go as dynamic, and come to its own server as they are."""
    async with OrbitRsNode() as node, Channel(node.target) as channel, OrbitRsClient(channel) as client:
        assert await client.invoke("Counter", "one", "echo", 5) == [{"value": 5, "type_name": "dynamic"}]
        [asked] = node.connection.received
        assert (asked.source, asked.target.unicast_target.target.key) == (None, "server")
        with pytest.raises(OrbitRsRefusal, match="ghost"):
            await client.invoke("Counter", "one", "ghost")


class Confused(ConnectionServiceBase):
    """Answers by an ErrorProto first, under the right number, and by the value under a wrong one."""

    def __init__(self, *, late):
        self.late = late

    async def open_stream(self, stream):
        await stream.send_initial_metadata()
        async for asked in stream:
            value = MessageContentProto(invocation_response=InvocationResponseProto("1"))
            error = MessageContentProto(error=ErrorProto("no"))
            await stream.send_message(MessageProto(asked.message_id, content=error))
            await stream.send_message(MessageProto(asked.message_id + 90, content=value))
            if self.late:
                await stream.send_message(MessageProto(asked.message_id, content=value))


async def test_its_client_ignores_an_error_proto():
    """It waits on for an answer under its number, as long as it has patience."""
    async with Server([Confused(late=True)]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel, OrbitRsClient(channel) as client:
            assert await client.invoke("Counter", "one", "add") == 1
            assert [message.message_id for message in client.ignored] == [1, 91]


async def test_its_client_waits_out_its_patience():
    """Without an answer that it knows there is a timeout."""
    async with Server([Confused(late=False)]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel, OrbitRsClient(channel) as client:
            client.patience = 0.1  # only now: to open the stream takes what it takes
            with pytest.raises(TimeoutError):
                await client.invoke("Counter", "one", "add")


# --- its Raft on the wire ------------------------------------------------------------------------


@VERSIONS
async def test_its_raft_has_two_calls(version):
    """It votes and acknowledges in plain fields under its own name, takes a pre-vote for a vote, and refuses others."""
    async with OrbitRsNode(version) as node, Channel(node.target) as channel:
        stub = RaftConsensusStub(channel)
        vote = await stub.request_vote(VoteRequestProto(term=2, candidate_id="a", pre_vote=True, context=9), timeout=10)
        assert (vote.term, vote.vote_granted, vote.pre_vote, vote.context) == (2, True, False, 0)
        assert vote.voter_id == {"old": "(default:orbit-rs)", "new": "orbit-rs"}[version]
        entry = LogEntryProto(term=2, index=51, command='"HeartBeat"')
        request = AppendEntriesRequestProto(term=2, leader_id="a", prev_log_index=50, entries=[entry], context=9)
        done = await stub.append_entries(request, timeout=10)
        assert (done.term, done.success, done.last_log_index, done.hinted) == (2, True, 0, False)
        assert node.consensus.commands == ['"HeartBeat"']
        with pytest.raises(RpcError) as caught:
            async with stub.exchange(timeout=10) as stream:
                await stream.send_message(PeerMessageProto(timeout_now=TimeoutNowProto(term=2, leader_id="a")))
                await stream.recv_message()
        assert caught.value.status is Status.UNIMPLEMENTED


async def test_its_raft_elects_among_its_own():
    """Two of them on the wire have a leader, and its heartbeats bring no entries."""
    async with OrbitRsNode(name="a") as one, OrbitRsNode(name="b") as other:
        nodes = (one, other)
        for node, peer in (nodes, nodes[::-1]):
            raft = OrbitRsRaft(node.name, [peer.name], random=Random(node.name), now=anyio.current_time())
            node.consensus.raft, node.consensus.addresses = raft, {peer.name: peer.target}
            assert isinstance(node.consensus, OrbitRsConsensus)
        async with anyio.create_task_group() as tasks:
            for node in nodes:
                tasks.start_soon(node.consensus.run)
            with anyio.fail_after(30):
                while not one.consensus.raft.leader == other.consensus.raft.leader is not None:
                    await anyio.sleep(0.005)
            tasks.cancel_scope.cancel()
        assert one.consensus.commands == other.consensus.commands == []
