"""Metrics of connections, pools and circuit breakers."""

import anyio
import pytest

from orbit_net.client import BackoffPolicy, BreakerPolicy, Channel, ChannelSettings, ConnectionPool
from orbit_net.errors import RpcError
from orbit_net.orca import LoadMetrics
from orbit_net.server import ConnectionLimits, Server, ServerSettings
from orbit_net.telemetry import Metrics
from orbit_net.testing import MemoryNetwork
from support.echo import Echo, EchoStub, RawCodec, running
from support.metric_values import counted
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

QUICK = ChannelSettings(backoff=BackoffPolicy(initial=0.001, maximum=0.002))


async def test_connection_metrics_count_open_and_close_on_both_sides():
    with Metrics() as metrics:
        async with running() as (_, channel, stub):
            there = (f"dns:///{channel.target}",)
            await stub.unary(b"")
            assert counted(metrics, "grpc.subchannel.open_connections") == {there: 1}
            assert counted(metrics, "orbit.server.connections.open") == {(): 1}
        await until(lambda: counted(metrics, "orbit.server.connections.open") == {(): 0})
        assert counted(metrics, "grpc.subchannel.open_connections") == {there: 0}
    assert counted(metrics, "grpc.subchannel.connection_attempts_succeeded") == {there: 1}
    assert counted(metrics, "grpc.subchannel.disconnections") == {there: 1}
    assert counted(metrics, "orbit.server.connections.accepted") == {(): 1}
    assert counted(metrics, "orbit.connections.lost") == {}


async def test_lost_connections_and_failed_attempts_are_counted():
    with Metrics(targets=lambda target: False) as metrics, anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
            network = MemoryNetwork(tasks)
            network.serve("a:1", server.serve_stream)
            async with Channel("a:1", codec=RawCodec(), connector=network.connector("a:1"), settings=QUICK) as channel:
                await EchoStub(channel).unary(b"")
                network.down.add("a:1")
                await network.cut()
                await until(lambda: len(counted(metrics, "orbit.connections.lost")) == 2)
                with pytest.raises(RpcError):
                    await EchoStub(channel).unary(b"")
            await network.close()
    assert counted(metrics, "orbit.connections.lost") == {("client",): 1, ("server",): 1}
    assert counted(metrics, "grpc.subchannel.connection_attempts_failed")["other",] >= 1


async def test_connection_over_the_limit_counts_as_refused_and_not_as_open():
    settings = ServerSettings(connections=ConnectionLimits(total=1))
    with Metrics() as metrics:
        async with running(settings=settings) as (server, _, stub):
            await stub.unary(b"")
            host, _, port = server.addresses[0].rpartition(":")
            async with await anyio.connect_tcp(host, int(port)):
                await until(lambda: counted(metrics, "orbit.server.connections.refused") == {(): 1})
            assert counted(metrics, "orbit.server.connections.open") == {(): 1}


async def test_pool_metrics_count_openings_reuses_and_open_breakers():
    there = ("dns:///a:1",)
    with Metrics() as metrics, anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
            network = MemoryNetwork(tasks)
            network.serve("a:1", server.serve_stream)
            policy = BreakerPolicy(failures=1, isolation=60, probes=1)
            async with ConnectionPool(codec=RawCodec(), connector=network.connect, breaker=policy) as pool:
                stub = EchoStub(await pool.get_connection("a:1"))
                for _ in range(3):
                    await stub.unary(b"")
                assert (
                    counted(metrics, "orbit.pool.connections") == counted(metrics, "orbit.pool.openings") == {there: 1}
                )
                assert counted(metrics, "orbit.pool.reuses")[there] >= 2
                network.down.add("a:1")
                await network.cut()
                with pytest.raises(RpcError):
                    await stub.unary(b"")
                await until(lambda: counted(metrics, "orbit.breaker.open") == {there: 1})
            await network.close()
        assert counted(metrics, "orbit.pool.connections") == {there: 0}


async def test_utilization_gauge_shows_the_latest_load_report():
    load = LoadMetrics()
    with Metrics() as metrics:
        for cpu in (0.2, 0.7):
            load.set(cpu_utilization=cpu, application_utilization=0.5)
            load.report()
        assert counted(metrics, "orbit.server.utilization") == {("application",): 0.5, ("cpu",): 0.7, ("memory",): 0}


async def test_closing_metrics_clears_the_open_connection_gauge():
    """Closed metrics would miss the end of the connection."""
    metrics = Metrics()
    async with running() as (_, _, stub):
        with metrics:
            await stub.unary(b"")
        assert counted(metrics, "orbit.server.connections.open") == {}
        assert counted(metrics, "orbit.server.connections.accepted") == {(): 1}
        metrics.open()
    metrics.close()
    assert counted(metrics, "orbit.server.connections.open") == {}
