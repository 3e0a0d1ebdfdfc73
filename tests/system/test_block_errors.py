"""The error of an ``async with`` block survives a cancellation during its exit."""

import asyncio
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net import grpcio
from orbit_net.client import Channel, ConnectionPool, TransportConfig
from orbit_net.errors import RpcError
from orbit_net.frameworks import lifespan
from orbit_net.grpclib.client import Channel as GrpclibChannel
from orbit_net.grpclib.server import Server as GrpclibServer
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.echo import Echo, EchoStub, RawCodec, running

pytestmark = pytest.mark.anyio


@asynccontextmanager
async def channel(target):
    async with Channel(target, codec=RawCodec()) as opened:
        yield await EchoStub(opened).unary(b"")


@asynccontextmanager
async def call(target):
    async with Channel(target, codec=RawCodec()) as opened, EchoStub(opened).chat() as stream:
        yield await stream.send_message(b"", end=True)


@asynccontextmanager
async def grpcio_channel(target):
    async with grpcio.aio.insecure_channel(target) as opened:
        yield await opened.unary_unary("/test.Echo/Unary")(b"")


@asynccontextmanager
async def grpclib_server(_):
    async with GrpclibServer([Echo()]) as server:
        yield await server.start("127.0.0.1", 0)


BLOCKS = {
    "channel": channel,
    "call": call,
    "grpcio channel": grpcio_channel,
    "grpclib server": grpclib_server,
    "grpclib channel": lambda target: GrpclibChannel("127.0.0.1", int(target.rpartition(":")[2])),
    "server": lambda _: Server([Echo()]),
    "pool": lambda _: ConnectionPool(TransportConfig()),
    "in memory": lambda _: ChannelFor([Echo()]),
    "lifespan": lambda target: lifespan(Channel(target), Server([Echo()]))(None),
    "node": lambda _: OrbitNode(NodeConfig.load(node={"name": "a", "listen": "127.0.0.1:0"})),
}


@pytest.mark.parametrize("error", [OSError, SystemExit])
@pytest.mark.parametrize("block", BLOCKS)
async def test_error_outranks_the_cancellation_of_a_scope(block, error):
    async def fail(target):
        with anyio.CancelScope() as scope:
            async with BLOCKS[block](target):
                scope.cancel()
                raise error

    async with running() as (server, _, _):
        with pytest.raises(error):
            await fail(server.addresses[0])


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_cancellation_of_an_asyncio_task_propagates(anyio_backend):
    async def fail(target):
        async with channel(target):
            asyncio.current_task().cancel()
            raise OSError

    async with running() as (server, _, _):
        task = asyncio.create_task(fail(server.addresses[0]))
        await asyncio.wait([task])
        assert task.cancelled()


@pytest.mark.parametrize(
    ("keys", "status"), [(b"a b", Status.NOT_FOUND), (b"a b,c", Status.NOT_FOUND), (b"a b,bug", Status.UNKNOWN)]
)
async def test_task_group_of_a_handler_gives_a_status_only_if_all_its_errors_are_aborts(keys, status):
    class Batch(Echo):
        async def unary(self, request):
            if request == b"bug":
                raise KeyError
            if len(request) == 1:
                current_call().abort(Status.NOT_FOUND)
            with anyio.CancelScope(shield=True):
                async with anyio.create_task_group() as tasks:
                    for key in request.split(b" " if b" " in request else b","):
                        tasks.start_soon(self.unary, key)

    async with running(Batch()) as (_, _, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(keys)
    assert raised.value.status is status
