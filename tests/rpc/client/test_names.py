"""Name lookups that wait, fail or hang, on every kind of channel. All lookups are fakes."""

import asyncio
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress

import anyio
import pytest

from orbit_net._rpc.client.channel_factory import ChannelFactory
from orbit_net.client import Channel, ChannelSettings, ConnectionPool, ResolveSettings, RoundRobin
from orbit_net.errors import RpcError
from orbit_net.net import TcpAddress, lookup
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork
from support.echo import Echo, EchoStub, RawCodec
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

FOUND = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 1))]
KINDS = {
    "plain": {},
    "pick first": {"resolve": ResolveSettings()},
    "round robin": {"balancing": RoundRobin()},
    "web": {"protocol": "connect"},
    "pool": {},
    "static": {},
}


@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
async def test_lookup_does_not_wait_behind_the_applications_threads(anyio_backend, monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: FOUND)
    release, limiter = threading.Event(), anyio.to_thread.current_default_thread_limiter()
    monkeypatch.setattr(limiter, "total_tokens", 1)
    if anyio_backend == "asyncio":
        executor = ThreadPoolExecutor(1)
        executor.submit(release.wait)
        asyncio.get_running_loop().set_default_executor(executor)
    try:
        async with limiter:
            with anyio.fail_after(HANG):
                assert await lookup(TcpAddress("api.test", 1)) == [TcpAddress("127.0.0.1", 1)]
    finally:
        release.set()


@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
async def test_lookup_uses_a_resolver_that_is_installed_in_the_event_loop(anyio_backend, monkeypatch):
    class Custom:
        async def getaddrinfo(self, *_, **__):
            return FOUND

    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: [])
    if anyio_backend == "asyncio":
        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", Custom().getaddrinfo)
    else:
        monkeypatch.setattr(socket, "getaddrinfo", _not_numeric)
        pytest.importorskip("trio").socket.set_custom_hostname_resolver(Custom())
    assert await lookup(TcpAddress("api.test", 1)) == [TcpAddress("127.0.0.1", 1)]


def _not_numeric(*_):
    raise socket.gaierror(socket.EAI_NONAME, "not a numeric address")


class World:
    """A name server and a network in memory, whose ``fault`` is None, "fails", "hangs" or "no route"."""

    def __init__(self, network):
        self.network, self.fault, self.lookups = network, None, 0

    async def address_info(self, _, keep):
        self.keep = keep
        self.lookups += 1
        if self.fault == "fails":
            raise socket.gaierror(socket.EAI_AGAIN, "SERVFAIL")
        if self.fault == "hangs":
            await anyio.sleep_forever()
        return FOUND

    async def open(self, *_):
        if self.fault == "no route":
            await anyio.sleep_forever()
        return await self.network.connect("api:1")


@pytest.fixture
async def world(virtual_time, monkeypatch):
    async with Server([Echo()], codec=RawCodec(), web=True) as server, anyio.create_task_group() as tasks:
        made = World(MemoryNetwork(tasks))
        made.network.serve("api:1", server.serve_stream)
        monkeypatch.setenv("no_grpc_proxy", "*")
        monkeypatch.setattr("orbit_net._rpc.transport.sockets.socket._address_info", made.address_info)
        monkeypatch.setattr("orbit_net._rpc.transport.sockets.connector._open", made.open)
        monkeypatch.setattr("orbit_net._rpc.transport.sockets.connector.SocketStream", lambda stream: stream)
        yield made
        await made.network.close()


@asynccontextmanager
async def stub_of(kind):
    target = "static:api.test:1" if kind == "static" else "http://api.test:1"
    if kind == "pool":
        async with ConnectionPool(codec=RawCodec()) as pool:
            yield EchoStub(await pool.get_connection(target))
    else:
        async with Channel(target, codec=RawCodec(), proxy=None, **KINDS[kind]) as channel:
            yield EchoStub(channel)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["fails", "hangs"])
@pytest.mark.parametrize("kind", KINDS)
async def test_last_addresses_are_used_while_lookups_do_not_work(world, kind, fault):
    async with stub_of(kind) as stub:
        await stub.unary(b"")
        world.fault = fault
        for _ in range(3):
            await world.network.streams[-1][1].aclose()
            await anyio.sleep(700)
            assert await stub.unary(b"x", timeout=3) == b"x"
    assert world.lookups > 1


@pytest.mark.parametrize("kind", ["plain", "web", "pool"])
async def test_lookup_that_outlasts_its_connection_attempt_serves_the_next(world, kind):
    world.fault = "hangs"
    async with stub_of(kind) as stub:
        with pytest.raises(RpcError):
            await stub.unary(b"", timeout=100)
        world.keep([TcpAddress("127.0.0.1", 1)])
        assert await stub.unary(b"x", timeout=100, wait_for_ready=True) == b"x"


@pytest.mark.parametrize("fault", ["fails", "hangs"])
@pytest.mark.parametrize("kind", KINDS)
async def test_call_fails_if_the_first_lookup_does_not_work_and_the_channel_recovers(world, kind, fault):
    world.fault = fault
    async with stub_of(kind) as stub:
        with pytest.raises(RpcError, match=r"api\.test") as raised:
            await stub.unary(b"", timeout=100)
        assert raised.value.status is Status.UNAVAILABLE
        world.fault = None
        assert await stub.unary(b"x", timeout=100, wait_for_ready=True) == b"x"


@pytest.mark.parametrize(("fault", "word"), [("hangs", "resolving"), ("no route", "connecting")])
@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind != "static"])
async def test_call_that_times_out_without_a_connection_names_the_step(world, kind, fault, word):
    world.fault = fault
    async with stub_of(kind) as stub:
        with pytest.raises(RpcError, match=word) as raised:
            await stub.unary(b"", timeout=1)
    assert raised.value.status is Status.DEADLINE_EXCEEDED


@pytest.mark.slow
async def test_failing_lookups_back_off_although_each_attempt_has_a_new_channel(world):
    world.fault, factory = "fails", ChannelFactory(codec=RawCodec(), proxy=None)
    for _ in range(100):  # as a Raft leader does
        async with factory.make("api.test:1") as channel:
            with suppress(RpcError):
                await EchoStub(channel).unary(b"")
        await anyio.sleep(0.05)
    assert 5 < world.lookups < 15


@pytest.mark.usefixtures("virtual_time")
async def test_custom_resolver_may_take_longer_than_a_short_connect_timeout():
    class Registry:
        authority = "test"

        async def resolve(self):
            await anyio.sleep(5)
            raise RpcError(Status.UNAVAILABLE, "the registry has answered")

    async with Channel(
        "test:1", codec=RawCodec(), resolver=Registry(), settings=ChannelSettings(connect_timeout=1)
    ) as channel:
        with pytest.raises(RpcError, match="has answered"):
            await EchoStub(channel).unary(b"")
