"""On asyncio a handler is cancelled once and may await in its cleanup. On trio every await is cancelled."""

import asyncio
import re

import anyio
import pytest

from orbit_net._base.aio.user_errors import is_cancelled
from orbit_net.errors import RpcError
from orbit_net.server import ServerSettings, current_call
from support.echo import Echo
from support.memory import in_memory
from support.settle import assert_no_leaks, turns, until
from support.web import Notes, web_client

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]
asyncio_only = pytest.mark.parametrize("anyio_backend", ["asyncio"])


class Subscriber(Echo):
    """Runs ``work(stream)``, and then a cleanup that awaits for ``seconds``."""

    def __init__(self, work, seconds=1):
        self.work = work
        self.seconds = seconds
        self.events = []

    async def chat(self, stream):
        await stream.send_message(b"subscribed")
        try:
            await self.work(stream)
            self.events.append("continued")
        finally:
            await self.clean_up()

    async def clean_up(self):
        await anyio.sleep(self.seconds)
        self.events.append("cleaned")


async def sleep(_):
    await anyio.sleep_forever()


async def receive(stream):
    await stream.recv_message()


async def flood(stream):
    while True:
        await stream.send_message(bytes(100_000))


async def spin(stream):
    while True:
        await stream.send_message(b"")
        await anyio.lowlevel.checkpoint()


async def anyio_group(stream):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(flood, stream)
        await stream.recv_message()


async def anyio_group_at_its_exit(stream):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(receive, stream)
        tasks.start_soon(sleep, stream)


async def asyncio_group(stream):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(sleep(stream))


async def timeout(stream):
    async with asyncio.timeout(50):
        with anyio.move_on_after(50):
            await sleep(stream)


async def leave(server, channel, call):
    await call.aclose()


async def expire(server, channel, call):
    with pytest.raises(RpcError):
        await call.recv_trailing_metadata()


async def disconnect(server, channel, call):
    await channel.aclose()


async def close_server(server, channel, call):
    await server.aclose()


async def run(service, end=leave, **options):
    async with in_memory(service, hang=100, **options) as (server, channel, stub):
        call = stub.chat(timeout=0.5 if end is expire else None)
        await call.recv_message()
        await turns(20)
        await end(server, channel, call)
        await call.aclose()
        await anyio.sleep(15)
        await assert_no_leaks(server, channel)
    return service.events


@asyncio_only
@pytest.mark.parametrize("end", [leave, disconnect, close_server])
@pytest.mark.parametrize(
    "work", [sleep, receive, flood, spin, anyio_group, anyio_group_at_its_exit, asyncio_group, timeout]
)
async def test_cleanup_of_a_cancelled_handler_can_await(work, end, caplog):
    assert await run(Subscriber(work), end) == ["cleaned"]
    assert not [record for record in caplog.records if record.levelname in ("WARNING", "ERROR")]


@asyncio_only
async def test_cleanup_can_await_after_the_deadline():
    assert await run(Subscriber(receive), expire) == ["cleaned"]


@asyncio_only
async def test_cleanup_of_an_awaited_task_can_await():
    async def child():
        try:
            await anyio.sleep_forever()
        finally:
            await service.clean_up()

    service = Subscriber(lambda _: asyncio.gather(child(), child()))
    assert await run(service) == ["cleaned"] * 3


async def test_task_of_a_cancelled_handler_does_not_take_its_cancellation_for_a_foreign_one():
    seen = []

    async def child():
        try:
            await anyio.sleep_forever()
        finally:
            seen.append(is_cancelled())

    async def work(_):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(child)
            with anyio.CancelScope(shield=True):
                await anyio.sleep(1)

    await run(Subscriber(work))
    assert seen == [True]


async def test_shielded_section_finishes_before_the_cancellation_is_delivered():
    async def work(stream):
        with anyio.CancelScope(shield=True):
            with anyio.move_on_after(1):
                await anyio.sleep_forever()
            await anyio.sleep(1)
            service.events.append("committed")
        await anyio.sleep_forever()

    service = Subscriber(work)
    on_asyncio = anyio.get_cancelled_exc_class() is asyncio.CancelledError
    assert await run(service) == ["committed", *["cleaned"] * on_asyncio]


