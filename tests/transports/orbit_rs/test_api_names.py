"""The Orbit-RS names and signatures that this library accepts."""

import pickle
import re
from pathlib import Path

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net import orbit_rs
from orbit_net._transports.raft.convert import append_from_proto, append_to_proto, vote_from_proto, vote_to_proto
from orbit_net._transports.raft.core import messages
from orbit_net.client import ConnectionPool
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError
from orbit_net.model import AddressableReference, Int32Key, Int64Key, NodeId, StringKey
from orbit_net.raft import AppendEntriesResponse, Entry, GrpcRaftTransport, RaftConsensus, start_raft_server
from orbit_net.transactions import (
    Commit,
    GrpcTransactionMessageSender,
    TransactionId,
    TransactionMessageConverter,
    TransactionOperation,
)

pytestmark = pytest.mark.anyio

NODE = NodeId("n1")
NUMBERS = st.integers(0, (1 << 64) - 1)
NODES = st.sampled_from([NODE, NodeId("n2", "other"), "default:n3", "n4"])


def test_keys_and_operations_accept_the_orbit_rs_keyword_names():
    assert (StringKey(key="a"), Int32Key(key=1), Int64Key(key=2)) == (StringKey("a"), Int32Key(1), Int64Key(2))
    target = AddressableReference(addressable_type="BankAccount", key=StringKey(key="account-123"))
    operation = TransactionOperation(
        operation_id="op-1",
        target_actor=target,
        operation_type="debit",
        operation_data={"amount": 100},
        compensation_data={"action": "credit", "amount": 100},
    )
    assert operation.target_actor == target
    assert (operation.operation_data["amount"], operation.compensation_data["action"]) == (100, "credit")


def test_transaction_id_new_is_unique_and_names_the_coordinator():
    one, other = TransactionId.new(NODE), TransactionId.new(NODE)
    assert (one.coordinator, one != other) == (NODE, True)


def test_convert_message_to_proto_matches_the_transaction_converter():
    message = Commit(TransactionId.new(NODE))
    proto = orbit_rs.convert_message_to_proto(message)
    assert proto == TransactionMessageConverter.to_proto(message)
    assert proto.commit is not None


@pytest.mark.slow
@given(NUMBERS, NODES, NUMBERS, NUMBERS)
def test_orbit_rs_style_vote_request_encodes_like_the_native_one(term, candidate, index, last_term):
    request = orbit_rs.VoteRequest(term=term, candidate_id=candidate, last_log_index=index, last_log_term=last_term)
    ours = messages.VoteRequest(term, str(candidate), "", index, last_term)
    assert isinstance(request, messages.VoteRequest)
    assert vote_to_proto(request) == vote_to_proto(ours)
    assert request.candidate_id == str(candidate)
    assert vote_from_proto(vote_to_proto(ours), "n9").candidate_id in (str(candidate), f"default:{candidate}")


@pytest.mark.slow
@given(NUMBERS, NODES, st.integers(0, 99), NUMBERS, st.lists(st.binary(max_size=9), max_size=3), NUMBERS)
def test_orbit_rs_style_append_request_encodes_like_the_native_one(term, leader, index, prev_term, commands, commit):
    entries = [Entry(term, index + place, command) for place, command in enumerate(commands, 1)]
    request = orbit_rs.AppendEntriesRequest(
        term=term,
        leader_id=leader,
        prev_log_index=index,
        prev_log_term=prev_term,
        entries=iter(entries),
        leader_commit=commit,
    )
    ours = messages.AppendEntriesRequest(term, str(leader), "", index, prev_term, tuple(entries), commit)
    assert append_to_proto(request, packed=True) == append_to_proto(ours, packed=True)
    assert append_from_proto(append_to_proto(request, packed=True), "n9").entries == tuple(entries)
    assert request.leader_id == str(leader)


