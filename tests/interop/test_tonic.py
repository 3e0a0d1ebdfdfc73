"""A tonic peer that acts as an Orbit-RS node: health, keepalive, actors, transactions, Raft and zstd."""

import itertools
import json
from contextlib import asynccontextmanager
from dataclasses import replace

import anyio
import pytest
from grpclib.const import Status

from orbit_net._rpc.http2 import ServerKeepaliveSettings
from orbit_net._transports.common.auth.node_token import NodeToken
from orbit_net.actors import ActorNode, LinkSettings, OrbitConnectionService
from orbit_net.client import BackoffPolicy, Channel, ChannelSettings
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import InvocationFailed, NotLeader, ProposalDropped, RpcError
from orbit_net.health import HealthRegistry, OrbitHealthService, ServingStatus
from orbit_net.model import AddressableReference, Int64Key, NodeCapabilities, NodeId, NodeInfo
from orbit_net.observe import MessageReceived, MessageSent, observe
from orbit_net.proto.orbit.shared import (
    ConnectionInfoRequestProto,
    ConnectionInfoResponseProto,
    HealthCheckRequest,
    HealthCheckResponseServingStatus,
    InvocationRequestProto,
    MessageContentProto,
    MessageProto,
)
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import Server, ServerSettings
from orbit_net.transactions import GrpcTransactionMessageSender, Prepare, TransactionId, TransactionNode
from support.group_actors import wallets
from support.raftmembers import CONFIG, running, stand
from support.settle import until
from support.timeouts import HANG
from support.tx_logs import memory_logs
from support.txnet import BankAccount
from tonic_peer import missing, tonic, tonic_server, tonic_with_connections

pytestmark = [pytest.mark.anyio, pytest.mark.skipif(bool(missing()), reason=str(missing()))]


async def no_actor(invocation):
    """Never invoked."""
    raise AssertionError(invocation)


# --- tonic asks ----------------------------------------------------------------------------------


async def test_tonic_gets_our_node_id_from_get_connection_info():
    async with Server([OrbitConnectionService(NodeId("n1", "space"), no_actor)]) as server:
        [target] = await server.listen("127.0.0.1:0")
        assert await tonic("info", target) == [{"event": "info", "node": "space:n1"}]


async def test_tonic_health_check_gets_the_status_or_not_found():
    registry = HealthRegistry()
    registry.set("orbit", ServingStatus.NOT_SERVING)
    async with Server([OrbitHealthService(registry)]) as server:
        [target] = await server.listen("127.0.0.1:0")
        assert (await tonic("check", target)).one("health")["status"] == "NOT_SERVING"
        assert (await tonic("check", target, service="ghost")).one("status")["code"] == Status.NOT_FOUND.value


async def test_tonic_health_watch_gets_the_current_status_first():
    registry = HealthRegistry()
    registry.set("orbit", ServingStatus.SERVING)
    async with Server([OrbitHealthService(registry)]) as server:
        [target] = await server.listen("127.0.0.1:0")
        for service, state in (("orbit", "SERVING"), ("ghost", "SERVICE_UNKNOWN")):
            assert (await tonic("watch", target, service=service, count=1)).one("health")["status"] == state


async def test_tonic_stays_connected_where_its_pings_are_permitted():
    """A ping every tenth of a second without a call: one connection where that is allowed."""
    keepalive = ServerKeepaliveSettings(min_ping_interval=0.01, permit_without_calls=True)
    async with Server([OrbitHealthService()], settings=ServerSettings(keepalive=keepalive)) as server:
        [target] = await server.listen("127.0.0.1:0")
        events = await tonic_with_connections("idle", target, interval=0.1, seconds=1)
        assert [event["event"] for event in events] == ["connected", "health", "health", "disconnected"]


async def test_tonic_is_disconnected_for_too_many_pings_and_reconnects():
    async with Server([OrbitHealthService()]) as server:
        [target] = await server.listen("127.0.0.1:0")
        events = await tonic_with_connections("idle", target, interval=0.1, seconds=2)
        assert len(events.named("connected")) == len(events.named("health")) == 2
        assert events.named("disconnected")[0]["after"] < 2


# --- tonic answers -------------------------------------------------------------------------------


