"""The library assumes nothing about its host's task factory, other event loops, threads or context variables."""

import asyncio
import gc
import sys
import weakref
from contextlib import asynccontextmanager
from contextvars import ContextVar

import anyio
import pytest
import trio
from grpclib.client import UnaryUnaryMethod

from orbit_net.actors import connect
from orbit_net.client import Channel, ConnectionPool, Connectivity
from orbit_net.errors import ConfigurationError
from orbit_net.grpclib.client import Channel as GrpclibChannel
from orbit_net.node import NodeConfig, OrbitNode
from support.echo import Echo, EchoStub, RawCodec, running
from support.settle import assert_no_leaks, until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio
ASYNCIO = pytest.mark.parametrize("anyio_backend", ["asyncio"])
user = ContextVar("user", default=None)


class Account:
    def __init__(self, reference):
        self.balance = 0

    async def deposit(self, amount: int) -> int:
        self.balance += amount
        return self.balance

    async def owner(self) -> str:
        return str(user.get())


@asynccontextmanager
async def open_node(**sections):
    async with OrbitNode(NodeConfig.load(node={"name": "a", "listen": "127.0.0.1:0"}, **sections)) as node:
        node.register(Account)
        await node.wait_ready()
        yield node


async def echo():
    async with running() as (_, _, stub):
        return await stub.unary(b"x", timeout=HANG)


@pytest.fixture
async def set_factory():
    loop = asyncio.get_running_loop()
    yield loop.set_task_factory
    loop.set_task_factory(None)


@ASYNCIO
@pytest.mark.skipif(sys.version_info < (3, 12), reason="not applicable: asyncio has eager tasks from 3.12 on")
async def test_actor_responds_under_the_eager_task_factory(set_factory):
    set_factory(asyncio.eager_task_factory)
    async with open_node() as node:
        assert [await node.actors.proxy(Account, "ann").deposit(5) for _ in range(3)] == [5, 10, 15]


@ASYNCIO
async def test_task_factory_of_the_host_creates_the_tasks(set_factory):
    tasks = []

    def factory(loop, coroutine, **options):
        tasks.append(asyncio.Task(coroutine, loop=loop, **options))
        return tasks[-1]

    set_factory(factory)
    assert await echo() == b"x"
    assert "orbit_net.handler" in [task.get_name() for task in tasks]


@ASYNCIO
@pytest.mark.posix("Wine lacks the socket polling of a guest run")
async def test_trio_guest_and_its_asyncio_host_use_their_own_backends():
    loop = asyncio.get_running_loop()
    called, done, finish = loop.create_future(), loop.create_future(), trio.Event()

    async def guest(stub):
        try:
            with pytest.raises(ConfigurationError, match="event loop"):
                await stub.unary(b"x")
            return await echo()
        finally:
            called.set_result(trio.lowlevel.current_trio_token())
            await finish.wait()

    async with running() as (_, _, stub):
        await stub.unary(b"x")
        trio.lowlevel.start_guest_run(
            guest,
            stub,
            run_sync_soon_threadsafe=loop.call_soon_threadsafe,
            done_callback=done.set_result,
            host_uses_signal_set_wakeup_fd=True,
        )
        token = await called
        try:
            assert await echo() == b"x"
        finally:
            token.run_sync_soon(finish.set)
            assert (await done).unwrap() == b"x"


async def test_tasks_are_named_after_the_library():
    before = {task.id for task in anyio.get_running_tasks()}
    async with open_node() as node, connect(node.address) as cluster:
        await cluster.ref("Account", "ann").invoke("deposit", 5)
        names = {task.name for task in anyio.get_running_tasks() if task.id not in before}
    assert "orbit_net.handler" in names
    assert [name for name in names if not name.startswith("orbit_net.")] == []


class Session:
    pass


async def assert_context_is_released(call):
    sessions = weakref.WeakSet()

    async def request():
        user.set(Session())
        sessions.add(user.get())
        await call()

    async def run():
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(request)

    await run()
    await anyio.wait_all_tasks_blocked()
    gc.collect()
    assert not sessions


@pytest.mark.cpython
@pytest.mark.parametrize("kind", ["channel", "balanced", "pool", "grpclib"])
async def test_connection_does_not_keep_the_context_of_its_first_call(kind):
    async with running() as (_, channel, _), ConnectionPool(codec=RawCodec()) as pool:
        host, port = channel.target.split(":")
        config = {"loadBalancingConfig": [{"round_robin": {}}]}
        async with Channel(channel.target, codec=RawCodec(), service_config=config) as balanced:
            adapter = GrpclibChannel(host, int(port), codec=RawCodec())

            async def call():
                chosen = {"channel": channel, "balanced": balanced, "grpclib": adapter}.get(kind)
                chosen = chosen or await pool.get_connection(channel.target)
                await UnaryUnaryMethod(chosen, "/test.Echo/Unary", bytes, bytes)(bytes(500_000), timeout=HANG)

            await assert_context_is_released(call)
            await adapter.__aexit__(None, None, None)


