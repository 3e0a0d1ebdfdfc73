"""Further connections to one address when its streams are used up (gRFC A105), and the error of a call that waits."""

import json
import logging
from contextlib import asynccontextmanager
from dataclasses import replace

import anyio
import pytest

from orbit_net.client import (
    BackoffPolicy,
    Channel,
    ChannelSettings,
    Connectivity,
    HedgingPolicy,
    MethodConfig,
    Resolution,
    ResolvedEndpoint,
    RetryPolicy,
    RoundRobin,
    ServiceConfig,
    SubchannelPool,
    WebProtocol,
)
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.grpcio._credentials import Security
from orbit_net.grpcio._options import channel_factory
from orbit_net.health import GrpcHealthService, HealthRegistry, ServingStatus
from orbit_net.net import TcpAddress
from orbit_net.server import Server, ServerSettings, WebSettings
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork
from support.echo import Echo, EchoStub
from support.fleet import EitherCodec
from support.held_streams import held
from support.memory import HANG
from support.settle import assert_no_leaks, turns, until

pytestmark = pytest.mark.anyio

TARGET = "10.0.0.1:1"
EITHER_TRANSPORT = pytest.mark.parametrize("balancing", [None, RoundRobin()], ids=["subchannel", "balancer"])


def up_to(connections, **settings):
    return ChannelSettings(max_connections_per_subchannel=connections, **settings)


@asynccontextmanager
async def limited(streams, settings=None, *, beside=(), target=TARGET, **options):
    """Yield ``(server, network, channel, calls)`` for a server that allows ``streams`` streams per connection."""
    limit = ServerSettings(max_concurrent_streams=streams)
    with anyio.fail_after(HANG):
        async with (
            Server([Echo(), *beside], codec=EitherCodec(), settings=limit) as server,
            anyio.create_task_group() as tasks,
        ):
            network = MemoryNetwork(tasks)
            network.serve(TARGET, server.serve_stream)
            options |= {"codec": EitherCodec(), "settings": settings, "dial": lambda to: network.connect(str(to))}
            async with Channel(target, **options) as channel, held(EchoStub(channel)) as calls:
                yield server, network, channel, calls
            server.close()


@EITHER_TRANSPORT
async def test_channel_opens_connections_only_as_needed_and_up_to_the_setting(balancing):
    async with limited(2, up_to(3), balancing=balancing) as (_, network, channel, calls):
        for running, connections in enumerate([1, 1, 2, 2, 3, 3], 1):
            await calls.open(1)
            await calls.running(running)
            assert len(network.connects) == connections
        await calls.open(3)
        await turns(50)
        subchannel = channel.subchannel
        assert (len(network.connects), subchannel.waiting, subchannel.capacity, subchannel.active) == (3, 3, 6, 9)
        for ended, started in ((5, 6), (0, 7), (2, 8)):
            calls.end(ended)
            await until(lambda started=started: calls.started[-1] == started)
        calls.end(*range(9))
        await assert_no_leaks(channel)


async def test_channel_keeps_one_connection_by_default():
    async with limited(2) as (_, network, channel, calls):
        await calls.open(3)
        await calls.running(2)
        await turns(50)
        assert (len(network.connects), channel.subchannel.waiting) == (1, 1)


@pytest.mark.slow
@EITHER_TRANSPORT
async def test_burst_on_a_cold_channel_opens_just_enough_connections(balancing):
    async with limited(3, up_to(10), balancing=balancing) as (_, network, _, calls):
        calls.open_together(10)
        await calls.running(10)
        assert len(network.connects) == 4


async def test_extra_connections_go_to_the_address_that_won_the_race():
    async with limited(1, up_to(3), target=f"ipv4:10.0.0.9:1,{TARGET}") as (_, network, _, calls):
        await calls.open(3)
        await calls.running(3)
        assert network.connects == ["10.0.0.9:1", TARGET, TARGET, TARGET]


@pytest.mark.usefixtures("virtual_time")
async def test_failed_extra_connection_backs_off_while_the_first_keeps_working():
    backoff = BackoffPolicy(initial=1, multiplier=2, jitter=0)
    async with limited(1, up_to(2, backoff=backoff)) as (_, network, channel, calls):
        await calls.open(1)
        await calls.running(1)
        network.down.add(TARGET)
        await calls.open(2)
        with pytest.raises(RpcError, match=r"opening another failed.*no in-memory server"):
            await EchoStub(channel).unary(b"x", timeout=2)
        assert len(network.connects) == 3  # after 0 and 1 s; the next is due after 3 s
        assert (channel.state, channel.subchannel.last_error, calls.errors) == (Connectivity.READY, None, {})
        calls.end(0)
        await until(lambda: calls.started == [0, 1])
        network.down.clear()
        await anyio.sleep(1.1)
        await calls.running(2)
        assert len(network.connects) == 4