async def test_tonic_node_returns_a_different_id_on_each_request():
    async with tonic_server() as peer, Channel(peer.target) as channel:
        stub = ConnectionServiceStub(channel)
        infos = [await stub.get_connection_info(ConnectionInfoRequestProto(), timeout=10) for _ in range(2)]
        assert infos[0].node_id.key != infos[1].node_id.key


async def test_tonic_health_service_reports_serving_for_any_service_name():
    """Check is SERVING, and Watch says it once and ends."""
    async with tonic_server() as peer, Channel(peer.target) as channel:
        stub = HealthServiceStub(channel)
        serving = HealthCheckResponseServingStatus.SERVING
        for service in ("", "orbit", "ghost"):
            request = HealthCheckRequest(service=service)
            assert (await stub.check(request, timeout=10)).status == serving
            async with stub.watch(request, timeout=10) as states:
                assert [state.status async for state in states] == [serving]


@pytest.mark.parametrize("in_each_call", [False, True])
async def test_tonic_ignores_a_nodes_token(in_each_call):
    security = ClusterSecurity(secret=ClusterSecret("the secret of the cluster"), trusted=["127.0.0.0/8"])

    async def authenticate(connection):
        await security.prover(NodeId("n1"))(connection)  # tonic has no handshake, so later calls get no token
        if in_each_call:
            NodeToken(connection).attach()

    async with (
        tonic_server() as peer,
        Channel(peer.target, settings=ChannelSettings(authenticate=authenticate)) as channel,
    ):
        for _ in range(3):
            checked = await HealthServiceStub(channel).check(HealthCheckRequest(), timeout=HANG)
            assert checked.status == HealthCheckResponseServingStatus.SERVING


def asking(number, arguments, method="add"):
    """Return a question of the actor stream."""
    request = InvocationRequestProto(method=method, arguments=arguments)
    return MessageProto(message_id=number, content=MessageContentProto(invocation_request=request))


async def test_current_orbit_rs_peer_answers_invocations_and_ignores_info_requests():
    async with tonic_server() as peer, Channel(peer.target) as channel:
        async with ConnectionServiceStub(channel).open_stream(timeout=30) as stream:
            await stream.send_request()
            await stream.recv_initial_metadata()
            about = MessageContentProto(info_request=ConnectionInfoRequestProto())
            await stream.send_message(MessageProto(message_id=1, content=about))
            for number, arguments, method in ((2, "[1, 2]", "add"), (3, '{"a": 1}', "add"), (4, "[]", "ghost")):
                await stream.send_message(asking(number, arguments, method))
            value, refused, unknown = [await stream.recv_message() for _ in range(3)]
            assert (value.message_id, value.content.invocation_response.value) == (2, "3")
            assert (value.source, value.target) == (None, None)
            assert (refused.message_id, unknown.message_id) == (3, 4)
            said = refused.content.invocation_response_error.description
            assert said.startswith("invalid type: map, expected a sequence")
            assert unknown.content.invocation_response_error.description == "Method not found: ghost"
            await stream.end()
            assert await stream.recv_message() is None


async def test_old_orbit_rs_peer_echoes_each_message_with_one_more_attempt():
    async with tonic_server("old") as peer, Channel(peer.target) as channel:
        async with ConnectionServiceStub(channel).open_stream(timeout=30) as stream:
            response = MessageContentProto(info_response=ConnectionInfoResponseProto())
            messages = [asking(1, "[1]"), MessageProto(message_id=2, content=response, attempts=4)]
            for message in messages:
                await stream.send_message(message)
                echo = await stream.recv_message()
                message.attempts += 1
                assert echo == message


async def test_stream_survives_frequent_keepalive_pings_from_tonic():
    async with tonic_server(interval=0.05, timeout=5) as peer, Channel(peer.target) as channel:
        async with ConnectionServiceStub(channel).open_stream(timeout=30) as stream:
            for number in itertools.count(1):
                await stream.send_message(asking(number, "[1]"))
                assert (await stream.recv_message()).message_id == number
                if number == 10:
                    break
                await anyio.sleep(0.1)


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
async def our_node(*peers, settings=None, server_settings=None):
    """Give a node that hosts counters, or has them on ``peers``; ``node.target`` is where it is reached."""
    here = NodeInfo(NodeId("n1"), "127.0.0.1", 1, NodeCapabilities(() if peers else ("Counter",)))
    infos = [here]
    for number, peer in enumerate(peers, 1):
        host, port = peer.target.split(":")
        infos.append(NodeInfo(NodeId(f"orbit-rs-{number}"), host, int(port), NodeCapabilities(("Counter",))))
    node = ActorNode(here.id, StaticNodeResolver(infos, local=here.id), settings=settings)
    if not peers:
        node.register(Counter)
    async with node, Server([node.service], settings=server_settings) as server:
        [node.target] = await server.listen("127.0.0.1:0")
        yield node