@pytest.mark.cpython
async def test_cluster_does_not_keep_the_context_of_a_call():
    async with open_node() as node, connect(node.address) as cluster:
        await assert_context_is_released(node.actors.proxy(Account, "ann").owner)
        await assert_context_is_released(lambda: cluster.ref("Account", "bob").invoke("owner"))


async def test_actor_sees_the_variables_with_which_its_node_was_opened():
    token = user.set("application")
    async with open_node() as node:
        user.set("caller")
        assert await node.actors.proxy(Account, "ann").owner() == "application"
    user.reset(token)


@pytest.fixture
async def in_thread(anyio_backend_name):
    """Runs a function in a thread. In debug mode, asyncio rejects what is not thread-safe."""
    if anyio_backend_name == "asyncio":
        asyncio.get_running_loop().set_debug(True)
    yield anyio.to_thread.run_sync
    if anyio_backend_name == "asyncio":
        asyncio.get_running_loop().set_debug(False)


@pytest.mark.parametrize("method", ["connect", "connect_now"])
async def test_channel_connects_from_another_thread(in_thread, method):
    async with running() as (_, channel, _):
        await in_thread(getattr(channel, method))
        await until(lambda: channel.state is Connectivity.READY)


async def test_response_stream_is_cancelled_from_another_thread(in_thread):
    async with running() as (server, channel, stub):
        replies = stub.count(b"1000000000")
        await anext(replies)
        await in_thread(replies.cancel)
        await assert_no_leaks(server, channel)


async def test_pool_closes_from_another_thread(in_thread):
    async with ConnectionPool() as pool:
        await in_thread(pool.close)
        await until(lambda: pool.closed)


@pytest.mark.parametrize("stop", ["leave", "close"])
async def test_node_is_controlled_from_another_thread(in_thread, stop):
    async with open_node() as node:
        await in_thread(lambda: node.register(Account, name="Savings"))
        actor = node.actors.ref("Savings", "ann")
        assert await actor.invoke("deposit", 5) == 5
        await in_thread(node.actors.actors.deactivate, actor.reference)
        await anyio.wait_all_tasks_blocked()
        assert await actor.invoke("deposit", 5) == 5
        await in_thread(getattr(node, stop))
        await until(lambda: node.stage.name == "GONE")


async def assert_rejected_in_another_loop(*operations):
    async def attempt():
        for function, *arguments in operations:
            with anyio.fail_after(HANG), pytest.raises(ConfigurationError, match="belongs to the event loop"):
                await function(*arguments)

    await anyio.to_thread.run_sync(anyio.run, attempt)


async def test_grpc_objects_reject_another_event_loop_and_stay_usable():
    class Service(Echo):
        async def chat(self, stream):
            await assert_rejected_in_another_loop([stream.recv_message], [stream.send_message, b""], [stream.cancel])
            await super().chat(stream)

    async with running(Service()) as (server, channel, stub), ConnectionPool(codec=RawCodec()) as pool:
        async with stub.chat() as call:
            await call.send_request()
            await assert_rejected_in_another_loop(
                *([one] for one in (call.recv_message, call.end, call.cancel, call.recv_trailing_metadata)),
                *([one] for one in (channel.wait_for_ready, server.drain, server.wait_closed, pool.aclose)),
                [call.send_message, b""],
                [stub.unary, b""],
                [lambda: stub.unary(b"", timeout=HANG)],
                [pool.get_connection, channel.target],
            )
            await call.send_message(b"x", end=True)
            assert await call.recv_message() == b"x"
        assert await EchoStub(await pool.get_connection(channel.target)).unary(b"x") == b"x"


async def test_cluster_objects_reject_another_event_loop_and_stay_usable():
    async with open_node() as node, connect(node.address) as cluster:
        local, remote = node.actors.ref("Account", "ann"), cluster.ref("Account", "ann")
        assert await remote.invoke("deposit", 5) == 5
        await assert_rejected_in_another_loop(
            [local.invoke, "deposit", 1],
            [remote.invoke, "deposit", 1],
            *([one] for one in (node.drain, node.actors.drain, node.aclose, cluster.aclose)),
        )
        assert await remote.invoke("deposit", 5) == 10
