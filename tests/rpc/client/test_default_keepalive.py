"""Default client and server keepalive settings are compatible over hours of idleness."""

import logging
from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest

from orbit_net.actors import ActorNode
from orbit_net.client import Channel, ConnectionPool, TransportConfig
from orbit_net.directory import StaticNodeResolver
from orbit_net.health import HealthRegistry, OrbitHealthService, ServingStatus
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.proto.orbit.shared.services import HealthServiceStub
from orbit_net.raft import RaftConfig, RaftConsensus, RaftService
from orbit_net.server import Server, ServerKeepaliveSettings, ServerSettings
from orbit_net.testing import MemoryNetwork, virtual_time
from orbit_net.transactions import TransactionNode
from support.echo import Echo, EchoStub, RawCodec
from support.settle import until

pytestmark = pytest.mark.anyio

HOUR = 3_600.0
DAY = 24 * HOUR
WHERE = "node1:50051"
MIB = 1_048_576


@asynccontextmanager
async def served(*services, settings=None, **options):
    """Give ``(server, network)``, a server of ``services`` in memory, with time that passes at once."""
    async with (
        virtual_time(),
        Server(services, settings=settings, **options) as server,
        anyio.create_task_group() as tasks,
    ):
        network = MemoryNetwork(tasks)
        network.serve(WHERE, server.serve_stream)
        try:
            yield server, network
        finally:
            await network.close()
            tasks.cancel_scope.cancel()


def complaints(owner):
    """Return the policies by which connections of a channel have ended."""
    return [subchannel._slower for subchannel in owner.transport.subchannels if subchannel._slower > 1]


@pytest.mark.slow
async def test_idle_health_watch_survives_a_day_with_default_keepalive():
    health = HealthRegistry()
    async with (
        served(OrbitHealthService(health)) as (_, network),
        Channel(WHERE, settings=TransportConfig().channel_settings(), connector=network.connector(WHERE)) as channel,
        HealthServiceStub(channel).watch(HealthCheckRequest()) as watch,
    ):
        assert (await anext(watch)).status == ServingStatus.SERVING
        await anyio.sleep(DAY)
        health.set("", ServingStatus.NOT_SERVING)
        assert (await anext(watch)).status == ServingStatus.NOT_SERVING
        assert network.connects == [WHERE]
        assert not complaints(channel)
        [connection] = channel.subchannel.connections
        assert connection.wire.counters.keepalives >= DAY / 30 - 1


@pytest.mark.slow
async def test_idle_pooled_connections_are_replaced_only_at_max_age_by_default():
    async with (
        served(OrbitHealthService(HealthRegistry())) as (server, network),
        ConnectionPool(connector=network.connect) as pool,
    ):
        stub = HealthServiceStub(await pool.get_connection(WHERE))
        born = {}
        for _ in range(int(DAY / 500)):
            await stub.check(HealthCheckRequest())
            [connection] = server.connections
            born.setdefault(connection, anyio.current_time())
            await anyio.sleep(500)  # the pool closes what is idle for 600
            assert connection.lives or anyio.current_time() - born[connection] >= HOUR
            assert not any(complaints(channel) for channel in pool.channels)
        stats = await pool.get_stats()
        assert stats.total_errors == 0
        assert len(network.connects) <= DAY / HOUR


class Quiet:
    """An actor."""

    def __init__(self, reference):
        self.reference = reference

    async def greet(self):
        """Answer."""
        return "hello"


@pytest.mark.slow
async def test_idle_actor_link_survives_a_day_with_default_settings():
    infos = [
        NodeInfo(NodeId("n1"), "n1", 1, NodeCapabilities(("Quiet",))),
        NodeInfo(NodeId("n2"), "n2", 1, NodeCapabilities(())),
    ]
    async with virtual_time(), anyio.create_task_group() as tasks:
        network = MemoryNetwork(tasks)
        one, two = (
            ActorNode(info.id, StaticNodeResolver(infos, local=info.id), connector=network.connect) for info in infos
        )
        one.register(Quiet)
        async with one, two, Server([one.service]) as server:
            network.serve("n1:1", server.serve_stream)
            reference = two.proxy(Quiet, "42")
            assert await reference.greet() == "hello"
            connects = len(network.connects)
            for _ in range(24):
                await anyio.sleep(HOUR)
                assert await reference.greet() == "hello"
            assert len(network.connects) == connects
            server.close()
        await network.close()
        tasks.cancel_scope.cancel()