async def test_backoff_of_an_extra_connection_does_not_delay_the_reconnect():
    async with limited(1, up_to(2, backoff=BackoffPolicy(initial=100))) as (server, network, _, calls):
        await calls.open(1)
        await calls.running(1)
        network.down.add(TARGET)
        await calls.open(2)
        await until(lambda: len(network.connects) == 2)
        network.down.clear()
        server.connections[0].drain()
        await calls.running(3)


@pytest.mark.usefixtures("virtual_time")
async def test_extra_connection_closes_when_idle_while_calls_continue_on_the_first():
    async with limited(1, up_to(2, idle_timeout=7)) as (_, network, channel, calls):
        await calls.open(2)
        await calls.running(2)
        calls.end(0, 1)
        for _ in range(10):
            await anyio.sleep(1)
            await EchoStub(channel).unary(b"x")
        assert (len(channel.subchannel.connections), channel.state) == (1, Connectivity.READY)
        assert len(network.connects) == 2
        await anyio.sleep(10)
        assert (channel.state, channel.subchannel.rested) == (Connectivity.IDLE, True)


@EITHER_TRANSPORT
@pytest.mark.parametrize("which", [0, 1])
@pytest.mark.parametrize("how", ["drain", "abort"])
async def test_connection_that_drains_or_is_lost_is_replaced_without_leaving_ready(how, which, balancing):
    async with limited(1, up_to(2), balancing=balancing) as (server, network, channel, calls):
        await calls.open(3)
        await calls.running(2)
        states = set()
        channel.subchannel.observers += (lambda subchannel: states.add(subchannel.state),)
        getattr(server.connections[which], how)()
        await until(lambda: 2 in calls.started)
        assert (len(network.connects), states) == (3, {Connectivity.READY})
        assert list(calls.errors) == ([] if how == "drain" else [which])


async def test_closing_the_channel_ends_all_connections_and_queued_calls():
    async with limited(1, up_to(2)) as (server, _, channel, calls):
        await calls.open(3)
        await calls.running(2)
        channel.close()
        await until(lambda: len(calls.errors) == 3 and not server.connections)
        assert {error.status for error in calls.errors.values()} == {Status.UNAVAILABLE}


async def test_health_check_moves_off_a_draining_connection():
    registry = HealthRegistry()
    registry.set("shop", ServingStatus.SERVING)
    options = {"beside": [GrpcHealthService(registry)], "balancing": RoundRobin()}
    async with limited(2, up_to(2), service_config=ServiceConfig(health_check="shop"), **options) as site:
        server, _, channel, calls = site
        await calls.open(2)
        await calls.running(2)
        first, second = server.connections
        calls.end(0)
        first.drain()
        await until(lambda: server.connections == (second,) and second.open_streams == 2)
        assert channel.state is Connectivity.READY
        registry.set("shop", ServingStatus.NOT_SERVING)
        await until(lambda: channel.state is Connectivity.TRANSIENT_FAILURE)


async def test_resolver_raises_the_limit_without_replacing_the_backend():
    async with limited(1, balancing=RoundRobin()) as (_, network, channel, calls):
        await calls.open(2)
        await calls.running(1)
        [backend] = channel.transport.backends
        endpoints = [ResolvedEndpoint(addresses=(TcpAddress("10.0.0.1", 1),))]
        config = ServiceConfig(max_connections_per_subchannel=2)
        channel.transport.on_resolution(Resolution(endpoints=endpoints, service_config=config))
        await calls.running(2)
        assert (list(channel.transport.backends), len(network.connects)) == ([backend], 2)


async def test_shared_subchannel_has_the_largest_limit_of_its_channels():
    async with Server([Echo()], codec=EitherCodec()) as server, SubchannelPool() as shared:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, subchannels=shared, balancing=RoundRobin(), settings=up_to(4)) as first:
            await first.wait_for_ready()
            async with Channel(target, subchannels=shared, balancing=RoundRobin(), settings=up_to(6)) as second:
                await second.wait_for_ready()
                assert (second.subchannel, first.subchannel._queue.max_connections) == (first.subchannel, 6)
            assert first.subchannel._queue.max_connections == 4


def scaling(requested):
    return json.dumps({"connectionScaling": {"maxConnectionsPerSubchannel": requested}})


