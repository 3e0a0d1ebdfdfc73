"""Authentication of Raft peers by cluster ID, secret and certificate, and validation of their messages."""

import json
from contextlib import asynccontextmanager
from functools import partial

import anyio
import pytest

from orbit_net._transports.raft.commands import decode_command
from orbit_net._transports.raft.storage.encoding import decode_membership, encode_membership
from orbit_net.client import Channel, TlsConfig
from orbit_net.errors import ConfigurationError, DecodeError, RpcError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.consensus import (
    AppendEntriesRequestProto,
    LogEntryProto,
    PeerMessageProto,
    SnapshotChunkProto,
    VoteRequestProto,
)
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.raft import GrpcRaftTransport, Membership, RaftConsensus, VoteRequest, start_raft_server
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.status import Status
from support.certificates import Authority
from support.raftmembers import running
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

SECRET = ClusterSecret("what the nodes know")


@asynccontextmanager
async def colleague(member, *, tls=None, knows=True):
    """Give a stub to a member, and the metadata of somebody who has its log."""
    number = member.consensus._node.driver.core.cluster_id.number
    async with Channel(member.address, tls=tls) as channel:
        yield RaftConsensusStub(channel), {"orbit-raft-cluster": str(number)} if knows else {}


async def status(call):
    """Return the status of a call; OK is None."""
    try:
        await call
    except RpcError as error:
        return error.status
    return None


# --- by the number of the cluster ----------------------------------------------------------------


@pytest.mark.slow
async def test_leader_is_accepted_by_its_cluster_id_and_not_by_its_name():
    async with running("abc") as cluster:
        leader = await cluster.leader()
        await leader.kv.put("x", 1)
        node = cluster["b"]
        await until(lambda: node.store.values == {"x": 1})
        term = node.consensus.get_current_term() + 1
        async with colleague(node) as (stub, metadata):
            for name, known, expected in (
                ("c", False, Status.PERMISSION_DENIED),
                ("new", False, Status.PERMISSION_DENIED),
                ("b", True, Status.PERMISSION_DENIED),  # which is this node itself
                ("new", True, None),
            ):
                request = AppendEntriesRequestProto(term=term, leader_id=name)
                found = await status(stub.append_entries(request, metadata=metadata if known else {}, timeout=HANG))
                assert found is expected, (name, known)
                assert (node.consensus.get_current_term() == term) is (expected is None)


@pytest.mark.slow
async def test_raft_stream_rejects_messages_from_a_second_sender():
    """Otherwise a peer could receive the responses meant for another node."""
    async with running("abc") as cluster:
        leader = await cluster.leader()
        await leader.kv.put("x", 1)
        async with colleague(leader) as (stub, metadata):
            with pytest.raises(RpcError, match="default:y carries a message from default:z") as caught:
                async with stub.exchange(metadata=metadata, timeout=HANG) as stream:
                    for name in "yyz":
                        await stream.send_message(
                            PeerMessageProto(vote_request=VoteRequestProto(term=1, candidate_id=name))
                        )
                    async for _ in stream:
                        pass
            assert caught.value.status is Status.INVALID_ARGUMENT


@pytest.mark.slow(all_loops=True)
async def test_leader_reconnects_when_the_wrong_node_responds_at_an_address():
    async with running("abc") as cluster:
        leader = await cluster.leader()
        await leader.kv.put("x", 1)
        one, other = (member for member in cluster if member is not leader)
        leader.transport.update_node_address(one.consensus.node_id, other.address)
        peer = leader.transport._peers[str(one.consensus.node_id)]
        before = peer.connections
        await leader.kv.put("x", 2)
        await until(lambda: peer.connections > before + 2)
        leader.transport.update_node_address(one.consensus.node_id, one.address)
        await until(lambda: one.store.values == {"x": 2})


# --- what is read --------------------------------------------------------------------------------

NODES = ["default:a", "default:b"]


