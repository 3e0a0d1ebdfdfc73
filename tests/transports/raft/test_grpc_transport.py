"""The unary calls of GrpcRaftTransport, and matching server settings."""

from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._transports.raft.sending.peer import RaftPeer
from orbit_net._transports.raft.storage.encoding import encode_membership
from orbit_net.client import Channel, ChannelSettings, ConnectionPool, TransportConfig
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, NetworkError, RpcError
from orbit_net.model import NodeId, NodeInfo
from orbit_net.proto.orbit.consensus import (
    AppendEntriesRequestProto,
    AppendEntriesResponseProto,
    LogEntryProto,
    SnapshotChunkProto,
    VoteResponseProto,
)
from orbit_net.proto.orbit.consensus.services import RaftConsensusBase, RaftConsensusStub
from orbit_net.raft import (
    AppendEntriesRequest,
    Entry,
    GrpcRaftTransport,
    Membership,
    RaftConfig,
    RaftConsensus,
    VoteRequest,
    start_raft_server,
)
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import Server, ServerSettings
from orbit_net.status import Status
from orbit_net.transactions import TransactionNode
from support.etcd_server import free_ports
from support.raftmembers import running
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

NODES = [NodeId("b"), NodeId("c")]
VOTE = VoteRequest(1, "default:a", "default:b", 0, 0)
HEARTBEAT = AppendEntriesRequest(1, "default:a", "default:b", 0, 0)
MIB = 1_048_576


class Polite(RaftConsensusBase):
    """Says yes."""

    async def request_vote(self, request):
        return VoteResponseProto(term=request.term, vote_granted=True, voter_id="b")

    async def append_entries(self, request):
        return AppendEntriesResponseProto(term=request.term, success=True, follower_id="b")


@asynccontextmanager
async def polite():
    """Give a server and its address."""
    async with Server([Polite()]) as server:
        [address] = await server.listen("127.0.0.1:0")
        yield server, address


async def ask_everything(transport):
    """Make each of the calls, and some at the same time."""
    await transport.send_vote_request(NODES[0], VOTE)
    await transport.send_append_entries(NODES[0], HEARTBEAT)
    for _ in range(3):
        assert len(await transport.broadcast_heartbeat(NODES, HEARTBEAT)) == 2


async def test_raft_transport_keeps_its_connections_while_it_is_open():
    async with polite() as (one, first), polite() as (two, second):
        transport = GrpcRaftTransport(NodeId("a"), dict(zip(NODES, (first, second), strict=True)))
        async with transport:
            await transport.send_vote_request(NODES[0], VOTE)
            [connection] = one.connections
            await ask_everything(transport)
            assert one.connections == (connection,)
            assert len(two.connections) == 1
        await until(lambda: not (one.connections or two.connections))
        await ask_everything(transport)
        await transport.aclose()
        await until(lambda: not (one.connections or two.connections))


@pytest.mark.parametrize(
    ("success", "last_log_index", "match"),
    [(True, 9, 6), (False, 9, 4), (False, 2, 2)],
    ids=["accepted with a longer log", "rejected with a longer log", "rejected with a shorter log"],
)
async def test_match_index_of_an_orbit_rs_follower_excludes_entries_that_may_conflict(success, last_log_index, match):
    """Orbit-RS reports only the length of its log, whose tail may come from an earlier leader."""

    class Follower(RaftConsensusBase):
        async def append_entries(self, request):
            return AppendEntriesResponseProto(term=1, success=success, follower_id="b", last_log_index=last_log_index)

    request = AppendEntriesRequest(1, "default:a", "default:b", 5, 1, (Entry(1, 6),))
    async with Server([Follower()]) as server:
        [address] = await server.listen("127.0.0.1:0")
        response = await GrpcRaftTransport(NodeId("a"), {NODES[0]: address}).send_append_entries(NODES[0], request)
    assert (response.success, response.match, response.last_log_index) == (success, match, last_log_index)


