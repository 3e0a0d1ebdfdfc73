"""The threads and processes that a handler runs through anyio stop when it is cancelled."""

import sys
import threading

import anyio
import pytest

from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.server import ServerSettings, current_call
from support.echo import Echo
from support.memory import in_memory
from support.settle import assert_no_leaks, until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


async def cancel_when(started, work, rule, cleanup_timeout=10 * HANG):
    class Working(Echo):
        async def chat(self, stream):
            await work()

    settings = ServerSettings(cancellation=rule, cleanup_timeout=cleanup_timeout)
    async with in_memory(Working(), settings=settings) as (server, channel, stub):
        async with stub.chat() as call:
            await call.send_request()
            await until(started)
        await assert_no_leaks(server, channel)


@pytest.mark.parametrize("rule", ["once", "anyio"])
@pytest.mark.parametrize("abandon", [False, True])
async def test_thread_that_polls_sees_the_cancellation(rule, abandon, anyio_backend_name):
    events, test_ended = set(), threading.Event()

    def poll():
        events.add("started")
        try:
            while not test_ended.wait(0.001):
                anyio.from_thread.check_cancelled()
        finally:
            events.add("stopped")

    async def work():
        try:
            await anyio.to_thread.run_sync(poll, abandon_on_cancel=abandon)
        finally:
            await anyio.lowlevel.checkpoint()
            events.add("cleaned")

    try:
        await cancel_when(lambda: events, work, rule)
        await until(lambda: "stopped" in events)
    finally:
        test_ended.set()
    assert ("cleaned" in events) == ((rule, anyio_backend_name) == ("once", "asyncio"))


async def in_task_group(work):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(anyio.sleep_forever)
        await work()


async def beside_another_thread(work):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(work)
        await work()


async def in_generator(work):
    async def rows():
        yield await work()

    async for _ in rows():
        pass


async def with_timeout(work):
    with anyio.fail_after(10 * HANG):
        await work()


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize(
    "around", [lambda work: work(), in_task_group, beside_another_thread, in_generator, with_timeout]
)
async def test_cleanup_runs_after_a_thread_has_raised_the_cancellation(around, anyio_backend):
    events, test_ended = [], threading.Event()

    def poll():
        events.append("started")
        while not test_ended.wait(0.001):
            anyio.from_thread.check_cancelled()

    async def work():
        try:
            await around(lambda: anyio.to_thread.run_sync(poll))
            events.append("continued")
        finally:
            async with anyio.Lock():
                await anyio.sleep(0.001)
            events.append("rolled back")

    try:
        await cancel_when(lambda: events, work, "once")
    finally:
        test_ended.set()
    assert set(events) == {"started", "rolled back"}


@pytest.mark.parametrize("rule", ["once", "anyio"])
async def test_handler_is_still_cancelled_if_its_thread_catches_the_cancellation(rule):
    events, test_ended = [], threading.Event()

    def poll():
        events.append("started")
        try:
            while not test_ended.wait(0.001):
                anyio.from_thread.check_cancelled()
        except BaseException:  # noqa: BLE001 - the class depends on the event loop
            with pytest.raises(BaseException, match=r"(?i)cancel"):
                anyio.from_thread.check_cancelled()
        return "partial result"

    async def work():
        events.append(await anyio.to_thread.run_sync(poll))
        await anyio.lowlevel.checkpoint()
        events.append("continued")

    try:
        await cancel_when(lambda: events, work, rule)
    finally:
        test_ended.set()
    assert events == ["started", "partial result"]


@pytest.mark.slow
async def test_lock_that_a_thread_takes_on_the_loop_sees_the_cancellation():
    events = []

    def save(call):
        events.append("started")
        while not call.cancelled:
            threading.Event().wait(0.001)
        anyio.from_thread.run(anyio.Lock().acquire)
        events.append("locked")

    await cancel_when(lambda: events, lambda: anyio.to_thread.run_sync(save, current_call()), "once")
    assert events == ["started"]


async def assert_cancellation_kills_a_subprocess(folder, rule, **settings):
    program = f"import time; open('started', 'w').close(); time.sleep({HANG}); open('ended', 'w').close()"
    opened = []

    async def work():
        async with await anyio.open_process([sys.executable, "-c", program], cwd=folder) as process:
            opened.append(process)
            await process.wait()

    # The program can start before open_process() returns. If that is cancelled, asyncio may not wait for its end.
    await cancel_when(lambda: opened and (folder / "started").exists(), work, rule, **settings)
    assert opened[0].returncode not in (None, 0)
    assert not (folder / "ended").exists()


@pytest.mark.slow
async def test_anyio_rule_kills_a_subprocess(tmp_path):
    await assert_cancellation_kills_a_subprocess(tmp_path, "anyio")


@pytest.mark.slow
async def test_default_rule_kills_a_subprocess_at_the_cleanup_timeout(tmp_path):
    await assert_cancellation_kills_a_subprocess(tmp_path, "once", cleanup_timeout=0.05)


async def test_node_passes_its_cancellation_keys_to_its_server(tmp_path):
    own = {"name": "a", "listen": "127.0.0.1:0", "data": str(tmp_path)}
    config = NodeConfig.load(environment={}, node=own, server={"cancellation": "anyio", "cleanup_timeout": "3s"})
    async with OrbitNode(config) as node:
        assert (node.server.settings.cancellation, node.server.settings.cleanup_timeout) == ("anyio", 3)