@pytest.mark.parametrize(
    "members",
    [
        {"voters": [1, "a", None]},
        {"voters": "abc"},
        {"voters": ["a", "b\n"]},
        {"voters": ["a", "x" * 1_001]},
        {"voters": ["("]},
        {"voters": []},
        {"learners": ["a"]},
        {"voters": ["a"], "learners": ["a"]},
        {"voters": [f"n{number}" for number in range(10_000)]},
        {"voters": ["a"], "addresses": {f"n{number}": "n:1" for number in range(1_000)}},
        {"voters": ["a"], "addresses": {"a": "::not an address::"}},
        {"voters": ["a"], "addresses": {"a": "a:1\n"}},
        {"voters": ["a"], "addresses": {"a": 7}},
        {"voters": ["a"], "addresses": {"": "a:1"}},
        {"voters": ["a"], "addresses": ["a"]},
        {"voters": ["a"], "cluster": -1},
        {"voters": ["a"], "cluster": 2**64},
        {"voters": ["a"], "cluster": "1"},
        {"voters": ["a" * 900 + str(number) for number in range(1_500)]},
        ["a"],
        5,
        None,
    ],
    ids=lambda members: json.dumps(members)[:40],
)
async def test_invalid_membership_in_an_append_or_snapshot_is_rejected(members):
    data = json.dumps(members).encode()
    with pytest.raises(DecodeError, match="invalid membership"):
        decode_membership(data)
    async with running("a") as cluster:
        node = await cluster.leader()
        entry = LogEntryProto(term=9, index=1, membership=data)
        append = AppendEntriesRequestProto(term=9, leader_id="b", entries=[entry])
        head = SnapshotChunkProto(term=9, leader_id="b", last_index=9, last_term=9, membership=data)
        async with colleague(node) as (stub, metadata):
            options = {"metadata": metadata, "timeout": HANG}
            assert await status(stub.append_entries(append, **options)) is Status.INVALID_ARGUMENT
            assert await status(stub.install_snapshot([head], **options)) is Status.INVALID_ARGUMENT
        await node.kv.put("x", 1)


@pytest.mark.parametrize("data", [b"[" * 100_000, b"{", b"\xff"])
async def test_malformed_json_membership_or_command_raises_decode_error(data):
    for decode in (decode_membership, decode_command):
        with pytest.raises(DecodeError):
            decode(data)


@pytest.mark.parametrize(
    "command",
    [
        {"NodeJoin": {"key": "a", "address": 5}},
        {"NodeJoin": {"key": ["a"]}},
        {"NodeLeave": {"key": "a", "namespace": {"x": 1}}},
        {"CoordinatorAssignment": {"transaction_id": 1, "coordinator": {"key": "a"}}},
    ],
)
async def test_raft_command_with_a_non_string_name_fails_to_decode(command):
    with pytest.raises(DecodeError, match="expected a string"):
        decode_command(json.dumps(command).encode())


async def test_unprintable_or_overlong_node_name_is_rejected_before_proposing():
    """Followers would reject that entry and all later ones."""
    async with running("a") as cluster:
        leader = await cluster.leader()
        for node, address in ((NodeId("b\n"), "b:1"), (NodeId("b" * 2_000), "b:1")):
            with pytest.raises(ConfigurationError, match="invalid cluster membership: the name of a node is"):
                await leader.consensus.add_node(node, address)
        await leader.kv.put("x", 1)
    with pytest.raises(ConfigurationError, match="printable text"):
        RaftConsensus(NodeId("a\0"), [NodeId("a\0")])


async def test_append_with_decreasing_or_future_entry_terms_is_rejected():
    async with running("a") as cluster:
        node = await cluster.leader()
        async with colleague(node) as (stub, metadata):
            for terms in ((3, 2), (10,)):
                entries = [LogEntryProto(term=term, index=index) for index, term in enumerate(terms, 1)]
                request = AppendEntriesRequestProto(term=9, leader_id="b", entries=entries)
                found = await status(stub.append_entries(request, metadata=metadata, timeout=HANG))
                assert found is Status.INVALID_ARGUMENT


# --- by a proof ----------------------------------------------------------------------------------


@pytest.mark.slow(all_loops=True)
async def test_secret_given_to_consensus_secures_its_transport_and_server():
    security = ClusterSecurity(secret=SECRET)
    async with running("abc", security=security) as cluster:
        leader = await cluster.leader()
        await leader.kv.put("x", 1)
        joiner = await cluster.start("d", security=security)
        await leader.consensus.add_node(NodeId("d"), joiner.address)
        await until(lambda: joiner.store.values == {"x": 1})
        stranger = await cluster.start("e", security=ClusterSecurity(secret=ClusterSecret("something else here")))
        with pytest.raises(RpcError, match="rejected this node"):
            await stranger.transport.send_vote_request(NodeId("a"), VoteRequest(9, "default:e", "", 0, 0))


