"""The fake Orbit-RS node reproduces the observed behaviour of real ones, including their Raft bugs."""

from random import Random

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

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
from orbit_net.raft import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    Entry,
    Role,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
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
async def test_fake_orbit_rs_returns_a_new_node_id_on_each_call(version):
    async with OrbitRsNode(version) as node, Channel(node.target) as channel:
        stub = ConnectionServiceStub(channel)
        ids = {(await stub.get_connection_info(ConnectionInfoRequestProto(), timeout=10)).node_id.key for _ in "ab"}
        assert len(ids) == 2


@VERSIONS
async def test_fake_orbit_rs_reports_serving_for_any_service_name(version):
    async with OrbitRsNode(version) as node, Channel(node.target) as channel:
        stub = HealthServiceStub(channel)
        for service in ("", "ghost"):
            request = HealthCheckRequest(service=service)
            assert (await stub.check(request, timeout=10)).status == HealthCheckResponseServingStatus.SERVING
            async with stub.watch(request, timeout=10) as states:
                assert [state.status async for state in states] == [HealthCheckResponseServingStatus.SERVING]


@VERSIONS
async def test_fake_orbit_rs_sends_headers_before_any_message(version):
    async with OrbitRsNode(version) as node, Channel(node.target) as channel:
        async with ConnectionServiceStub(channel).open_stream(timeout=30) as stream:
            await stream.send_request()
            await stream.recv_initial_metadata()
            await stream.end()
            assert await stream.recv_message() is None
        assert node.connection.received == []


async def test_fake_old_orbit_rs_echoes_messages_with_one_more_attempt():
    async with OrbitRsNode("old") as node, Channel(node.target) as channel:
        async with ConnectionServiceStub(channel).open_stream(timeout=30) as stream:
            response = MessageContentProto(info_response=ConnectionInfoResponseProto())
            for content, attempts in ((INFO_REQUEST, 0), (response, 4), (asking(1, "[]").content, 1)):
                message = MessageProto(message_id=7, content=content, attempts=attempts)
                await stream.send_message(message)
                assert await stream.recv_message() == MessageProto(7, content=content, attempts=attempts + 1)


async def test_fake_new_orbit_rs_responds_only_to_invocations():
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
async def test_fake_orbit_rs_has_no_transaction_service_by_default(version):
    async with OrbitRsNode(version) as node, Channel(node.target) as channel:
        with pytest.raises(RpcError) as caught:
            await TransactionServiceStub(channel).transaction_health_check(TransactionHealthCheckRequest(), timeout=10)
        assert caught.value.status is Status.UNIMPLEMENTED


# --- its client ----------------------------------------------------------------------------------


async def test_fake_orbit_rs_client_wraps_arguments_as_dynamic_values():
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