async def test_transport_sends_orbit_rs_style_votes_and_heartbeats():
    async with anyio.create_task_group() as tasks, RaftConsensus(NODE, [NODE]) as consensus:
        await consensus.start(GrpcRaftTransport(NODE, {}))
        await consensus.wait_leader()
        term = consensus.get_current_term()
        [address] = await tasks.start(start_raft_server, consensus, "127.0.0.1:0")
        transport = GrpcRaftTransport(NodeId("n2"), {})
        await transport.update_node_address(NODE, address)
        request = orbit_rs.VoteRequest(term=term, candidate_id=NodeId("n2"), last_log_index=0, last_log_term=0)
        answer = await transport.send_vote_request(NODE, request)
        assert (answer.vote_granted, answer.voter_id) == (False, str(NODE))

        transport.update_node_address(NODE, "127.0.0.1:1")
        transport.update_node_address(NODE, address)
        heartbeat = orbit_rs.AppendEntriesRequest(term=0, leader_id="n2", prev_log_index=0, prev_log_term=0)
        [answer] = await transport.broadcast_heartbeat([NODE], heartbeat)
        assert isinstance(answer, AppendEntriesResponse)
        assert (answer.success, answer.term, answer.follower_id) == (False, term, str(NODE))
        tasks.cancel_scope.cancel()


async def test_update_node_address_validates_and_applies_without_being_awaited():
    transport = GrpcRaftTransport(NODE, {})
    with pytest.raises(ConfigurationError):
        transport.update_node_address(NODE, "nowhere:none")
    done = transport.update_node_address(NODE, "127.0.0.1:1")
    assert "Done" in repr(done)
    with anyio.CancelScope() as scope:
        scope.cancel()
        assert await done is None
    assert "default:n1" in repr(transport)


async def test_start_background_tasks_is_idempotent_and_needs_an_open_sender():
    sender = GrpcTransactionMessageSender(NODE, StaticNodeResolver([]))
    with pytest.raises(ConfigurationError, match="async with"):
        await sender.start_background_tasks()
    async with sender:
        await sender.start_background_tasks()
        await sender.start_background_tasks()
    with pytest.raises(ConfigurationError, match="async with"):
        await sender.start_background_tasks()


async def test_start_background_tasks_needs_the_shared_pool_to_be_open():
    pool = ConnectionPool()
    sender = GrpcTransactionMessageSender(NODE, StaticNodeResolver([]), pool=pool)
    async with sender:
        with pytest.raises(ConfigurationError, match="async with"):
            await sender.start_background_tasks()
        async with pool:
            await sender.start_background_tasks()


def test_orbit_rs_module_defines_only_two_classes_and_reexports_the_rest():
    own = [name for name in orbit_rs.__all__ if getattr(getattr(orbit_rs, name), "__module__", "") == orbit_rs.__name__]
    assert own == ["AppendEntriesRequest", "VoteRequest"]


def test_every_name_in_the_orbit_rs_migration_guide_can_be_imported():
    page = (Path(__file__).parents[3] / "docs" / "transports" / "orbit-rs.md").read_text("utf-8")
    rows = [line.split(" | ") for line in page.partition("## Names")[2].partition("\n## ")[0].splitlines()]
    names = {name for row in rows if len(row) == 3 for name in re.findall(r"`(\w+)", row[1])}
    assert "RaftConsensusStub" in names
    assert (names | {"StateKind", "VoteKind"}) - set(orbit_rs.__all__) == set()


def test_sender_ids_in_raft_messages_compare_equal_to_the_node_id_and_its_string():
    for name in (
        messages.VoteRequest(1, str(NODE), "", 0, 0).candidate_id,
        messages.VoteResponse(1, str(NODE), "", granted=True).voter_id,
        messages.AppendEntriesRequest(1, str(NODE), "", 0, 0).leader_id,
        AppendEntriesResponse(1, str(NODE), "", success=True).follower_id,
    ):
        assert [name == NODE, NODE == name, name != NODE, name == NodeId("n2")] == [True, True, False, False]  # noqa: SIM300
        assert (name, hash(name)) == ("default:n1", hash("default:n1"))


def test_raft_requests_are_pickled_under_their_public_names():
    for request in (orbit_rs.VoteRequest(1, "a", 2, 1), orbit_rs.AppendEntriesRequest(1, "a", 2, 1)):
        data = pickle.dumps(request)
        assert b"orbit_net.orbit_rs" in data
        assert pickle.loads(data) == request