# --- tonic asks ----------------------------------------------------------------------------------


async def test_tonic_client_gets_response_headers_before_it_sends_a_message():
    async with our_node() as node:
        events = await tonic("invoke", node.target, patience=HANG)
        assert events[0]["event"] == "opened"


async def test_tonic_invocations_without_a_source_node_are_answered_in_order():
    async with our_node() as node:
        events = await tonic("invoke", node.target, arguments="[5]", count=20, patience=HANG)
        answers = events.named("answer")
        assert [answer["id"] for answer in answers] == list(range(1, 21))
        assert [answer["body"] for answer in answers] == [{"value": str(5 * n)} for n in range(1, 21)]


async def test_type_tagged_actor_arguments_from_a_tonic_client_are_unwrapped():
    """``[{"value": 5, "type_name": "dynamic"}]`` is the argument 5."""
    async with our_node() as node:
        arguments = '[{"value": 5, "type_name": "dynamic"}]'
        events = await tonic("invoke", node.target, arguments=arguments, patience=HANG)
        assert events.one("answer")["body"] == {"value": "5"}


async def test_tonic_client_calls_an_actor_of_a_raft_group_through_a_follower(tmp_path):
    async with wallets(tmp_path, "ab") as nodes:
        target, asked = nodes.peers[await nodes.follower()], {"type": "Wallet", "method": "deposit", "patience": HANG}
        events = await tonic("invoke", target, arguments='[{"value": 5, "type_name": "dynamic"}]', count=5, **asked)
        refused = (await tonic("invoke", target, arguments="[-100]", **asked)).one("answer")
    assert sorted(int(json.loads(answer["body"]["value"])) for answer in events.named("answer")) == [5, 10, 15, 20, 25]
    assert (refused["kind"], refused["body"]["description"]) == ("invocation_response_error", "not enough money")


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
async def test_failed_actor_call_reaches_a_tonic_client_as_an_invocation_error_response(asked, said):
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


async def test_concurrent_invocations_of_a_tonic_actor_get_their_own_results():
    async with tonic_server() as peer, our_node(peer, settings=patient()) as node:
        values = {}

        async def add(number):
            values[number] = await node.ref("Counter", "one").invoke("add", number, 1)

        async with anyio.create_task_group() as tasks:
            for number in range(20):
                tasks.start_soon(add, number)
        assert values == {number: number + 1 for number in range(20)}


async def test_keyword_arguments_are_sent_to_a_tonic_node_by_position():
    async with tonic_server() as peer, our_node(peer, settings=patient()) as node:
        assert await node.proxy(Counter, "one").add(amount=5) == 5
        [asked] = [event for event in peer.events.named("message") if event["kind"] == "invocation_request"]
        assert asked["body"]["arguments"] == "[5]"


async def test_error_from_a_tonic_node_raises_invocation_failed():
    async with tonic_server() as peer, our_node(peer, settings=patient()) as node:
        with pytest.raises(InvocationFailed, match="Method not found: ghost") as caught:
            await node.ref("Counter", "one").invoke("ghost")
        assert caught.value.platform == "rust"


async def test_invocation_on_an_old_orbit_rs_node_fails_without_a_timeout():
    async with tonic_server("old") as peer, our_node(peer, settings=patient()) as node:
        with pytest.raises(InvocationFailed, match="does not host actors"):
            await node.ref("Counter", "one").invoke("add", 1)


HERE, THERE = NodeId("n1"), NodeId("orbit-rs")
ACCOUNT, OTHER = (AddressableReference("BankAccount", Int64Key(number)) for number in (42, 43))


def info(node, target, *types):
    """Return what a directory knows of a node."""
    host, port = target.split(":")
    return NodeInfo(node, host, int(port), NodeCapabilities(types))


# --- transactions: tonic coordinates -------------------------------------------------------------