@pytest.mark.slow
async def test_non_member_certificate_from_the_cluster_ca_cannot_send_raft_messages(tmp_path):
    authority = Authority()
    ca = tmp_path / "ca.crt"
    ca.write_bytes(authority.pem)

    def tls(name):
        pair = authority.issue(hosts=("localhost", "127.0.0.1", name)).write(tmp_path, name)
        return TlsConfig(ca=ca, client_verification="required", **pair)

    async with running("abc", security=lambda name: ClusterSecurity(tls=tls(name))) as cluster:
        leader = await cluster.leader()
        await leader.kv.put("x", 1)
        node = next(member for member in cluster if member is not leader)
        before = node.consensus.status()
        for knows in (True, False):
            async with colleague(node, tls=tls("shop"), knows=knows) as (stub, metadata):
                for name in ("a", "b", "c", "x") if knows else ("shop",):
                    append = AppendEntriesRequestProto(term=9, leader_id=name)
                    vote = VoteRequestProto(term=9, candidate_id=name)
                    options = {"metadata": metadata, "timeout": HANG}
                    assert await status(stub.append_entries(append, **options)) is Status.PERMISSION_DENIED
                    assert await status(stub.request_vote(vote, **options)) is Status.PERMISSION_DENIED
        assert node.consensus.status().term == before.term
        await leader.kv.put("x", 2)


@pytest.mark.slow(all_loops=True)
async def test_trusted_network_may_send_raft_messages_only_under_member_names():
    security = ClusterSecurity(secret=SECRET, trusted=["127.0.0.0/8"])
    async with running("abc", security=security) as cluster:
        leader = await cluster.leader()
        node = next(member for member in cluster if member is not leader)
        async with colleague(node, knows=False) as (stub, _):
            answer = await stub.request_vote(
                VoteRequestProto(term=0, candidate_id=leader.consensus.node_id.key), timeout=HANG
            )
            assert not answer.vote_granted
            vote = VoteRequestProto(term=0, candidate_id="mallory")
            assert await status(stub.request_vote(vote, timeout=HANG)) is Status.PERMISSION_DENIED


# --- settings ------------------------------------------------------------------------------------


@pytest.mark.slow(all_loops=True)
async def test_conflicting_raft_security_settings_are_rejected():
    node, security = NodeId("a"), ClusterSecurity(secret=SECRET)
    with pytest.raises(ConfigurationError, match="not both"):
        GrpcRaftTransport(node, {}, tls=TlsConfig(), security=security)
    for make in (GrpcRaftTransport, RaftConsensus):
        with pytest.raises(ConfigurationError, match="security is 5"):
            make(node, {}, security=5)
    for ours, theirs, text in (
        (None, {"security": security}, "different security"),
        (ClusterSecurity(), {"security": security}, "different security"),
        (security, {"tls": TlsConfig()}, "not both"),
    ):
        async with RaftConsensus(node, [node], security=ours) as consensus:
            with pytest.raises(ConfigurationError, match=text):
                await consensus.start(GrpcRaftTransport(node, {}, **theirs))
    async with RaftConsensus(node, [node], security=security) as consensus:
        async with GrpcRaftTransport(node, {}) as transport:
            with pytest.raises(ConfigurationError, match="already open"):
                await consensus.start(transport)
        with pytest.raises(ConfigurationError, match="not both"):
            await start_raft_server(consensus, "127.0.0.1:0", tls=TlsConfig())
    consensus = RaftConsensus(node, [node], security=ClusterSecurity(tls=TlsConfig()))
    async with consensus:
        with pytest.raises(ConfigurationError, match="plaintext"):
            await consensus.start(GrpcRaftTransport(node, {NodeId("b"): "http://b:1"}))


async def test_open_transport_with_the_same_security_as_its_node_is_accepted(caplog):
    node, security = NodeId("a"), ClusterSecurity(secret=SECRET)
    async with RaftConsensus(node, [node], security=security) as consensus, anyio.create_task_group() as tasks:
        async with GrpcRaftTransport(node, {}, security=security) as transport:
            await consensus.start(transport)
            # A user's server may have the service of the security already.
            serve = partial(start_raft_server, consensus, "127.0.0.1:0", services=[security.service])
            await tasks.start(serve)
            await consensus.wait_leader(HANG)
            tasks.cancel_scope.cancel()
    assert "unauthenticated cluster services" not in caplog.text


def test_empty_membership_encodes_as_no_bytes():
    assert encode_membership(Membership()) == b""
    assert decode_membership(b"{}") is None
