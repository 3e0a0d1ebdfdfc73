"""Raft requests of an unauthenticated peer under any node name are rejected cheaply, on secured and open clusters."""

import gzip
from contextlib import suppress

import anyio
import pytest

from orbit_net._transports.raft.storage.encoding import encode_membership
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.consensus import (
    AppendEntriesRequestProto,
    AppendEntriesResponseProto,
    LogEntryProto,
    PeerMessageProto,
    SnapshotChunkProto,
    TimeoutNowProto,
    VoteRequestProto,
    VoteResponseProto,
)
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.raft import Membership
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.status import Status
from support.cpu_limits import cheap, few_calls
from support.raft_attacker import attacked
from support.raftmembers import running
from support.rawpeer import HELLO, RawPeer, message, request_headers
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once]

HIGHEST = 2**64 - 1
MIB = 1_048_576
NUMBER = "orbit-raft-cluster"

names = pytest.mark.parametrize("name", ["mallory", "a", "b"])
"""Of the cluster a, b, c; the stranger speaks to b."""


@pytest.fixture(params=["open", "secured"])
def security(request):
    """Without security, and with a secret that the stranger does not know."""
    return ClusterSecurity(secret=ClusterSecret("what the nodes know")) if request.param == "secured" else None


def heartbeat(name, term, **fields):
    """Return an append."""
    return AppendEntriesRequestProto(term=term, leader_id=name, **fields)


@pytest.mark.slow
@names
async def test_raft_message_with_the_maximum_term_from_an_outsider_is_denied(security, name):
    async with attacked(security) as scene:
        stub, refused = scene.stub, scene.refused
        with few_calls(500_000):
            assert await scene.call(stub.append_entries, heartbeat(name, HIGHEST)) is Status.PERMISSION_DENIED
            for forged in (
                PeerMessageProto(append_request=heartbeat(name, HIGHEST)),
                PeerMessageProto(vote_request=VoteRequestProto(term=HIGHEST, candidate_id=name, last_log_index=9)),
                PeerMessageProto(vote_response=VoteResponseProto(term=HIGHEST, voter_id=name)),
                PeerMessageProto(
                    append_response=AppendEntriesResponseProto(term=HIGHEST, follower_id=name, hinted=True)
                ),
                PeerMessageProto(timeout_now=TimeoutNowProto(term=HIGHEST, leader_id=name)),
            ):
                assert await scene.exchange(forged) is Status.PERMISSION_DENIED, forged
        assert scene.refused == refused + 6


@pytest.mark.slow
@names
async def test_outsider_cannot_win_a_vote_by_faking_a_leadership_transfer(security, name):
    async with attacked(security) as scene:
        term = scene.victim.consensus.get_current_term()
        with few_calls(2_500_000):
            for ahead in range(1, 100):
                request = VoteRequestProto(term=term + ahead, candidate_id=name, transfer=True, keeps_log=True)
                answer = await scene.call(scene.stub.request_vote, request)
                if security is None:
                    assert (answer.vote_granted, answer.term) == (False, term)
                else:
                    assert answer is Status.PERMISSION_DENIED
                order = PeerMessageProto(timeout_now=TimeoutNowProto(term=term, leader_id=name))
                assert await scene.exchange(order) is Status.PERMISSION_DENIED


@names
async def test_outsider_cannot_add_itself_as_a_voter_with_a_forged_entry(security, name):
    members = Membership.of([f"default:{node}" for node in "abcm"], (), {"default:m": "127.0.0.1:9"})
    async with attacked(security) as scene:
        log = scene.victim.consensus._node.driver.core.log
        prev = {"prev_log_index": log.last_index, "prev_log_term": log.last_term}
        entry = LogEntryProto(term=9, index=log.last_index + 1, membership=encode_membership(members))
        request = heartbeat(name, 9, entries=[entry], leader_commit=entry.index, **prev)
        assert await scene.call(scene.stub.append_entries, request) is Status.PERMISSION_DENIED
        assert await scene.exchange(PeerMessageProto(append_request=request)) is Status.PERMISSION_DENIED
        assert not any("default:m" in repr(member.transport) for member in scene.cluster)


