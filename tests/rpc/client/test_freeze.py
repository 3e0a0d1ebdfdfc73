"""The first call after a freeze, during which the event loop did not run."""

import select
import socket
import time
from contextlib import asynccontextmanager

import anyio
import pytest
from anyio.abc import SocketAttribute

from orbit_net._base.aio.backend import running_loop, trio_module
from orbit_net.client import Channel, ChannelSettings, ConnectionPool, KeepaliveSettings, RoundRobin, WebProtocol
from orbit_net.errors import RpcError
from orbit_net.server import Server
from support.echo import Echo, EchoStub, RawCodec
from support.settle import turns
from support.slow_link import SlowLink, SlowNetwork
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


@pytest.fixture
def freeze(monkeypatch):
    """Return a function that advances the wall clock, and unless ``suspended`` the event loop's virtual clock."""
    ahead = {"time": 0, "monotonic": 0}
    for name in ahead:
        monkeypatch.setattr(
            f"orbit_net._rpc.transport.freeze.{name}", lambda name=name: getattr(time, name)() + ahead[name]
        )

    def advance(seconds, *, suspended):
        ahead["time"] += seconds
        if not suspended:
            ahead["monotonic"] += seconds
            loop = running_loop()
            (loop.time.advance if hasattr(loop, "time") else trio_module().lowlevel.current_clock().jump)(seconds)

    return advance


@pytest.mark.parametrize("iterations", [0, 1, 2])
@pytest.mark.parametrize("kind", ["plain", "balanced", "web", "pool"])
async def test_call_is_not_written_to_a_connection_that_was_closed_during_a_freeze(kind, iterations, freeze):
    options = {"balanced": {"balancing": RoundRobin()}, "web": {"protocol": WebProtocol("connect", http_version="2")}}
    async with Server([Echo()], codec=RawCodec(), web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with (
            Channel(f"http://{target}", codec=RawCodec(), **options.get(kind, {})) as channel,
            ConnectionPool(codec=RawCodec()) as pool,
        ):
            stub = EchoStub(await pool.get_connection(target) if kind == "pool" else channel)
            await stub.unary(b"")
            [subchannel] = (
                pool.endpoint(target).members[0].channel if kind == "pool" else channel
            ).transport.subchannels
            await turns(20)
            server.connections[0].attributes.extra(SocketAttribute.raw_socket).shutdown(socket.SHUT_RDWR)
            select.select([subchannel.connection.attributes.extra(SocketAttribute.raw_socket)], [], [], HANG)
            freeze(0.5, suspended=True)
            await turns(iterations)
            request = bytes(300_000)  # too large for a transparent retry
            assert await stub.unary(request) == request


@asynccontextmanager
async def distant(settings, **options):
    async with Server([Echo()], codec=RawCodec(), web=True) as server, anyio.create_task_group() as tasks:
        network = SlowNetwork(tasks, SlowLink(0.1, 100))
        network.serve("far:1", server.serve_stream)
        connector = network.connector("far:1")
        async with Channel(
            "http://far:1", codec=RawCodec(), settings=settings, connector=connector, **options
        ) as channel:
            yield network, EchoStub(channel)
        await network.close()


PINGING = ChannelSettings(
    keepalive=KeepaliveSettings(time=30, timeout=5, permit_without_calls=True), max_connections_per_subchannel=2
)


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("suspended", [False, True])
@pytest.mark.parametrize("rest", [0, 20])
@pytest.mark.parametrize("timer", ["idle", "http1", "keepalive"])
async def test_timer_that_fell_due_during_a_freeze_replaces_a_dropped_connection(timer, rest, suspended, freeze):
    settings = PINGING if timer == "keepalive" else ChannelSettings(idle_timeout=30)
    async with distant(settings, protocol="connect" if timer == "http1" else "grpc") as (network, stub):
        await stub.unary(b"")
        await anyio.sleep(rest)
        network.link.silence()
        network.link = SlowLink(0.1, 100)
        freeze(100, suspended=suspended)
        assert await stub.unary(b"x", timeout=10) == b"x"


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("seconds", [5, 100])
async def test_connection_that_survives_a_freeze_stays_the_only_one(seconds, freeze):
    async with distant(PINGING) as (network, stub):
        await stub.unary(b"")
        freeze(seconds, suspended=False)
        await stub.unary(b"", timeout=0.3)
        await anyio.sleep(1)
        assert len(network.connects) == 1


@pytest.mark.usefixtures("virtual_time")
async def test_backoff_that_ended_during_a_freeze_does_not_fail_the_next_call(freeze):
    async with distant(None) as (network, stub):
        network.down.add("far:1")
        with pytest.raises(RpcError):
            await stub.unary(b"")
        network.down.clear()
        freeze(100, suspended=False)
        assert await stub.unary(b"x") == b"x"
