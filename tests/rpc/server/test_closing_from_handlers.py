"""A Shutdown method closes or drains its own server."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import anyio
import pytest

from orbit_net import sync
from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.closing import Caller
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.grpclib.server import Server as GrpclibServer
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.blocking import BlockingEchoStub
from support.echo import Echo, EchoStub, RawCodec, running
from support.memory import in_memory
from support.settle import turns, until
from support.timeouts import HANG
from support.web import web_client

pytestmark = pytest.mark.anyio

FOREVER = 10 * HANG


class Admin(Echo):
    """Awaits ``action()`` for the request ``stop``, and holds the request ``slow`` until the gate opens."""

    def __init__(self, action=None):
        self.action, self.gate, self.log = action, anyio.Event(), []

    async def unary(self, request):
        self.log.append(f"{request.decode()} started")
        await (self.action() if request == b"stop" else self.gate.wait())
        self.log.append(f"{request.decode()} ended")
        return request


async def directly(close):
    await close()


async def shielded(close):
    with anyio.CancelScope(shield=True):
        await close()


async def in_task_group(close):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(shielded, close)


async def with_wait_for(close):
    await asyncio.wait_for(close(), FOREVER)


async def with_gather(close):
    await asyncio.gather(close())


@pytest.fixture(params=[directly, shielded, in_task_group, with_wait_for, with_gather])
def how(request, anyio_backend_name):
    if anyio_backend_name != "asyncio" and request.param in (with_wait_for, with_gather):
        pytest.skip("not applicable: a function of asyncio")
    return request.param


async def outcome(call, into):
    try:
        into.append(await call())
    except RpcError as error:
        into.append(error.status)


@pytest.mark.parametrize("how", [directly, shielded])
async def test_drain_in_a_handler_waits_for_other_calls_and_then_responds(how):
    admin, replies = Admin(lambda: how(lambda: server.drain(FOREVER))), []
    with anyio.fail_after(HANG):
        async with Server([admin], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
            [target] = await tasks.start(server.serve, "127.0.0.1:0")
            async with Channel(target, codec=RawCodec()) as channel:
                tasks.start_soon(outcome, lambda: EchoStub(channel).unary(b"slow"), replies)
                await until(lambda: admin.log)
                tasks.start_soon(outcome, lambda: EchoStub(channel).unary(b"stop"), replies)
                await until(lambda: server._draining)
                await turns(20)
                admin.gate.set()
                await until(lambda: len(replies) == 2)
                await server.wait_closed()
    assert replies == [b"slow", b"stop"]
    assert admin.log[2:] == ["slow ended", "stop ended"]


@pytest.mark.parametrize("method", ["aclose", "close"])
async def test_close_in_a_handler_ends_its_call_and_the_server(how, method):
    async def close():
        if method == "aclose":
            await server.aclose()
        else:
            server.close()
            await server.wait_closed()

    replies = []
    async with virtual_time(), in_memory(Admin(lambda: how(close)), hang=100) as (server, _, stub):
        await outcome(lambda: stub.unary(b"stop"), replies)
        await server.wait_closed()
    assert replies == [Status.UNAVAILABLE]
    assert not server._tasks._tasks


@pytest.mark.parametrize("grace", [0, 0.02])
async def test_handler_that_drains_responds_after_the_grace_period_has_expired(grace):
    admin, replies = Admin(lambda: server.drain(grace)), []
    with anyio.fail_after(HANG):
        async with running(admin) as (server, _, stub), anyio.create_task_group() as tasks:
            tasks.start_soon(outcome, lambda: stub.unary(b"slow"), replies)
            await until(lambda: admin.log)
            assert await stub.unary(b"stop") == b"stop"
    assert replies == [Status.UNAVAILABLE]


async def test_handler_that_drains_and_never_responds_is_cancelled():
    async def stop():
        await server.drain(5)
        await anyio.sleep_forever()

    async with virtual_time(), web_client("http2", Admin(stop), codec=RawCodec(), seconds=60) as client:
        server = client.server
        await client.send("POST", "/test.Echo/Unary", {"content-type": "application/proto"}, b"stop")
        began = anyio.current_time()
        await server.wait_closed()
        assert 5 <= anyio.current_time() - began < 15


async def test_handlers_that_drain_and_close_do_not_wait_for_each_other():
    async def stop():
        await until(lambda: len(admin.log) >= 2)
        await server.drain(FOREVER)
        await server.aclose()
        await turns(20)

    admin, replies = Admin(stop), []
    with anyio.fail_after(HANG):
        async with running(admin) as (server, _, stub), anyio.create_task_group() as tasks:
            for _ in range(2):
                tasks.start_soon(outcome, lambda: stub.unary(b"stop"), replies)
            await server.wait_closed()
    assert replies == [b"stop", b"stop"]


@pytest.mark.parametrize("method", ["drain", "aclose"])
@pytest.mark.parametrize("delay", [0, 5])
async def test_task_that_outlives_its_handler_waits_for_the_whole_close(method, delay):
    seen, spawned = [], []

    async def close():
        await getattr(server, method)()
        seen.append((server._closed, server.connections, server._handler_pool.busy))

    async def stop():
        spawned.append(current_backend().spawn(close))
        await turns(delay)

    replies = []
    async with running(Admin(stop)) as (server, _, stub):
        await outcome(lambda: stub.unary(b"stop"), replies)
        await until(lambda: seen)
    assert seen == [(True, (), 0)]
    assert method == "aclose" or replies == [b"stop"]


@pytest.mark.parametrize(("seconds", "reply"), [(2, b"stop"), (50, b"stop"), (61, Status.UNAVAILABLE)])
async def test_drain_in_a_background_task_waits_for_the_handler_that_started_it(seconds, reply):
    events, spawned, replies = [], [], []

    async def shut_down():
        await server.drain(60)
        events.append("drained")

    async def stop():
        spawned.append(current_backend().spawn(shut_down))
        try:
            await anyio.sleep(seconds)
        finally:
            events.append("handler ended")

    async with virtual_time(), in_memory(Admin(stop), hang=100) as (server, _, stub):
        await outcome(lambda: stub.unary(b"stop"), replies)
        await until(lambda: len(events) == 2)
    assert (events, replies) == (["handler ended", "drained"], [reply])


async def test_grace_period_ends_a_handler_that_awaits_the_drain_in_another_task(how, caplog):
    admin, replies = Admin(lambda: how(lambda: server.drain(5))), []
    async with virtual_time(), in_memory(admin, hang=100) as (server, _, stub):
        await outcome(lambda: stub.unary(b"stop", timeout=8), replies)
        await server.wait_closed()
    is_own_task = how in (directly, shielded) or (how is with_wait_for and sys.version_info >= (3, 12))
    assert replies == [b"stop" if is_own_task else Status.UNAVAILABLE]
    assert ("handler's own task" in caplog.text) == (replies != [b"stop"])


async def test_handler_that_an_interceptor_runs_in_another_task_drains_and_responds(how):
    async def intercept(call, proceed):
        await how(partial(proceed, call))

    async with in_memory(Admin(lambda: server.drain(FOREVER)), server_interceptors=[intercept]) as (server, _, stub):
        assert await stub.unary(b"stop") == b"stop"


async def test_interceptor_can_drain_its_server():
    async def drain(call, proceed):
        await server.drain(FOREVER)
        await proceed(call)

    with anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec(), interceptors=[drain]) as server:
            [target] = await server.listen("127.0.0.1:0")
            async with Channel(target, codec=RawCodec()) as channel:
                assert await EchoStub(channel).unary(b"a") == b"a"
                await server.wait_closed()


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["http1", "http2", "asgi"])
@pytest.mark.parametrize("grace", [0, FOREVER, None])
async def test_web_handler_can_drain_or_close_its_server(transport, grace):
    admin = Admin(lambda: client.server.aclose() if grace is None else client.server.drain(grace))
    async with web_client(transport, admin, codec=RawCodec()) as client:
        await client.send("POST", "/test.Echo/Unary", {"content-type": "application/proto"}, b"stop")
        if grace is not None:
            response = await client.response()
            assert (response.status, response.body) == (200, b"stop")
        server = getattr(client.server, "_server", client.server)
        await until(lambda: server._closed)


@pytest.mark.slow
async def test_grpclib_handler_can_close_its_server_and_wait(how, monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.server.server.Caller", partial(Caller, grace=0.02))

    async def close():
        server.close()
        await server.wait_closed()

    server, replies = GrpclibServer([Admin(lambda: how(close))], codec=RawCodec()), []
    with anyio.fail_after(HANG):
        async with server:
            await server.start("127.0.0.1", 0)
            async with Channel(server._Server__served.addresses[0], codec=RawCodec()) as channel:
                await outcome(lambda: EchoStub(channel).unary(b"stop"), replies)
            await server.wait_closed()
    assert replies == [Status.UNAVAILABLE]


@pytest.mark.parametrize("method", ["drain", "close"])
def test_blocking_handler_can_drain_or_close_its_server(method):
    returned = threading.Event()

    class Blocking(Echo):
        def unary(self, request):
            server.drain(FOREVER) if method == "drain" else server.close()
            returned.set()
            return request

    with ThreadPoolExecutor(1) as pool, sync.Server([Blocking()], codec=RawCodec()) as server:
        [target] = server.listen("127.0.0.1:0")
        with sync.Channel(target, codec=RawCodec()) as channel:
            reply = pool.submit(BlockingEchoStub(channel).unary, b"a", timeout=HANG)
            assert returned.wait(HANG)
            server.wait_closed()
            assert reply.result() == b"a" if method == "drain" else reply.exception().status is Status.UNAVAILABLE