@pytest.mark.slow(all_loops=True)
@names
async def test_snapshot_from_an_outsider_is_denied_before_it_is_fully_sent(security, name):
    members = encode_membership(Membership.of([f"default:{node}" for node in "abc"]))

    async def pieces():
        yield SnapshotChunkProto(term=9, leader_id=name, last_index=99, last_term=9, membership=members)
        while True:
            sent.append(b"{}\n" * 10_000)
            yield SnapshotChunkProto(data=sent[-1])

    sent = []
    async with attacked(security) as scene:
        with few_calls(500_000):
            assert await scene.call(scene.stub.install_snapshot, pieces()) is Status.PERMISSION_DENIED
        assert len(sent) < 100


@pytest.mark.slow(all_loops=True)
async def test_append_with_a_wrong_or_malformed_cluster_id_is_denied(security):
    async with attacked(security) as scene:
        for number in ("1", "0", "-1", str(2**64), "9" * 10_000, "x", "²"):
            metadata = {NUMBER: number} if number.isascii() else {}
            answer = await scene.call(scene.stub.append_entries, heartbeat("a", 9), metadata=metadata)
            assert answer is Status.PERMISSION_DENIED
        # The others are asked whether it is right when this node stands for election, and they say no.
        cluster_id = scene.victim.consensus._node.driver.core.cluster_id
        cluster_id.confirm(0)
        assert not cluster_id.includes(1)


async def test_responses_to_an_outsider_never_reveal_the_cluster_id(security):
    async with attacked(security) as scene:
        number = scene.victim.consensus._node.driver.core.cluster_id.number
        assert number > 0
        answers = [
            await scene.call(scene.stub.request_vote, VoteRequestProto(term=9, candidate_id="a", claim=5)),
            await scene.call(scene.stub.append_entries, heartbeat("a", 0)),
            await scene.exchange(PeerMessageProto(vote_request=VoteRequestProto(term=9, candidate_id="a", claim=5))),
        ]
        values = [value for answer in answers for value in _numbers(answer)]
        assert number not in values
        assert 5 not in values
        assert (security is None) == bool(values)


def _numbers(answer):
    """Return all numbers in messages; none for a status."""
    if isinstance(answer, list):
        return [number for part in answer for number in _numbers(part)]
    if isinstance(answer, PeerMessageProto):
        return _numbers(answer.vote_response)
    return [] if isinstance(answer, Status) else [value for value in vars(answer).values() if isinstance(value, int)]


@pytest.mark.timed
async def test_raft_compression_bombs_are_rejected_cheaply(security):
    entry = LogEntryProto(term=9, index=1, command="0" * (15 * MIB))
    append = heartbeat("a", 9, entries=[entry])
    bombs = {
        "Exchange": gzip.compress(bytes(PeerMessageProto(append_request=append))),
        "AppendEntries": gzip.compress(bytes(append)),
    }
    async with attacked(security) as scene:
        host, _, port = scene.victim.address.rpartition(":")
        async with await anyio.connect_tcp(host, int(port)) as stream:
            peer = RawPeer(stream)
            frames = [HELLO]
            for number in range(12):
                method = list(bombs)[number % 2]
                headers = request_headers(f"/orbit.consensus.RaftConsensus/{method}", grpc_encoding="gzip")
                frames.append(peer.headers(2 * number + 1, headers))
                frames += _data(peer, 2 * number + 1, message(bombs[method], flag=1))
            with cheap(), cheap("memory"):
                await peer.send(*frames)
                ends = [(await peer.response(2 * number + 1))[2] for number in range(12)]
        assert {end["grpc-status"] for end in ends} == {str(Status.RESOURCE_EXHAUSTED.value)}


def _data(peer, stream_id, content):
    last = len(content) - 1
    return [
        peer.data(stream_id, content[start : start + 16_000], end=start + 16_000 > last)
        for start in range(0, len(content), 16_000)
    ]


@pytest.mark.slow(all_loops=True)
async def test_leadership_transfer_succeeds_while_an_outsider_floods_vote_requests(security):
    async with running(security=security) as cluster:
        leader = await cluster.leader()
        await leader.kv.put("money", 100)

        async def ask():
            async with Channel(other.address) as channel:
                stub = RaftConsensusStub(channel)
                for term in range(100, 10**9):
                    with suppress(RpcError):
                        await stub.request_vote(VoteRequestProto(term=term, candidate_id="mallory"), timeout=HANG)

        other = next(member for member in cluster if member is not leader)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(ask)
            term = leader.consensus.get_current_term()
            await leader.consensus.transfer_leadership(other.consensus.node_id)
            await until(other.consensus.is_leader)
            assert other.consensus.get_current_term() < term + 10
            await other.kv.put("money", 101)
            tasks.cancel_scope.cancel()
