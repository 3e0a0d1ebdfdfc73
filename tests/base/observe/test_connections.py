"""Observer events of connections and pools."""

import anyio
import pytest

from orbit_net.client import BackoffPolicy, BreakerPolicy, Channel, ChannelSettings, ConnectionPool
from orbit_net.errors import RpcError
from orbit_net.observe import (
    BreakerStateChanged,
    CallStarted,
    ConnectionDrained,
    ConnectionLost,
    ConnectionOpened,
    ConnectionRefused,
    PickDelayed,
    PoolConnectionClosed,
    PoolConnectionOpened,
    PoolConnectionReused,
    RetryScheduled,
    ServerLoad,
    SubchannelChanged,
)
from orbit_net.orca import LoadMetrics
from orbit_net.server import ConnectionLimits, Server, ServerSettings
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork
from support.delays import Delays, retrying
from support.echo import Echo, EchoStub, RawCodec
from support.event_recorder import Witness
from support.memory import in_memory, memory_pair
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

QUICK = ChannelSettings(backoff=BackoffPolicy(initial=0.001, maximum=0.002))


def ended(witness, side):
    """Return the ends of the connections of one side."""
    return [
        event for event in witness.events if type(event) in (ConnectionLost, ConnectionDrained) and event.side == side
    ]


async def test_connection_emits_opened_and_drained_events_on_both_sides():
    with Witness() as witness:
        async with in_memory() as (_, _, stub):
            assert await stub.unary(b"x") == b"x"
        await until(lambda: len(ended(witness, "client")) == len(ended(witness, "server")) == 1)
    assert {event.side: event.target for event in witness.of(ConnectionOpened)} == {"client": "memory:1", "server": ""}
    assert {type(event) for side in ("client", "server") for event in ended(witness, side)} == {ConnectionDrained}
    states = [event.after for event in witness.of(SubchannelChanged)]
    assert states == ["connecting", "ready", "shutdown"]
    [call] = witness.of(CallStarted, side="client")
    assert witness.of(PickDelayed, call=call.call, target="memory:1")


async def test_broken_connection_emits_lost_and_failed_reconnect_emits_refused():
    with Witness() as witness, anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
            network = MemoryNetwork(tasks)
            network.serve("a:1", server.serve_stream)
            async with Channel("a:1", codec=RawCodec(), connector=network.connector("a:1"), settings=QUICK) as channel:
                stub = EchoStub(channel)
                await stub.unary(b"x")
                network.down.add("a:1")
                await network.cut()
                await until(lambda: len(ended(witness, "client")) == len(ended(witness, "server")) == 1)
                with pytest.raises(RpcError):
                    await stub.unary(b"x")
            await network.close()
    assert type(ended(witness, "client")[0]) is type(ended(witness, "server")[0]) is ConnectionLost
    assert ended(witness, "client")[0].reason
    refused = witness.of(ConnectionRefused, side="client", target="a:1")
    assert refused
    assert "a:1" in refused[0].reason


@pytest.mark.slow
async def test_connection_limit_and_failed_tls_handshake_emit_refused_events(site):
    settings = ServerSettings(connections=ConnectionLimits(total=1))
    with Witness() as witness, anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec(), settings=settings) as server:
            [target] = await server.listen("127.0.0.1:0")
            host, _, port = target.rpartition(":")
            async with await anyio.connect_tcp(host, int(port)):
                await until(lambda: witness.of(ConnectionOpened))
                async with await anyio.connect_tcp(host, int(port)):
                    await until(lambda: witness.of(ConnectionRefused))
        [refused] = witness.of(ConnectionRefused)
        assert (refused.side, "limit of 1 " in refused.reason) == ("server", True)
        tls = site.for_server()
        async with Server([Echo()], codec=RawCodec(), tls=tls) as server:
            ours, theirs = memory_pair()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(server.serve_stream, theirs)
                await ours.send(b"GET / HTTP/1.1\r\n\r\n")
                await until(lambda: len(witness.of(ConnectionRefused)) == 2)
                await ours.aclose()
    assert "TLS handshake" in witness.of(ConnectionRefused)[1].reason
    assert len(witness.of(ConnectionOpened)) == 1


async def test_retry_scheduled_event_has_the_call_status_and_delay():
    class Failing(Echo):
        async def unary(self, request):
            attempts.append(request)
            if len(attempts) < 2:
                from orbit_net.server import current_call

                current_call().abort(Status.UNAVAILABLE)
            return request

    attempts = []
    async with (
        in_memory(Failing(), service_config=retrying()) as (_, channel, stub),
        anyio.create_task_group() as tasks,
    ):
        delays = Delays(channel)
        with Witness() as witness:
            tasks.start_soon(delays.end)
            await stub.unary(b"x")
    [event] = witness.of(RetryScheduled)
    assert (event.call, event.status) == (witness.of(CallStarted, side="client")[0].call, Status.UNAVAILABLE)
    assert event.delay == delays.asked[0]


@pytest.mark.slow
async def test_pool_emits_open_reuse_close_and_circuit_breaker_events():
    times = [0.0]
    with Witness() as witness, anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
            network = MemoryNetwork(tasks)
            network.serve("a:1", server.serve_stream)
            policy = BreakerPolicy(failures=1, isolation=5, probes=1)
            async with ConnectionPool(
                codec=RawCodec(), connector=network.connect, breaker=policy, clock=lambda: times[0]
            ) as pool:
                stub = EchoStub(await pool.get_connection("a:1"))
                await stub.unary(b"x")
                await stub.unary(b"x")
                network.down.add("a:1")
                await network.cut()
                with pytest.raises(RpcError):
                    await stub.unary(b"x")
                network.down.clear()
                times[0] = 6.0
                await until(lambda: witness.of(BreakerStateChanged, after="open"))
            await network.close()
    opened, reused = witness.of(PoolConnectionOpened, target="a:1"), witness.of(PoolConnectionReused, target="a:1")
    assert len(opened) == len(witness.of(PoolConnectionClosed, target="a:1")) == 1
    assert len(reused) >= 3
    assert witness.of(BreakerStateChanged)[0] == BreakerStateChanged("a:1", "closed", "open")


async def test_load_report_emits_a_server_load_event():
    metrics = LoadMetrics(clock=lambda: 1.0, cpu=lambda: 0.0)
    metrics.set(cpu_utilization=0.5, qps=7.0)
    with Witness(ServerLoad) as witness:
        metrics.report()
    assert witness.events == [ServerLoad(0.0, 0.5, 0.0, 7.0, 0.0)]
