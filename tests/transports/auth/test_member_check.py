"""The membership check of embedded services, and while the members change."""

import anyio
import pytest

from orbit_net._transports.common.auth.member_gate import RECHECK_AFTER
from orbit_net._transports.streams.inbound_request import Received
from orbit_net._transports.streams.memory_quota import Budget
from orbit_net._transports.streams.session import StreamPeer
from orbit_net.client import Channel, ChannelSettings
from orbit_net.errors import RpcError
from orbit_net.keyspace import Keyspace, KeyspaceServer
from orbit_net.model import AddressableReference, Failure, Invocation, InvocationReason, NodeId, NoKey
from orbit_net.net import Peer, TlsConfig
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from orbit_net.proto.orbit.consensus import AppendEntriesRequestProto, PeerMessageProto, VoteRequestProto
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.raft import GrpcRaftTransport, MemoryStorage, RaftConfig, RaftConsensus
from orbit_net.security import ClusterSecret, ClusterSecurity, MemberGate
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.certificates import HOSTS, Authority
from support.keyspace_cluster import keyspace_cluster
from support.raftmembers import running
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

A, B = NodeId("a"), NodeId("b")
SECURITY = ClusterSecurity(secret=ClusterSecret("the secret of this cluster"))


def channel_as(name, member):
    return Channel(member.address, settings=SECURITY.introduced(NodeId(name), ChannelSettings()))


@pytest.mark.slow
@pytest.mark.parametrize("metadata", [{}, {"orbit-sent-on-by": "reports"}, {"orbit-sent-on-by": "a"}])
async def test_forwarding_header_does_not_let_a_client_bypass_kv_store_authorization(tmp_path, metadata):
    authority, keyspace = Authority(), Keyspace()
    own, client = (
        TlsConfig(
            ca=authority.pem,
            client_verification="required",
            **authority.issue(hosts=[*HOSTS, name]).write(tmp_path, name),
        )
        for name in ("a", "reports")
    )
    security = ClusterSecurity(tls=own, authorize=lambda what: "clients may not use the key space")
    async with (
        RaftConsensus(A, [A], state_machine=keyspace, storage=MemoryStorage(), security=security) as consensus,
        KeyspaceServer(consensus, keyspace, addresses={}) as etcd,
        Server(etcd.services, tls=own) as server,
    ):
        [address] = await server.listen("127.0.0.1:0")
        await consensus.start(GrpcRaftTransport(A, {}))
        async with Channel(address, tls=client) as channel:
            with pytest.raises(RpcError, match="clients may not") as caught:
                await KvStub(channel).put(PutRequest(key=b"k"), metadata=metadata, timeout=HANG)
    assert caught.value.status is Status.PERMISSION_DENIED


async def test_secured_key_space_does_not_reveal_the_raft_cluster_id():
    async with keyspace_cluster("ab", security=ClusterSecurity()) as cluster:
        replies = [await KvStub(cluster[name].channel).put(PutRequest(key=b"k")) for name in "ab"]
        [shown] = {reply.header.cluster_id for reply in replies}
        assert shown not in (0, cluster["a"].consensus.status().membership.cluster)


@pytest.mark.slow
async def test_raft_stream_ends_when_its_sender_is_removed():
    async with running("a", security=SECURITY) as cluster:
        leader = await cluster.leader()
        learner = await cluster.start("b", security=SECURITY)
        await leader.consensus.add_node(B, learner.address, learner=True)
        request = PeerMessageProto(vote_request=VoteRequestProto(candidate_id="b"))
        options = {"metadata": leader.consensus.recognition.metadata, "timeout": HANG}
        async with channel_as("b", leader) as channel, RaftConsensusStub(channel).exchange(**options) as stream:
            await stream.send_message(request)
            assert (await stream.recv_message()).vote_response is not None
            await leader.consensus.remove_node(B)
            await stream.send_message(request)
            with pytest.raises(RpcError, match="default:b is not a member") as caught:
                await stream.recv_message()
    assert caught.value.status is Status.PERMISSION_DENIED


@pytest.mark.slow
async def test_node_follows_an_unlisted_leader_only_after_its_own_leader_is_silent(caplog):
    """The new leader was added while the node was cut off. The node is a learner, so it never campaigns."""
    async with running("a", security=SECURITY) as cluster:
        leader = await cluster.leader()
        config = RaftConfig(election_timeout=(1.0, 2.0), heartbeat_interval=0.1)
        learner = await cluster.start("b", security=SECURITY, config=config)
        await leader.consensus.add_node(B, learner.address, learner=True)
        timer = learner.consensus._node.driver.core.timer
        await until(lambda: learner.consensus.recognition.lists(B) and timer.recent)
        request = AppendEntriesRequestProto(term=leader.consensus.get_current_term() + 1, leader_id="new")
        metadata = leader.consensus.recognition.metadata
        async with channel_as("new", learner) as channel:
            stub = RaftConsensusStub(channel, timeout=HANG)
            with pytest.raises(RpcError, match="default:new is not a member"):
                await stub.append_entries(request, metadata=metadata)
            await leader.consensus.aclose()
            await until(lambda: not timer.recent)
            with pytest.raises(RpcError, match="default:new is not a member"):
                await stub.append_entries(request)
            for _ in range(2):  # the second time as its leader
                assert (await stub.append_entries(request, metadata=metadata)).success
    assert "accepts Raft messages from default:new, which its log does not list" in caplog.text


async def test_removed_node_loses_member_privileges_on_its_open_actor_stream():
    class Call:
        peer, message_size = Peer(("10.0.0.1", 4_711)), 50

    def admit(reason):
        received = Received(None, 1, 0)
        received.source = B
        invocation = Invocation(AddressableReference("Ledger", NoKey()), "add", "[1]", reason)
        return peer.admit(received, invocation, "", Call.message_size), received.client

    members = {B}
    async with virtual_time():
        peer = StreamPeer(Call(), MemberGate(A, members.__contains__), Budget(1_000_000), routes=True)
        assert admit(InvocationReason.REROUTED) == (None, None)
        await anyio.sleep(RECHECK_AFTER + 1)
        assert admit(InvocationReason.REROUTED) == (None, None)
        members.clear()
        await anyio.sleep(RECHECK_AFTER + 1)
        assert isinstance(admit(InvocationReason.REROUTED)[0], Failure)
        assert admit(InvocationReason.INVOCATION) == (None, "10.0.0.1")
