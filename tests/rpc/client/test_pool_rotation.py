"""A pool over days: the hourly rotation beside long-lived streams, and endpoints that are dropped."""

from contextlib import AsyncExitStack, asynccontextmanager, suppress
from types import SimpleNamespace

import anyio
import pytest

from orbit_net.client import Channel, ConnectionPool
from orbit_net.errors import OrbitError, RpcError
from orbit_net.observe import BreakerStateChanged, observe
from orbit_net.server import ConnectionLimits, Server, ServerSettings
from orbit_net.telemetry.metrics import Metrics
from orbit_net.testing import MemoryNetwork, VirtualClock
from support.echo import Echo, EchoStub, RawCodec
from support.metric_values import counted

pytestmark = pytest.mark.anyio

TARGET = "api:1"


class Named(Echo):
    def __init__(self, name):
        self.name = name

    async def unary(self, request):
        return self.name

    async def count(self, request):
        yield self.name
        await anyio.sleep_forever()


@asynccontextmanager
async def blue_and_green():
    """Give a pool on its own clock, whose target is the blue server until ``switch()``."""
    clock, codec = VirtualClock(), RawCodec()
    async with anyio.create_task_group() as tasks, AsyncExitStack() as stack:
        network = MemoryNetwork(tasks)
        blue = await stack.enter_async_context(Server([Named(b"blue")], codec=codec))
        green = await stack.enter_async_context(Server([Named(b"green")], codec=codec))
        network.serve(TARGET, blue.serve_stream)
        pool = await stack.enter_async_context(ConnectionPool(connector=network.connect, clock=clock, codec=codec))
        stub = EchoStub(await pool.get_connection(TARGET))

        async def watch_for_an_hour():
            name = await anext(await stack.enter_async_context(stub.count(b"")))
            clock.advance(3_601)
            return name

        yield SimpleNamespace(
            pool=pool, stub=stub, watch=watch_for_an_hour, switch=lambda: network.serve(TARGET, green.serve_stream)
        )


@pytest.mark.usefixtures("virtual_time")
async def test_pool_with_a_few_old_streams_sends_all_new_calls_to_the_new_server():
    async with blue_and_green() as site:
        assert {await site.watch() for _ in range(5)} == {b"blue"}
        site.switch()
        for _ in range(5):
            assert (await site.stub.unary(b""), await site.watch()) == (b"green", b"green")


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_time")
async def test_streams_share_expired_connections_at_the_limit_and_unary_calls_follow_dns(caplog):
    async with blue_and_green() as site:
        assert {await site.watch() for _ in range(40)} == {b"blue"}
        assert (await site.pool.get_stats()).total_connections == 10
        site.switch()
        for _ in range(8):
            assert (await site.stub.unary(b""), await site.watch()) == (b"green", b"blue")
        assert (await site.pool.get_stats()).total_connections == 11  # with that of the last unary call
    assert not caplog.messages


@pytest.mark.slow
@pytest.mark.parametrize("is_secure", [False, True])
async def test_error_for_a_connection_that_closes_at_once_names_the_limit_of_the_server(is_secure, site):
    settings, codec = ServerSettings(connections=ConnectionLimits(per_peer=1)), RawCodec()
    server_tls, tls = (site.for_mtls(), site.with_certificate()) if is_secure else (None, None)
    async with Server([Echo()], codec=codec, settings=settings, tls=server_tls) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address, codec=codec, tls=tls) as first, Channel(address, codec=codec, tls=tls) as second:
            await EchoStub(first).unary(b"x")
            with pytest.raises(RpcError, match="limit on connections"):
                await EchoStub(second).unary(b"x")


@pytest.mark.slow
async def test_error_for_a_server_without_tls_does_not_blame_its_limit(site):
    async with Server([Echo()], codec=RawCodec()) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address, codec=RawCodec(), tls=site.with_certificate()) as channel:
            with pytest.raises(RpcError, match="in plain text") as raised:
                await EchoStub(channel).unary(b"x")
    assert "limit" not in str(raised.value)


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("end", ["evicted", "closed"])
async def test_dropped_breaker_clears_its_gauge_and_reports_no_recovery(end):
    states, labels = [], (f"dns:///{TARGET}",)
    with Metrics() as metrics, observe(lambda event: states.append(event.after), BreakerStateChanged):
        async with anyio.create_task_group() as tasks:
            async with ConnectionPool(connector=MemoryNetwork(tasks).connect, codec=RawCodec()) as pool:
                stub = EchoStub(await pool.get_connection(TARGET))
                for _ in range(6):
                    with suppress(OrbitError):
                        await stub.unary(b"")
                assert counted(metrics, "orbit.breaker.open") == {labels: 1}
                await (anyio.sleep(7_200) if end == "evicted" else pool.aclose())
                assert counted(metrics, "orbit.breaker.open") == {labels: 0}
    assert "closed" not in states
