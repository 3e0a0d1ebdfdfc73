"""Reads of ``grpc.aio`` while a large message is deserialized in steps."""

from contextlib import asynccontextmanager

import anyio
import anyio.lowlevel
import pytest

from orbit_net import grpcio as grpc
from orbit_net.grpcio import aio
from support.batches import CHAT, messages, rows
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

LARGE = 8_000


@asynccontextmanager
async def calling(handler):
    parse = messages().Batch.FromString
    methods = {"Chat": grpc.stream_stream_rpc_method_handler(handler, parse, bytes)}
    server = aio.server(handlers=[grpc.method_handlers_generic_handler("batches.Batches", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        with anyio.fail_after(HANG):
            async with aio.insecure_channel(f"127.0.0.1:{port}") as channel:
                yield channel.stream_stream(CHAT, bytes, parse)()
    finally:
        await server.stop(None)


async def until(condition):
    while not condition():
        await anyio.lowlevel.checkpoint()


async def read_with_two_tasks(source):
    counts = []

    async def read():
        while (message := await source.read()) is not aio.EOF:
            counts.append(len(message.rows))

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(read)
        tasks.start_soon(read)
    return counts


async def test_cancelling_the_reader_cancels_the_call():
    ended = anyio.Event()

    async def handler(_, context):
        context.add_done_callback(lambda _: ended.set())
        await context.write(rows(LARGE))
        await anyio.sleep_forever()

    async with calling(handler) as call:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(call.read)
            await until(lambda: call._reading is not None)
            tasks.cancel_scope.cancel()
        assert call.cancelled()
        await ended.wait()


async def test_two_tasks_read_each_response_once_and_in_order():
    counts = [LARGE, 1, LARGE + 1, LARGE + 2, 2]

    async def handler(_, context):
        for count in counts:
            await context.write(rows(count))

    async with calling(handler) as call:
        assert await read_with_two_tasks(call) == counts


async def test_two_tasks_of_a_handler_read_requests_that_have_arrived():
    received = []

    async def handler(_, context):
        await until(lambda: context._call._call_state.stream.ended)
        received.extend(await read_with_two_tasks(context))

    async with calling(handler) as call:
        await call.write(rows(LARGE))
        await call.write(rows(1))
        await call.done_writing()
        assert await call.code() is grpc.StatusCode.OK
    assert received == [LARGE, 1]