async def test_repeated_heartbeats_to_unreachable_peers_log_one_warning(caplog):
    nobody = dict.fromkeys(NODES, f"127.0.0.1:{free_ports(1)[0]}")
    async with GrpcRaftTransport(NodeId("a"), nobody) as transport:
        for _ in range(3):
            assert await transport.broadcast_heartbeat(NODES, HEARTBEAT) == []
        assert await transport.broadcast_heartbeat([], HEARTBEAT) == []
    assert [record.levelname for record in caplog.records if "heartbeat failed" in record.getMessage()] == ["WARNING"]


async def test_candidate_replaces_a_stream_that_it_opened_before_the_cluster_had_an_id():
    presented, metadata, failures = [], {}, []

    class Listener(RaftConsensusBase):
        async def exchange(self, stream):
            async for _ in stream:
                presented.append(stream.metadata.get("orbit-raft-cluster"))  # noqa: PERF401 - one at a time

    async with Server([Listener()]) as server, anyio.create_task_group() as tasks:
        [address] = await server.listen("127.0.0.1:0")
        options = {"make_channel": Channel, "metadata": metadata.copy, "report_cluster": failures.append}
        receiver = SimpleNamespace(unreachable=failures.append)
        peer = RaftPeer("default:a", "default:b", str(address), receiver, silence=HANG, **options)
        tasks.start_soon(peer.run)
        peer.send(VOTE)
        await until(lambda: presented)
        metadata["orbit-raft-cluster"] = "7"
        peer.send(VOTE)
        await until(lambda: len(presented) == 2)
        tasks.cancel_scope.cancel()
    assert (presented, failures, peer.connections) == ([None, "7"], [], 1)


async def test_running_raft_transport_keeps_its_connections_until_cancelled():
    class Nobody:
        def receive(self, message): ...

        def unreachable(self, peer): ...

    async with polite() as (server, address):
        transport = GrpcRaftTransport(NodeId("a"), dict.fromkeys(NODES, address))
        async with anyio.create_task_group() as tasks:
            await tasks.start(transport.run, Nobody())
            await ask_everything(transport)
            assert len(server.connections) == 1
            with pytest.raises(ConfigurationError, match="already"):
                await transport.__aenter__()
            tasks.cancel_scope.cancel()
        await until(lambda: not server.connections)


async def test_address_change_closes_the_old_connection_once_no_peer_uses_it():
    async with polite() as (one, first), polite() as (two, second):
        async with GrpcRaftTransport(NodeId("a"), dict.fromkeys(NODES, first)) as transport:
            await ask_everything(transport)
            transport.update_node_address(NODES[0], second)
            await transport.send_vote_request(NODES[0], VOTE)
            assert (len(one.connections), len(two.connections)) == (1, 1)
            transport.update_node_address(NODES[1], second)
            await until(lambda: not one.connections)
            await ask_everything(transport)
            assert len(two.connections) == 1


async def test_raft_transport_reconnects_promptly_when_a_peer_returns():
    async with GrpcRaftTransport(NodeId("a"), {}, config=TransportConfig(retry_backoff_initial=0.01)) as transport:
        async with polite() as (_, address):
            transport.update_node_address(NODES[0], address)
            await transport.send_vote_request(NODES[0], VOTE)
        for _ in range(20):
            with pytest.raises(NetworkError):
                await transport.send_vote_request(NODES[0], VOTE)
            await anyio.sleep(0.01)
        async with Server([Polite()]) as server:
            await server.listen(address)
            await anyio.sleep(0.02)
            assert (await transport.send_vote_request(NODES[0], VOTE)).granted


@pytest.mark.slow
@pytest.mark.parametrize("config", [None, TransportConfig(), TransportConfig(max_message_size=6 * MIB)])
async def test_raft_server_enforces_max_message_size_to_the_byte(config):
    size = (config or TransportConfig()).max_message_size
    consensus = RaftConsensus(NodeId("b"), [NodeId("b")], RaftConfig())
    async with consensus, anyio.create_task_group() as tasks:
        [address] = await tasks.start(partial(start_raft_server, consensus, "127.0.0.1:0", config=config))

        def request(length):
            entry = LogEntryProto(term=1, index=1, command='"HeartBeat"' + " " * length)
            return AppendEntriesRequestProto(term=1, leader_id="x", entries=[entry])

        padding = size - len(bytes(request(size)))
        async with Channel(address, settings=ChannelSettings(connect_timeout=5)) as channel:
            stub = RaftConsensusStub(channel)
            for length, status in ((size + padding, None), (size + padding + 1, Status.RESOURCE_EXHAUSTED)):
                message = request(length)
                assert len(bytes(message)) - size == (status is not None)
                with pytest.raises(RpcError) as raised:
                    await stub.append_entries(message, timeout=10)
                assert (raised.value.status is Status.RESOURCE_EXHAUSTED) == (status is not None), raised.value
        tasks.cancel_scope.cancel()


