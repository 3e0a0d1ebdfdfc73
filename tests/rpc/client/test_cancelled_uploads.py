"""A cancelled task does not end its request, so that a server never takes a partial upload for a whole one."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest
import trio
from grpclib.const import Cardinality

from orbit_net.client import Channel
from orbit_net.grpclib.client import Channel as GrpclibChannel
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork
from support.echo import Echo, EchoStub, RawCodec, running
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

ROWS = [b"1", b"2", b"3"]


class Store(Echo):
    def __init__(self):
        self.committed = []

    async def sum(self, requests):
        self.committed.append([row async for row in requests])
        return b""

    async def chat(self, stream):
        await stream.send_message(await self.sum(stream))


@asynccontextmanager
async def connected(store, delay=0):
    async def connect():
        await anyio.sleep(delay)
        return await network.connect("store:1")

    async with Server([store], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
        network = MemoryNetwork(tasks)
        network.serve("store:1", server.serve_stream)
        async with Channel("store:1", codec=RawCodec(), connector=connect) as channel:
            yield channel
            await anyio.sleep(1)
        tasks.cancel_scope.cancel()


async def as_argument(stub, rows):
    await stub.sum(rows)


async def in_a_nested_task(stub, rows):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(as_argument, stub, rows)


async def bidirectional(stub, rows):
    async with stub.chat(rows) as replies:
        await anext(replies)


async def batched(stub, rows):
    await by_hand(stub, rows, batch_writes=True)


async def by_hand(stub, rows, *, batch_writes=False):
    async with stub.chat() as stream:
        stream.batch_writes = batch_writes
        async for row in rows:
            await stream.send_message(row)
        await stream.end()


async def produce(send, error):
    async with send:
        for row in ROWS:
            await send.send(row)
        await anyio.sleep(1)
        if error:
            raise error


@pytest.mark.parametrize("upload", [as_argument, in_a_nested_task, bidirectional, by_hand, batched])
@pytest.mark.parametrize("is_native", [False, True])
async def test_upload_is_committed_only_if_its_producer_has_finished(anyio_backend_name, upload, is_native):
    async def run(stub, error):
        on_trio = anyio_backend_name == "trio"
        send, rows = trio.open_memory_channel(0) if is_native and on_trio else anyio.create_memory_object_stream(0)
        with rows:
            if is_native and not on_trio:
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(produce(send, error))
                    await upload(stub, rows)
            else:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(produce, send, error)
                    await upload(stub, rows)

    store = Store()
    async with connected(store) as channel:
        for _ in range(6):  # trio shuffles its tasks
            with pytest.RaisesGroup(OSError):
                await run(EchoStub(channel), OSError())
        await run(EchoStub(channel), None)
    assert store.committed == [ROWS]


@pytest.fixture(params=["alone", "with a message"])
def cancel_and_end(request):
    async def run(scope, stream):
        await stream.send_request()
        scope.cancel()
        await stream.send_message(b"1", end=request.param != "alone")
        if request.param == "alone":
            await stream.end()

    return run


async def test_end_is_not_sent_if_the_cancellation_leaves_the_block(cancel_and_end):
    store = Store()
    async with connected(store) as channel:
        with anyio.CancelScope() as scope:
            async with EchoStub(channel).chat() as stream:
                await cancel_and_end(scope, stream)
    assert scope.cancelled_caught
    assert store.committed == []


@pytest.mark.parametrize("reads_on", [False, True])
async def test_end_is_sent_if_the_call_outlives_the_cancellation(cancel_and_end, reads_on):
    store = Store()
    async with connected(store) as channel, EchoStub(channel).chat() as stream:
        with anyio.CancelScope() as scope:
            await cancel_and_end(scope, stream)
        if reads_on:
            assert await stream.recv_message() == b""
    assert store.committed == [[b"1"]]


async def test_end_of_the_grpclib_api_works_as_cleanup():
    store = Store()
    async with connected(store) as channel:
        adapter = GrpclibChannel.over(channel)
        async with adapter.request("/test.Echo/Chat", Cardinality.STREAM_STREAM, bytes, bytes) as stream:
            await stream.send_message(b"1")
            with anyio.CancelScope() as scope:
                scope.cancel()
                await stream.end()
    assert store.committed == [[b"1"]]


async def test_timeouts_before_the_connection_leave_a_call_with_an_iterable_usable():
    store = Store()
    async with connected(store, delay=3) as channel:
        replies = EchoStub(channel).chat(ROWS)
        for _ in range(2):
            with pytest.raises(TimeoutError), anyio.fail_after(1):
                await anext(replies)
        assert [reply async for reply in replies] == [b""]
    assert store.committed == [ROWS]


async def test_exit_after_the_last_reply_sends_the_end_of_a_finished_generator():
    class Confirming(Store):
        async def chat(self, stream):
            await Echo.chat(self, stream)
            self.committed.append(ROWS)

    async def rows():
        for row in ROWS:
            yield row

    store = Confirming()
    async with connected(store) as channel, EchoStub(channel).chat(rows()) as replies:
        assert [await anext(replies) for _ in ROWS] == ROWS
    assert store.committed == [ROWS]


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_end_in_the_cleanup_of_a_cancelled_asyncio_task_commits_nothing(anyio_backend):
    async def upload(stub):
        async with stub.chat() as stream:
            try:
                await stream.send_message(b"1")
                await anyio.sleep_forever()
            finally:
                await stream.end()
                await anyio.lowlevel.checkpoint()

    store = Store()
    async with connected(store) as channel:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(upload(EchoStub(channel)), 1)
    assert store.committed == []


class Acknowledging(Store):
    """Acknowledges each row, and commits at the end of the request."""

    async def chat(self, stream):
        rows = []
        async for row in stream:
            rows.append(row)
            await stream.send_message(row)
        self.committed.append(rows)


async def all_rows():
    for row in ROWS:
        yield row


async def read_acknowledgements(replies):
    assert [await anext(replies) for _ in ROWS] == ROWS


async def cancel_after_a_generator(stub):
    with anyio.CancelScope() as scope:
        async with stub.chat(all_rows()) as replies:
            await read_acknowledgements(replies)
            scope.cancel()


async def close_after_a_generator(stub):
    replies = stub.chat(all_rows())
    await read_acknowledgements(replies)
    await replies.aclose()


async def cancel_after_a_sending_task(stub):
    async def send():
        for row in ROWS:
            await stream.send_message(row)
        await stream.end()

    async with anyio.create_task_group() as tasks, stub.chat() as stream:
        tasks.start_soon(send)
        await read_acknowledgements(stream)
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize("upload", [cancel_after_a_generator, close_after_a_generator, cancel_after_a_sending_task])
async def test_upload_is_committed_if_its_reader_cancels_on_the_last_acknowledgement(upload):
    store, rounds = Acknowledging(), 10  # trio shuffles its tasks
    async with running(store) as (_, _, stub):  # over a socket, a reply takes fewer passes than in memory
        for _ in range(rounds):
            await upload(stub)
            await stub.unary(b"")
    assert store.committed == [ROWS] * rounds


async def test_reply_neither_releases_a_cancelled_end_nor_is_lost_while_it_waits():
    store = Acknowledging()
    async with connected(store) as channel, EchoStub(channel).chat() as stream:
        await stream.send_message(b"1")
        await until(lambda: stream.arrived)
        with anyio.CancelScope() as scope:
            scope.cancel()
            await stream.end()
            await stream.recv_message()
        assert scope.cancelled_caught
        assert not stream._call.replay.ended
        assert [reply async for reply in stream] == [b"1"]
    assert store.committed == [[b"1"]]


UPLOADS = 8


async def begin_upload(stream):
    await stream.send_message(b"1")
    await stream.recv_message()
    return stream


async def test_loop_of_ends_reaches_every_call_while_finished_calls_leave_its_list():
    async def upload(stub):
        async with stub.chat() as stream:
            streams.append(await begin_upload(stream))
            assert await stream.recv_message() is None
        streams.remove(stream)

    store, streams = Acknowledging(), []
    async with connected(store) as channel, anyio.create_task_group() as tasks:
        for _ in range(UPLOADS):
            tasks.start_soon(upload, EchoStub(channel))
        await until(lambda: len(streams) == UPLOADS)
        for stream in streams:
            await stream.end()
        tasks.cancel_scope.deadline = anyio.current_time() + 1  # a call that was skipped never ends
    assert len(store.committed) == UPLOADS


@pytest.mark.parametrize("when", ["before the loop", "during the first end"])
async def test_loop_of_ends_in_a_cancelled_task_commits_nothing(when):
    async def cancel():
        scope.cancel()

    store = Acknowledging()
    async with connected(store) as channel, anyio.create_task_group() as tasks:
        with anyio.CancelScope() as scope:
            async with AsyncExitStack() as blocks:
                streams = [await blocks.enter_async_context(EchoStub(channel).chat()) for _ in range(UPLOADS)]
                for stream in streams:
                    await begin_upload(stream)
                if when == "before the loop":
                    scope.cancel()
                else:
                    tasks.start_soon(cancel)
                for stream in streams:
                    await stream.end()
    assert store.committed == []


async def test_end_waits_for_a_cancellation_again_once_its_task_has_suspended():
    async def cancel(scope):
        scope.cancel()

    store, rounds = Acknowledging(), 10  # trio shuffles its tasks
    async with connected(store) as channel, anyio.create_task_group() as tasks:
        for _ in range(rounds):
            async with EchoStub(channel).chat() as complete:
                with anyio.CancelScope() as scope:
                    async with EchoStub(channel).chat() as partial:
                        await begin_upload(partial)
                        await complete.end()
                        await anyio.lowlevel.checkpoint()
                        tasks.start_soon(cancel, scope)
                        await partial.end()
    assert store.committed == [[]] * rounds