@asynccontextmanager
async def bank(*others):
    """Give the target of a node that has bank accounts, and knows the nodes ``others``."""
    here = info(HERE, "127.0.0.1:1", "BankAccount")
    node = TransactionNode(HERE, StaticNodeResolver([here, *others]), **memory_logs())
    node.register("BankAccount", BankAccount())
    async with node, Server([node.service]) as server:
        [node.target] = await server.listen("127.0.0.1:0")
        yield node


async def test_tonic_prepares_and_commits_with_our_participant():
    """The vote comes to the coordinator as a message of its own, and so does the acknowledgement."""

    def replies():
        # Before the first vote the participant asks whether the transaction is the coordinator's own.
        return [event for event in peer.events.named("transaction") if "QueryStatus(" not in event["message"]]

    async with tonic_server() as peer, bank(info(THERE, peer.target)) as node:
        assert await tonic("send", node.target) == [{"event": "sent", "success": True, "error": ""}]
        await until(lambda: len(replies()) == 1)
        assert await tonic("send", node.target, message="commit") == [{"event": "sent", "success": True, "error": ""}]
        await until(lambda: len(replies()) == 2)
        vote, acknowledgement = replies()
        assert "Vote(" in vote["message"]
        assert 'participant_key: "42"' in vote["message"]
        assert "Acknowledge(" in acknowledgement["message"]
        assert (vote["sender"], vote["target"].split("/")[1]) == ("default:n1", "default:orbit-rs")
        assert node.state(ACCOUNT) == {"balance": 0}


async def test_tonic_broadcasts_to_our_participants():
    """Each target is counted."""
    async with tonic_server() as peer, bank(info(THERE, peer.target)) as node:
        said = (await tonic("broadcast", node.target)).one("broadcast")
        assert (said["sent"], said["failed"], said["errors"]) == (2, 0, [])


async def test_tonic_status_query_finds_only_a_prepared_transaction():
    async with tonic_server() as peer, bank(info(THERE, peer.target)) as node:
        assert (await tonic("transactions", node.target)).one("health")["status"] == "SERVING"
        assert not (await tonic("status", node.target)).one("transaction")["found"]
        await tonic("send", node.target)
        known = (await tonic("status", node.target)).one("transaction")
        assert (known["found"], known["state"]) == (True, "PREPARED")


async def test_participant_answers_a_tonic_status_query_with_a_status_response():
    async with tonic_server() as peer, bank(info(THERE, peer.target)) as node:
        await tonic("send", node.target)
        sent = await tonic("send", node.target, message="query")
        assert sent == [{"event": "sent", "success": True, "error": ""}]
        await until(lambda: "StatusResponse(" in peer.events.named("transaction")[-1]["message"])


async def test_2pc_prepare_from_tonic_succeeds_even_if_the_vote_cannot_be_delivered():
    """A coordinator that nobody can reach still gets its response."""
    async with bank(info(THERE, "127.0.0.1:9")) as node:
        assert await tonic("send", node.target) == [{"event": "sent", "success": True, "error": ""}]


# --- transactions: tonic takes part --------------------------------------------------------------


async def test_tonic_receives_our_transaction_message_and_broadcast():
    async with tonic_server() as peer:
        resolver = StaticNodeResolver([info(THERE, peer.target, "BankAccount")])
        async with GrpcTransactionMessageSender(HERE, resolver) as sender:
            prepare = Prepare(TransactionId.generate(HERE, now_ms=7), ())
            assert await sender.send_message(ACCOUNT, prepare) is None
            result = await sender.broadcast_message([ACCOUNT, OTHER], prepare)
            assert len(result.succeeded) == 2, result
        sent = peer.events.one("transaction")
        assert (sent["sender"], sent["target"]) == ("default:n1", "BankAccount/42")
        assert "Prepare(" in sent["message"]
        assert peer.events.one("broadcast")["targets"] == ["BankAccount/42", "BankAccount/43"]


# --- Raft ----------------------------------------------------------------------------------------


async def test_raft_node_denies_tonic_its_vote_but_accepts_contiguous_entries():
    """A candidate that persists no log gets no vote."""
    async with running("a") as cluster:
        node = await cluster.start("z")
        vote = (await tonic("vote", node.address, term=3)).one("vote")
        assert (vote["term"], vote["granted"], vote["voter"]) == (3, False, "default:z")
        command = json.dumps({"Put": {"key": "k", "value": 5}})
        done = (await tonic("append", node.address, term=3, command=command, commit=1)).one("append")
        assert (done["term"], done["success"], done["last"]) == (3, True, 1)
        assert node.store.values == {"k": 5}
        gap = (await tonic("append", node.address, term=3, prev_index=50, prev_term=3)).one("append")
        assert (gap["success"], gap["last"]) == (False, 1)