@asyncio_only
async def test_handler_that_closes_its_server_is_cancelled_once():
    async def work(stream):
        await stream.recv_message()
        server.close()
        await anyio.sleep_forever()

    service = Subscriber(work)
    async with in_memory(service) as (server, _, stub):
        call = stub.chat()
        await call.send_message(b"")
        await anyio.sleep(2)
        assert service.events == ["cleaned"]


@asyncio_only
async def test_cleanup_keeps_no_callback_running():
    service, loop = Subscriber(sleep, seconds=5), asyncio.get_running_loop()
    async with in_memory(service) as (_, _, stub):
        async with stub.chat() as call:
            await call.recv_message()
        await anyio.sleep(1)
        await turns(3)
        assert (service.events, len(loop._ready)) == ([], 0)


@asyncio_only
async def test_handler_that_outlives_the_cleanup_timeout_is_cancelled_again_and_logged(caplog):
    assert await run(Subscriber(sleep, seconds=4), settings=ServerSettings(cleanup_timeout=3)) == []
    [record] = [record for record in caplog.records if record.levelname in ("WARNING", "ERROR")]
    assert re.search(r"/test.Echo/Chat .* 3 s .*cleanup_timeout", record.getMessage())


@pytest.mark.parametrize("primitive", [anyio.Lock, lambda: anyio.Semaphore(4), lambda: anyio.CapacityLimiter(4)])
async def test_free_lock_between_shielded_steps_delivers_the_cancellation(primitive, anyio_backend_name):
    async def work(_):
        for _ in range(5):
            async with primitive():
                with anyio.CancelScope(shield=True):
                    await anyio.sleep(1)
                    service.events.append("step")

    service = Subscriber(work)
    assert await run(service) == ["step", *["cleaned"] * (anyio_backend_name == "asyncio")]


@asyncio_only
async def test_task_that_is_awaited_after_a_shielded_section_is_cancelled_once():
    async def child():
        try:
            await anyio.sleep_forever()
        finally:
            await service.clean_up()

    async def work(_):
        task = asyncio.create_task(child())
        with anyio.CancelScope(shield=True):
            await anyio.sleep(1)
        service.events.append(anyio.current_effective_deadline())
        await task

    service = Subscriber(work)
    assert await run(service) == [float("-inf"), "cleaned", "cleaned"]


@asyncio_only
async def test_scope_that_is_cancelled_together_with_its_handler_does_not_cost_the_cleanup():
    async def work(stream):
        with anyio.CancelScope() as scope:
            asyncio.get_running_loop().call_soon(lambda: (scope.cancel(), stream.expire()))
            await anyio.sleep_forever()
        await anyio.sleep_forever()

    assert await run(Subscriber(work)) == ["cleaned"]


async def test_anyio_rule_cancels_an_unshielded_cleanup():
    assert await run(Subscriber(sleep), settings=ServerSettings(cancellation="anyio")) == []


async def test_unknown_cancellation_rule_is_rejected():
    with pytest.raises(ValueError, match="once, anyio"):
        ServerSettings(cancellation="trio")


@pytest.mark.parametrize("anyio_backend", ["trio"])
async def test_unshielded_cleanup_is_cancelled_on_trio():
    assert await run(Subscriber(sleep)) == []


@asyncio_only
@pytest.mark.parametrize("transport", ["http1", "http2", "asgi"])
@pytest.mark.parametrize("shielded", [False, True])
async def test_cleanup_can_await_after_a_web_client_disconnects(transport, shielded):
    events = []

    async def hook(_):
        try:
            events.append("started")
            with anyio.CancelScope(shield=shielded):
                await until(lambda: current_call().cancelled)
            await anyio.sleep_forever()
        finally:
            await anyio.sleep(0.01)
            events.append(current_call().cancelled)

    async with web_client(transport, Notes(hook)) as client:
        await client.send("POST", "/test.Notes/Write", {"content-type": "application/json"}, b"{}")
        await until(lambda: events)
        await client.disconnect()
        await until(lambda: events == ["started", True])
