"""Adaptive windows with servers of grpcio and grpc-go, which enforce their default policies on pings."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import grpc
import pytest
from benchmarks.relay import relay

from orbit_net.client import Channel, ChannelSettings
from support.echo import EchoStub, RawCodec
from support.go_programs import go_program
from support.transfers import MB, PIECE, feed, stream_down, unary_down

pytestmark = pytest.mark.anyio


@pytest.fixture(scope="module", params=["grpcio", pytest.param("grpc-go", marks=pytest.mark.release)])
def address(request):
    if request.param == "grpc-go":
        with subprocess.Popen([go_program("bulk")], stdout=subprocess.PIPE, text=True) as process:
            yield process.stdout.readline().strip()
            process.kill()
        return

    def count(request, context):
        size, piece = map(int, request.split())
        return iter([bytes(piece)] * (size // piece))

    methods = {
        "Unary": grpc.unary_unary_rpc_method_handler(lambda request, _: bytes(int(request))),
        "Count": grpc.unary_stream_rpc_method_handler(count),
    }
    with ThreadPoolExecutor(100) as pool:
        server = grpc.server(pool, [grpc.method_handlers_generic_handler("test.Echo", methods)])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        yield f"127.0.0.1:{port}"
        server.stop(0).wait()


@asynccontextmanager
async def distant(address, rtt):
    """Yield a stub and the flow control of its connection, which must last until the end."""
    connections = []

    async def keep(connection):
        connections.append(connection)

    settings = ChannelSettings(authenticate=keep)
    async with relay(address, rtt, 125e6) as target, Channel(target, codec=RawCodec(), settings=settings) as channel:
        stub = EchoStub(channel)
        await unary_down(stub, 0)
        yield stub, connections[0].wire.state.flow_control
        await unary_down(stub, 0)
        assert [connection.usable for connection in connections] == [True]


async def test_bdp_pings_draw_no_too_many_pings(address):
    async with distant(address, 0.005) as (stub, flow):
        pings = set()
        for size in [70_000, MB, 0] * 6:
            await unary_down(stub, size)
            pings.add(flow.sent_at)
        async for _ in feed(stub, 8 * MB):
            pings.add(flow.sent_at)
        assert len(pings) > 6


async def test_streams_survive_an_initial_window_that_is_raised_and_withdrawn(address, monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.http2.adaptive_window._MAX_SURPLUS", 100_000)
    async with distant(address, 0.03) as (stub, flow), AsyncExitStack() as stack:
        while flow.stream_window < 350_000:
            await stream_down(stub, MB)
        calls = [await stack.enter_async_context(feed(stub, MB)) for _ in range(10)]
        async with anyio.create_task_group() as tasks:
            for call in calls:
                tasks.start_soon(call.__anext__)
        while flow.stream_window > 262_144:
            await unary_down(stub, 300_000)
        for call in calls:
            assert len([1 async for _ in call]) == MB // PIECE - 1
