"""The background jobs of ``Server.serve``."""

from functools import partial

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError
from orbit_net.server import Server, ServerSettings, current_call
from support.echo import Echo, EchoStub, RawCodec

pytestmark = pytest.mark.anyio


async def serve(server, *jobs):
    await server.serve("127.0.0.1:0", signals=(), background=jobs)


async def drain_later(server):
    await anyio.wait_all_tasks_blocked()
    await server.drain()


async def test_failed_job_is_raised_after_a_drain_in_which_other_jobs_still_run(caplog):
    called, draining, produced, replies = anyio.Event(), anyio.Event(), anyio.Event(), []

    class Waiting(Echo):
        async def unary(self, request):
            current_call().on_drain(draining.set)
            called.set()
            await produced.wait()
            return request

    async def call():
        async with Channel(server.addresses[0], codec=RawCodec()) as channel:
            replies.append(await EchoStub(channel).unary(b"x"))

    async def fail(password):
        tasks.start_soon(call)
        await called.wait()
        raise KeyError

    async def produce():
        await draining.wait()
        produced.set()
        await anyio.sleep_forever()

    async with Server([Waiting()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
        with pytest.raises(KeyError):
            await serve(server, anyio.lowlevel.checkpoint, partial(fail, "hunter2"), produce)
    assert replies == [b"x"]
    assert "<locals>.fail" in caplog.text
    assert "hunter2" not in caplog.text


@pytest.mark.parametrize("rule", [{}, {"cancellation": "anyio"}])
async def test_job_is_cancelled_by_the_rule_of_handlers(anyio_backend_name, rule):
    cleaned = []

    async def job():
        try:
            await anyio.sleep_forever()
        finally:
            await anyio.lowlevel.checkpoint()
            cleaned.append(True)

    async with Server([], settings=ServerSettings(**rule)) as server:
        await serve(server, job, partial(drain_later, server))
    assert bool(cleaned) == (anyio_backend_name == "asyncio" and not rule)


async def test_endless_cleanup_of_a_job_is_cancelled():
    async def job():
        try:
            await anyio.sleep_forever()
        finally:
            await anyio.sleep_forever()

    async with Server([], settings=ServerSettings(cleanup_timeout=0.01)) as server:
        await serve(server, job, partial(drain_later, server))


async def test_cancelling_serve_cancels_its_jobs():
    async def job():
        scope.cancel()
        await anyio.sleep_forever()

    async with Server([]) as server:
        with anyio.CancelScope() as scope:
            await serve(server, job)
    assert scope.cancelled_caught


@pytest.mark.parametrize("background", [anyio.sleep_forever, [None], [int]], ids=["no list", "no function", "plain"])
async def test_background_must_be_a_list_of_async_functions(background):
    async with Server([]) as server:
        with pytest.raises(ConfigurationError, match=r"background.*async function"):
            await server.serve("127.0.0.1:0", signals=(), background=background)
