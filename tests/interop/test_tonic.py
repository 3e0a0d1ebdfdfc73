"""tonic as an Orbit-RS node uses it, against our services and our clients, on both loops."""

import itertools

import anyio
import pytest
from grpclib.const import Status

from orbit_net._rpc.http2 import ServerKeepaliveSettings
from orbit_net.client import Channel
from orbit_net.health import HealthRegistry, OrbitHealthService, ServingStatus
from orbit_net.messaging import OrbitConnectionService
from orbit_net.model import NodeId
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
from orbit_net.server import Server, ServerSettings
from tonic_peer import missing, tonic, tonic_server, tonic_with_connections

pytestmark = [pytest.mark.anyio, pytest.mark.skipif(bool(missing()), reason=str(missing()))]


async def no_actor(invocation):
    """Never invoked."""
    raise AssertionError(invocation)


# --- tonic asks ----------------------------------------------------------------------------------


async def test_tonic_is_told_who_we_are():
    """GetConnectionInfo gives the node's own id."""
    async with Server([OrbitConnectionService(NodeId("n1", "space"), no_actor)]) as server:
        [target] = await server.listen("127.0.0.1:0")
        assert await tonic("info", target) == [{"event": "info", "node": "space:n1"}]


async def test_tonic_checks_health():
    """Check tells the state; a service that nobody registered is NOT_FOUND."""
    registry = HealthRegistry()
    registry.set("orbit", ServingStatus.NOT_SERVING)
    async with Server([OrbitHealthService(registry)]) as server:
        [target] = await server.listen("127.0.0.1:0")
        assert (await tonic("check", target)).one("health")["status"] == "NOT_SERVING"
        assert (await tonic("check", target, service="ghost")).one("status")["code"] == Status.NOT_FOUND.value


async def test_tonic_watches_health():
    """The first state comes at once, and SERVICE_UNKNOWN for a service that nobody registered."""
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


async def test_tonic_is_sent_away_where_its_pings_are_too_many():
    """The same pings end the connection by default; the call after that makes another one."""
    async with Server([OrbitHealthService()]) as server:
        [target] = await server.listen("127.0.0.1:0")
        events = await tonic_with_connections("idle", target, interval=0.1, seconds=2)
        assert len(events.named("connected")) == len(events.named("health")) == 2
        assert events.named("disconnected")[0]["after"] < 2


# --- tonic answers -------------------------------------------------------------------------------


async def test_an_id_of_a_tonic_node_is_no_identity():
    """Each GetConnectionInfo gives another id."""
    async with tonic_server() as peer, Channel(peer.target) as channel:
        stub = ConnectionServiceStub(channel)
        infos = [await stub.get_connection_info(ConnectionInfoRequestProto(), timeout=10) for _ in range(2)]
        assert infos[0].node_id.key != infos[1].node_id.key


async def test_a_tonic_node_is_healthy_whatever_the_name():
    """Check is SERVING, and Watch says it once and ends."""
    async with tonic_server() as peer, Channel(peer.target) as channel:
        stub = HealthServiceStub(channel)
        serving = HealthCheckResponseServingStatus.SERVING
        for service in ("", "orbit", "ghost"):
            request = HealthCheckRequest(service=service)
            assert (await stub.check(request, timeout=10)).status == serving
            async with stub.watch(request, timeout=10) as states:
                assert [state.status async for state in states] == [serving]


def asking(number, arguments, method="add"):
    """Return a question of the actor stream."""
    request = InvocationRequestProto(method=method, arguments=arguments)
    return MessageProto(message_id=number, content=MessageContentProto(invocation_request=request))


async def test_the_new_version_answers_invocations_and_drops_the_rest():
    """A sequence of arguments gets its value, a map serde's complaint, and a question about the node nothing."""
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


async def test_the_old_version_sends_everything_back():
    """Each message comes back with one attempt more, questions and answers alike."""
    async with tonic_server("old") as peer, Channel(peer.target) as channel:
        async with ConnectionServiceStub(channel).open_stream(timeout=30) as stream:
            response = MessageContentProto(info_response=ConnectionInfoResponseProto())
            messages = [asking(1, "[1]"), MessageProto(message_id=2, content=response, attempts=4)]
            for message in messages:
                await stream.send_message(message)
                echo = await stream.recv_message()
                message.attempts += 1
                assert echo == message


async def test_a_tonic_server_pings_us_and_we_answer():
    """With a ping every twentieth of a second and little patience, the stream is still there after many of them."""
    async with tonic_server(interval=0.05, timeout=5) as peer, Channel(peer.target) as channel:
        async with ConnectionServiceStub(channel).open_stream(timeout=30) as stream:
            for number in itertools.count(1):
                await stream.send_message(asking(number, "[1]"))
                assert (await stream.recv_message()).message_id == number
                if number == 10:
                    break
                await anyio.sleep(0.1)