@pytest.mark.slow
async def test_mtls_raft_server_admits_only_clients_with_a_certificate(site):
    callers = []

    async def note(call, proceed):
        callers.append(str(call.peer.certificate))
        await proceed(call)

    consensus = RaftConsensus(NODES[0], NODES[:1])
    async with consensus, anyio.create_task_group() as tasks:
        await consensus.start(GrpcRaftTransport(NODES[0], {}))
        serve = partial(start_raft_server, tls=site.for_mtls(), interceptors=[note])
        [address] = await tasks.start(serve, consensus, "127.0.0.1:0")
        known = {NODES[0]: address}
        transport = GrpcRaftTransport(NodeId("a"), known, tls=site.with_certificate())
        assert (await transport.send_vote_request(NODES[0], VOTE)).sender == "default:b"
        async with transport:
            assert (await transport.send_vote_request(NODES[0], VOTE)).sender == "default:b"
        assert callers == ["client-1"] * 2
        for tls in (None, site.for_client()):
            with pytest.raises(NetworkError):
                await GrpcRaftTransport(NodeId("a"), known, tls=tls).send_vote_request(NODES[0], VOTE)
        with pytest.raises(ConfigurationError, match="plaintext"):
            transport.update_node_address(NODES[1], f"http://{address}")
        assert callers == ["client-1"] * 2
        tasks.cancel_scope.cancel()


async def test_raft_server_rejects_config_together_with_settings():
    consensus = RaftConsensus(NodeId("b"), [NodeId("b")], RaftConfig())
    with pytest.raises(ConfigurationError, match="not both"):
        await start_raft_server(consensus, "127.0.0.1:0", config=TransportConfig(), settings=ServerSettings())


@pytest.mark.slow
@given(interval=st.none() | st.floats(0.1, 1e6), size=st.integers(1, 2**31))
def test_matching_server_settings_permit_the_clients_message_size_and_pings(interval, size):
    config = TransportConfig(max_message_size=size, keep_alive_interval=interval)
    settings, channel = ServerSettings.matching(config), config.channel_settings()
    assert (settings.max_receive_message, settings.max_send_message) == (size, size)
    assert (channel.max_receive_message, channel.max_send_message) == (size, size)
    assert 0 < settings.keepalive.min_ping_interval <= min(20.0, channel.keepalive.interval * 2 / 3)
    assert settings.keepalive.permit_without_calls


async def test_transaction_node_derives_server_settings_from_its_transport_or_pool():
    resolver = StaticNodeResolver([NodeInfo(NodeId("n1"), "n1", 1)], local=NodeId("n1"))
    config = TransportConfig(max_message_size=5)
    for options in ({"transport": config}, {"pool": ConnectionPool(config)}):
        node = TransactionNode(NodeId("n1"), resolver, **options)
        assert node.server_settings == ServerSettings.matching(config)
        assert Server([node.service], settings=node.server_settings).settings.max_receive_message == 5


async def test_snapshot_from_a_caller_without_the_secret_is_denied():
    members = encode_membership(Membership.of([f"default:{node}" for node in "abc"]))
    head = SnapshotChunkProto(term=99, leader_id="a", last_index=99, last_term=99, membership=members)
    security = ClusterSecurity(secret=ClusterSecret("what the nodes know"))
    async with running(security=security) as cluster, Channel(cluster["b"].address) as channel:
        with pytest.raises(RpcError) as caught:
            await RaftConsensusStub(channel).install_snapshot([head])
    assert caught.value.status is Status.PERMISSION_DENIED