@asynccontextmanager
async def mixed(names, config=CONFIG):
    """Give our nodes ``names`` in one cluster with a tonic node, which is started too."""
    async with tonic_server() as peer, running("") as cluster:
        for name in names:
            member = await cluster.start(name, [*names, THERE.key], config=config)
            member.transport.update_node_address(THERE, peer.target)
        yield cluster, peer


async def test_raft_cluster_of_two_of_our_nodes_and_a_tonic_node_commits():
    async with mixed("ab") as (cluster, peer):
        leader = await cluster.leader()
        await leader.kv.put("x", 1)
        assert await leader.kv.get("x") == 1
        await until(lambda: any('{"Put"' in str(e["commands"]) for e in peer.events.named("append")))


async def test_tonic_node_without_a_durable_raft_log_does_not_count_towards_the_quorum():
    async with mixed("a") as (cluster, _):
        consensus = cluster["a"].consensus
        stand(consensus)
        await until(lambda: consensus.logless == {str(THERE)})
        assert not consensus.is_leader()
        with pytest.raises(ProposalDropped, match=str(THERE)):
            await cluster["a"].kv.put("x", 1)


@pytest.mark.parametrize("is_trusted", [False, True])
async def test_forwarding_to_a_tonic_leader_gives_not_leader_with_the_reason(is_trusted):
    config = replace(CONFIG, forward=True, trusted=[THERE] if is_trusted else [])
    async with mixed("a", config) as (cluster, _):
        node = cluster["a"]
        await tonic("append", node.address, term=3, leader=str(THERE))
        for call in (node.kv.put("x", 1), node.kv.get("x")):
            with pytest.raises(NotLeader, match="Orbit-RS") as caught:
                await call
            assert caught.value.leader_id == THERE


# --- zstd ----------------------------------------------------------------------------------------

LONG = "again and " * 10_000


async def test_tonic_client_and_our_server_compress_with_zstd():
    messages = []
    with observe(messages.append, MessageReceived, MessageSent):
        async with our_node(server_settings=ServerSettings(compression="zstd")) as node:
            events = await tonic("invoke", node.target, zstd="true", method="fail", arguments=f'["{LONG[:900]}"]')
    assert LONG[:900] in events.one("answer")["body"]["description"]
    assert [(event.size > 900, event.compressed_size < 200) for event in messages] == [(True, True)] * 2


async def test_tonic_clients_zstd_is_unimplemented_by_default_and_limited_after_decompression():
    async with our_node() as node:
        status = (await tonic("invoke", node.target, zstd="true")).one("status")
    assert status["code"] == Status.UNIMPLEMENTED.value
    async with our_node(server_settings=ServerSettings(compression="zstd", max_receive_message=50_000)) as node:
        status = (await tonic("invoke", node.target, zstd="true", arguments=f'["{LONG}"]')).one("status")
    assert status["code"] == Status.RESOURCE_EXHAUSTED.value


async def echoed(peer, **settings):
    """Return what tonic's actor echoes of a long text."""
    async with Channel(peer.target, settings=ChannelSettings(**settings)) as channel:
        async with ConnectionServiceStub(channel).open_stream(timeout=HANG) as stream:
            await stream.send_message(asking(1, json.dumps([LONG]), "echo"), end=True)
            return json.loads((await stream.recv_message()).content.invocation_response.value)


async def test_our_client_and_a_tonic_server_compress_with_zstd_only_if_configured():
    messages = []
    async with tonic_server(zstd="true") as peer:
        with observe(messages.append, MessageReceived, MessageSent):
            assert await echoed(peer, compression="zstd") == [LONG]
            assert await echoed(peer) == [LONG]
        with pytest.raises(RpcError) as caught:
            await echoed(peer, compression="zstd", max_receive_message=50_000)
    assert [event.compressed_size < 200 for event in messages] == [True, True, False, False]
    assert caught.value.status is Status.RESOURCE_EXHAUSTED