def orbit_services():
    """Return one service of each of Orbit's packages."""
    resolver = StaticNodeResolver([NodeInfo(NodeId("n1"), "n1", 1)], local=NodeId("n1"))
    return {
        "health": OrbitHealthService(HealthRegistry()),
        "actors": ActorNode(NodeId("n1"), resolver).service,
        "transactions": TransactionNode(NodeId("n1"), resolver).service,
        "raft": RaftService(RaftConsensus(NodeId("n1"), [NodeId("n1")], RaftConfig())),
    }


@pytest.mark.parametrize("name", ["health", "actors", "transactions", "raft"])
def test_orbit_services_relax_server_ping_and_message_limits_for_their_clients(name):
    orbit, bare = Server([Echo(), orbit_services()[name]]), Server([Echo()])
    assert (orbit.settings.keepalive.min_ping_interval, orbit.settings.keepalive.permit_without_calls) == (5, True)
    assert orbit.settings.max_receive_message == 16 * MIB == TransportConfig().max_message_size
    assert (bare.settings.keepalive.min_ping_interval, bare.settings.keepalive.permit_without_calls) == (300, False)
    assert bare.settings.max_receive_message == 4 * MIB


def test_explicit_server_settings_override_service_defaults_field_by_field():
    service = orbit_services()["health"]
    strict = ServerKeepaliveSettings(min_ping_interval=300, permit_without_calls=False)
    server = Server([service], settings=ServerSettings(keepalive=strict, max_receive_message=4 * MIB))
    assert server.settings == ServerSettings(keepalive=strict, max_receive_message=4 * MIB)
    server = Server([service], settings=ServerSettings(max_concurrent_streams=7, keepalive=ServerKeepaliveSettings(60)))
    assert server.settings.keepalive == ServerKeepaliveSettings(60, min_ping_interval=5, permit_without_calls=True)
    assert (server.settings.max_concurrent_streams, server.settings.max_receive_message) == (7, 16 * MIB)


async def test_pool_stops_idle_pings_after_a_default_server_rejects_them():
    async with (
        served(Echo(), codec=RawCodec()) as (server, network),
        ConnectionPool(codec=RawCodec(), connector=network.connect) as pool,
    ):
        stub = EchoStub(await pool.get_connection(WHERE))
        assert await stub.unary(b"x") == b"x"
        await anyio.sleep(400)
        await until(lambda: not server.connections)
        assert await stub.unary(b"y") == b"y"
        [connection] = server.connections
        await anyio.sleep(500)
        assert connection.lives
        assert (await pool.get_stats()).total_errors == 0
        assert len(network.connects) == 2


@pytest.mark.parametrize("interval", [1, 10, 19])
@pytest.mark.parametrize("settings", [None, ServerSettings.matching(TransportConfig())], ids=["default", "of a node"])
async def test_orbit_server_allows_the_pings_of_any_pool(interval, settings, caplog):
    health = HealthRegistry()
    async with (
        served(OrbitHealthService(health), settings=settings) as (_, network),
        ConnectionPool(TransportConfig(keep_alive_interval=interval), connector=network.connect) as pool,
        HealthServiceStub(await pool.get_connection(WHERE)).watch(HealthCheckRequest()) as watch,
    ):
        await anext(watch)
        await anyio.sleep(100)
        health.set("", ServingStatus.NOT_SERVING)
        assert (await anext(watch)).status == ServingStatus.NOT_SERVING
    assert caplog.records == []


async def test_both_sides_warn_of_too_many_pings_and_the_server_only_once_for_many_clients(caplog):
    async with served(Echo(), codec=RawCodec()) as (server, network), AsyncExitStack() as stack:
        for _ in range(3):
            pool = await stack.enter_async_context(ConnectionPool(codec=RawCodec(), connector=network.connect))
            await EchoStub(await pool.get_connection(WHERE)).unary(b"x")
        await anyio.sleep(150)
        assert not server.connections
    warnings = [record for record in caplog.records if record.levelno == logging.WARNING]
    [of_server] = [record.message for record in warnings if record.name == "orbit_net.server"]
    assert "min_ping_interval (now 300.0 s)" in of_server
    of_clients = [record.message for record in warnings if record.name == "orbit_net.client"]
    assert len(of_clients) == 3
    assert all(WHERE in text and "keep_alive_interval" in text for text in of_clients)