async def test_fake_orbit_rs_client_ignores_error_protos_and_unknown_ids():
    async with Server([Confused(late=True)]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel, OrbitRsClient(channel) as client:
            assert await client.invoke("Counter", "one", "add") == 1
            assert [message.message_id for message in client.ignored] == [1, 91]


async def test_fake_orbit_rs_client_times_out_without_a_matching_response():
    async with Server([Confused(late=False)]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel, OrbitRsClient(channel) as client:
            client.patience = 0.1  # only now: to open the stream takes what it takes
            with pytest.raises(TimeoutError):
                await client.invoke("Counter", "one", "add")


# --- its Raft on the wire ------------------------------------------------------------------------


@VERSIONS
async def test_fake_orbit_rs_raft_serves_only_request_vote_and_append_entries(version):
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


async def test_two_fake_orbit_rs_nodes_elect_a_leader_over_grpc():
    async with OrbitRsNode(name="a") as one, OrbitRsNode(name="b") as other:
        nodes = (one, other)
        # Different timeouts: after a split vote, such a node rejects the other until that one campaigns twice in a row.
        for node, peer, election in ((one, other, (0.15, 0.3)), (other, one, (1, 2))):
            raft = OrbitRsRaft(
                node.name, [peer.name], random=Random(node.name), now=anyio.current_time(), election=election
            )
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


def node(**options):
    """Return a node ``o`` of three."""
    return OrbitRsRaft("o", ["a", "b"], random=Random(1), election=(10, 20), heartbeat=3, **options)


def vote(term, candidate="a", **fields):
    """A candidate asks."""
    return VoteRequest(term, candidate, "o", 0, 0, **fields)


def heartbeat(term, leader="a", **fields):
    """A leader calls."""
    return AppendEntriesRequest(term, leader, "o", **{"prev_log_index": 0, "prev_log_term": 0, **fields})


def granted(raft, message, now=0):
    """Step a request for a vote, and return whether it is given."""
    [answer] = raft.step(message, now)
    assert answer.term == raft.term
    return answer.granted


def test_fake_orbit_rs_acknowledges_any_append_and_stores_nothing():
    raft = node()
    entries = (Entry(1, 51, b"x"),)
    [answer] = raft.step(heartbeat(1, prev_log_index=50, prev_log_term=1, entries=entries, leader_commit=51), 0)
    assert answer == AppendEntriesResponse(1, "o", "a", success=True, last_log_index=0)


def test_fake_orbit_rs_votes_twice_in_a_term_after_a_heartbeat():
    raft = node()
    assert granted(raft, vote(5, "a"))
    assert granted(raft, vote(5, "a"))
    assert not granted(raft, vote(5, "b"))
    raft.step(heartbeat(5, "a"), 0)
    assert granted(raft, vote(5, "b"))


def test_fake_orbit_rs_that_has_voted_denies_the_first_request_of_a_new_term():
    raft = node()
    assert granted(raft, vote(5, "a"))
    assert not granted(raft, vote(6, "b"))
    assert granted(raft, vote(6, "b"))


def test_fake_orbit_rs_does_not_reset_its_election_timer_on_voting():
    raft = node()
    due = raft.due
    assert granted(raft, vote(1), now=9)
    assert raft.due == due
    raft.step(heartbeat(1), 9)
    assert 9 + 10 <= raft.due <= 9 + 20


def test_fake_orbit_rs_treats_a_pre_vote_as_a_real_vote():
    raft = node()
    assert granted(raft, vote(3, "a", pre_vote=True))
    assert raft.term == 3
    assert not granted(raft, vote(3, "b"))


def test_fake_orbit_rs_rejects_requests_of_a_stale_term():
    raft = node()
    raft.step(heartbeat(5), 0)
    due = raft.due
    assert not granted(raft, vote(4))
    [answer] = raft.step(heartbeat(4), 5)
    assert (answer.success, answer.term, raft.due) == (False, 5, due)


def test_elected_fake_orbit_rs_sends_only_empty_heartbeats():
    raft = node()
    assert raft.tick(raft.due - 1) == []
    now = raft.due
    assert raft.tick(now) == [VoteRequest(1, "o", peer, 0, 0, keeps_log=False) for peer in "ab"]
    assert raft.step(VoteResponse(1, "b", "o", granted=False), now) == []
    beats = [AppendEntriesRequest(1, "o", peer, 0, 0) for peer in "ab"]
    assert raft.step(VoteResponse(1, "a", "o", granted=True), now) == beats
    assert (raft.role, raft.leader, raft.due) == (Role.LEADER, "o", now + 3)
    assert raft.tick(now + 3) == beats
    assert raft.step(AppendEntriesResponse(1, "a", "o", success=True, last_log_index=7), now + 3) == []


@pytest.mark.parametrize(
    "message",
    [heartbeat(9), vote(9), VoteResponse(9, "a", "o", granted=False), AppendEntriesResponse(9, "a", "o", False)],
)
def test_fake_orbit_rs_leader_steps_down_on_a_higher_term(message):
    raft = node()
    raft.tick(raft.due)
    raft.step(VoteResponse(1, "a", "o", granted=True), raft.due)
    assert raft.role is Role.LEADER
    raft.step(message, raft.due)
    assert (raft.role, raft.term) == (Role.FOLLOWER, 9)


def test_fake_orbit_rs_ignores_timeout_now():
    raft = node()
    assert raft.step(TimeoutNow(3, "a", "o"), 0) == []
    assert raft.term == 0


MESSAGES = st.one_of(
    st.builds(vote, st.integers(0, 6), st.sampled_from("ab")),
    st.builds(heartbeat, st.integers(0, 6), st.sampled_from("ab")),
    st.builds(VoteResponse, st.integers(0, 6), st.sampled_from("ab"), st.just("o"), st.booleans()),
    st.builds(AppendEntriesResponse, st.integers(0, 6), st.sampled_from("ab"), st.just("o"), st.booleans()),
    st.floats(0, 30),
)


@pytest.mark.slow
@given(st.lists(MESSAGES, max_size=40))
def test_fake_orbit_rs_never_lowers_its_term_and_responds_once_per_request(events):
    raft, now = node(), 0.0
    for event in events:
        before = raft.term
        if isinstance(event, float):
            now += event
            sent = raft.tick(now)
            assert raft.due > now
        else:
            sent = raft.step(event, now)
        assert raft.term >= before
        if isinstance(event, VoteRequest | AppendEntriesRequest):
            [answer] = sent
            assert (answer.target, answer.term) == (event.sender, raft.term)
        assert not any(message.entries for message in sent if isinstance(message, AppendEntriesRequest))