@pytest.mark.parametrize(
    ("setting", "requested", "limit"), [(1, 4, 4), (1, "50", 10), (20, 50, 20), (5, 2, 2), (5, None, 5), (5, 0, 5)]
)
def test_service_config_sets_the_limit_up_to_a_cap(setting, requested, limit, caplog):
    channel = Channel(TARGET, settings=up_to(setting), service_config=scaling(requested))
    assert (channel.subchannel._queue.max_connections, caplog.records) == (limit, [])


@pytest.mark.parametrize(("cap", "requested", "limit"), [(None, 50, 10), (3, 50, 3), (30, 20, 20), (30, None, 1)])
def test_grpcio_option_caps_what_the_service_config_requests(cap, requested, limit):
    options = [("grpc.service_config", scaling(requested))]
    options += [] if cap is None else [("grpc.max_connections_per_subchannel_cap", cap)]
    assert channel_factory(TARGET, Security(), options, None, "")().subchannel._queue.max_connections == limit


@pytest.mark.parametrize("value", [0, -1, 1.5, True])
@pytest.mark.parametrize("kind", [ChannelSettings, ServiceConfig])
def test_invalid_connection_limit_is_rejected(kind, value):
    with pytest.raises(ConfigurationError, match="max_connections_per_subchannel"):
        kind(max_connections_per_subchannel=value)


@pytest.mark.parametrize(("version", "running"), [("2", 3), ("1.1", 1)])
async def test_web_channel_scales_http2_but_keeps_its_limit_on_http1_connections(version, running):
    class Endless(Echo):
        started = 0

        async def count(self, request):
            self.started += 1
            yield request
            await anyio.sleep_forever()

    async def follow():
        async for _ in stub.count(b"1"):
            pass

    service, protocol = Endless(), WebProtocol("grpc-web", http_version=version, max_connections=1)
    settings = ServerSettings(max_concurrent_streams=1)
    async with Server([service], codec=EitherCodec(), settings=settings, web=WebSettings()) as server:
        [target] = await server.listen("127.0.0.1:0")
        options = {"protocol": protocol, "codec": EitherCodec(), "settings": up_to(3)}
        async with Channel(f"http://{target}", **options) as channel, anyio.create_task_group() as tasks:
            stub = EchoStub(channel)
            for _ in range(3):
                tasks.start_soon(follow)
            await until(lambda: service.started == running)
            remedy = "WebProtocol.max_connections" if running == 1 else "max_connections_per_subchannel"
            with pytest.raises(RpcError, match=remedy):
                await stub.unary(b"x", timeout=0.02)
            assert service.started == running
            tasks.cancel_scope.cancel()


RETRY = RetryPolicy(
    max_attempts=2,
    initial_backoff=0.1,
    max_backoff=100,
    backoff_multiplier=1,
    retryable_status_codes={Status.DEADLINE_EXCEEDED},
)
METHODS = {
    "deadline": MethodConfig(),
    "attempt timeout": MethodConfig(attempt_timeout=0.5),
    "last attempt": MethodConfig(attempt_timeout=0.5, retry=RETRY),
    "deadline in backoff": MethodConfig(attempt_timeout=0.5, retry=replace(RETRY, initial_backoff=100)),
    "hedged": MethodConfig(hedging=HedgingPolicy(max_attempts=3, hedging_delay=0.1)),
}


@EITHER_TRANSPORT
@pytest.mark.parametrize("method", METHODS)
@pytest.mark.usefixtures("virtual_time")
async def test_timeout_while_waiting_for_a_stream_names_the_limit_and_is_logged_once(method, balancing, caplog):
    config = ServiceConfig(methods=(METHODS[method],))
    async with limited(3, balancing=balancing, service_config=config) as (_, _, channel, calls):
        await calls.open(3, retry=False)
        await calls.running(3)
        for _ in range(2):
            with pytest.raises(RpcError, match=r"free stream.*limit of 3 .*max_connections_per_subchannel") as raised:
                await EchoStub(channel).unary(b"x", timeout=2)
            assert raised.value.status is Status.DEADLINE_EXCEEDED
        assert not channel.subchannel.waiting
    [line] = [each for each in caplog.records if each.levelno >= logging.WARNING and "free stream" in each.message]
    assert (line.peer, "limit of 3 " in line.message) == (TARGET, True)


@EITHER_TRANSPORT
@pytest.mark.usefixtures("virtual_time")
async def test_timeout_without_a_connection_does_not_blame_the_stream_limit(balancing):
    async with limited(3, balancing=balancing) as (_, network, channel, _):
        network.down.add(TARGET)
        with pytest.raises(RpcError, match="there was no connection") as raised:
            await EchoStub(channel).unary(b"x", timeout=2, wait_for_ready=True)
        assert "stream" not in raised.value.message
