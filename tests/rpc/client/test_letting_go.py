"""Leaving, closing or dropping a call cancels its handler and frees its stream."""

import gc
import re
import sys
import threading
from contextlib import aclosing

import anyio
import pytest
from grpclib.const import Cardinality
from grpclib.exceptions import GRPCError

from orbit_net.errors import RpcError
from orbit_net.grpclib.client import Channel as GrpclibChannel
from orbit_net.interceptors import CallLogging
from orbit_net.server import ServerSettings
from orbit_net.status import Status
from support.echo import Echo, EchoStub
from support.memory import in_memory
from support.settle import assert_no_leaks, until

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


class Feed(Echo):
    """Sends one message, and then one every ``interval`` seconds."""

    def __init__(self, interval=float("inf")):
        self.interval = interval
        self.running = 0

    async def count(self, _):
        self.running += 1
        try:
            while True:
                yield bytes(10_000)
                await anyio.sleep(self.interval)
        finally:
            self.running -= 1

    chat = count


class Importer(Echo):
    """Acknowledges each request slowly, commits for ``seconds``, and fails."""

    def __init__(self, seconds):
        self.seconds = seconds
        self.committed = None

    async def chat(self, stream):
        rows = []
        async for row in stream:
            await anyio.sleep(1)
            rows.append(row)
            await stream.send_message(row)
        await anyio.sleep(self.seconds)
        self.committed = rows
        raise GRPCError(Status.ABORTED)


async def upload(call):
    for row in (b"a", b"b", b"c"):
        await call.send_message(row)
    await call.end()


@pytest.mark.parametrize(
    ("interval", "breaks", "seconds"),
    [(0.01, True, 1), (0.01, False, 3), (5, True, 6), (float("inf"), True, 31), (float("inf"), False, 31)],
)
async def test_leaving_an_endless_response_after_end_cancels_the_handler(interval, breaks, seconds, caplog):
    feed = Feed(interval)
    async with in_memory(feed, hang=100) as (server, channel, stub):
        with anyio.fail_after(seconds):
            async with stub.chat() as call:
                await call.send_message(b"", end=True)
                if breaks:
                    async for _ in call:
                        break
                else:
                    await call.recv_message()
        assert call.status is Status.CANCELLED
        await assert_no_leaks(server, channel)
        assert feed.running == 0
    assert bool(re.search(r"WARNING.*30 s.*aclose\(\)", caplog.text)) == (seconds > 30)


@pytest.mark.parametrize("reads_first", [False, True])
async def test_exit_without_a_read_since_end_waits_for_the_status(reads_first):
    importer = Importer(seconds=100)
    async with in_memory(importer, hang=1_000) as (_, _, stub):
        with pytest.raises(RpcError) as raised:
            async with stub.chat() as call:
                if reads_first:
                    await call.send_message(b"first")
                    async for _ in call:
                        break
                await upload(call)
    assert (raised.value.status, importer.committed[-3:]) == (Status.ABORTED, [b"a", b"b", b"c"])


@pytest.mark.parametrize("breaks", [False, True])
@pytest.mark.parametrize(
    ("seconds", "timeout", "status"),
    [
        (0, None, Status.ABORTED),
        (25, None, Status.ABORTED),
        (80, 90, Status.ABORTED),
        (80, 60, Status.DEADLINE_EXCEEDED),
    ],
)
async def test_exit_after_the_last_response_raises_the_status(breaks, seconds, timeout, status):
    async with in_memory(Importer(seconds), hang=1_000) as (_, _, stub):
        with pytest.raises(RpcError) as raised:
            async with stub.chat(timeout=timeout) as call:
                await upload(call)
                if breaks:
                    async for row in call:
                        if row == b"c":
                            break
                else:
                    assert [await call.recv_message() for _ in range(3)] == [b"a", b"b", b"c"]
    assert raised.value.status is status


@pytest.mark.parametrize("reads", [0, 1, 3])
async def test_exit_with_the_grpclib_api_waits_however_much_is_unread(reads):
    async with in_memory(Importer(seconds=100), hang=1_000) as (_, channel, _):
        with pytest.raises(RpcError, match="ABORTED"):
            async with EchoStub(GrpclibChannel.over(channel)).chat() as call:
                await upload(call)
                for _ in range(reads):
                    await call.recv_message()


@pytest.mark.parametrize(("seconds", "status"), [(20, Status.OK), (40, Status.CANCELLED)])
async def test_exit_of_a_server_stream_with_the_grpclib_api_waits_up_to_30_seconds(seconds, status):
    class Slow(Echo):
        async def count(self, request):
            for _ in range(seconds):
                yield request
                await anyio.sleep(1)

    async with in_memory(Slow(), hang=100) as (_, channel, _):
        async with GrpclibChannel.over(channel).request(
            "/test.Echo/Count", Cardinality.UNARY_STREAM, bytes, bytes
        ) as call:
            await call.send_message(b"", end=True)
            await call.recv_message()
        assert call.status is status


async def test_aclose_cancels_a_bidirectional_call():
    async with in_memory(Feed()) as (server, channel, stub):
        async with aclosing(stub.chat()) as call:
            await call.end()
            await call.recv_message()
        await assert_no_leaks(server, channel)
        assert call.status is Status.CANCELLED


async def open_bidirectional(stub):
    call = stub.chat()
    await call.recv_message()
    return call


async def open_entered(stub):
    call = await stub.chat().__aenter__()
    await call.recv_message()
    return call


async def open_with_iterable(stub):
    call = stub.chat([b""])
    await anext(call)
    return call


async def open_server_stream(stub):
    call = stub.count(b"")
    await anext(call)
    return call


async def open_client_stream(stub):
    call = stub.channel.request("/test.Echo/Sum", Cardinality.STREAM_UNARY, bytes, bytes)
    await call.send_message(b"1")
    return call


async def open_unary(stub):
    call = stub.channel.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes)
    await call.send_message(b"1")
    return call


OPENERS = [
    open_bidirectional,
    open_entered,
    open_with_iterable,
    open_server_stream,
    open_client_stream,
    open_unary,
]


@pytest.mark.parametrize("interceptors", [[], [CallLogging()]])
@pytest.mark.parametrize("open_call", OPENERS)
async def test_dropped_call_is_released_without_the_cycle_collector(open_call, interceptors):
    async with in_memory(Feed(), interceptors=interceptors) as (server, channel, stub):
        gc.disable()
        try:
            await open_call(stub)
            await assert_no_leaks(server, channel, seconds=5)
        finally:
            gc.enable()


@pytest.mark.parametrize("open_call", OPENERS)
async def test_call_dropped_in_another_thread_is_closed_on_its_loop(open_call):
    threads = []

    async def watch(call, proceed):
        call.on_end(lambda *_: threads.append(threading.current_thread()))
        await proceed(call)

    def drop():
        holder.clear()
        if sys.implementation.name != "cpython":
            gc.collect()

    async with in_memory(Feed(), interceptors=[watch]) as (server, channel, stub):
        holder = [await open_call(stub)]
        thread = threading.Thread(target=drop)
        thread.start()
        thread.join()
        assert threads == []
        await assert_no_leaks(server, channel)
    assert threads == [threading.current_thread()]


async def test_complete_request_of_a_dropped_call_is_processed():
    importer = Importer(seconds=100)
    async with in_memory(importer, hang=1_000) as (server, channel, stub):
        await upload(stub.chat())
        await anyio.sleep(105)
        assert importer.committed == [b"a", b"b", b"c"]
        await assert_no_leaks(server, channel)


@pytest.mark.parametrize(("seconds", "committed"), [(20, [b"a", b"b", b"c"]), (100, None)])
async def test_call_that_is_dropped_after_its_first_reply_continues_for_30_seconds(seconds, committed):
    importer = Importer(seconds)
    async with in_memory(importer, hang=100) as (server, channel, stub):
        await upload(call := stub.chat())
        await call.recv_message()
        del call
        gc.collect()
        await anyio.sleep(31)
        assert importer.committed == committed
        await assert_no_leaks(server, channel)


@pytest.mark.slow
async def test_dropped_call_whose_response_never_ends_is_cancelled_after_ten_seconds():
    feed = Feed(interval=0.05)
    async with in_memory(feed, hang=100) as (server, channel, stub):
        await upload(stub.chat())
        await until(lambda: feed.running)
        gc.collect()
        await anyio.sleep(11)
        assert feed.running == 0
        await assert_no_leaks(server, channel)


async def test_call_dropped_after_its_channel_has_closed_reports_its_end():
    ends = []

    async def watch(call, proceed):
        call.on_end(lambda status, _: ends.append(status))
        await proceed(call)

    async with in_memory(Feed(), interceptors=[watch]) as (_, _, stub):
        call = await open_bidirectional(stub)
    del call
    await until(lambda: ends)
    assert ends == [Status.UNAVAILABLE]


@pytest.mark.parametrize("expires", [False, True])
async def test_ended_call_frees_its_stream_for_a_queued_call_before_it_is_closed(expires):
    async with (
        in_memory(settings=ServerSettings(max_concurrent_streams=1)) as (_, _, stub),
        stub.chat(timeout=2 if expires else None) as call,
        anyio.create_task_group() as tasks,
    ):
        await call.send_message(b"x")
        await call.recv_message()
        tasks.start_soon(stub.unary, b"queued")
        await anyio.sleep(1)
        if not expires:
            await call.end()
        await anyio.sleep(2)
        assert stub.channel.subchannel.waiting == 0
        await call.aclose()


@pytest.mark.parametrize("side", ["client", "server"])
async def test_receive_that_is_cancelled_in_a_hook_loses_no_message(side):
    async def slowly(call, proceed):
        async def hook(message):
            await anyio.sleep(1)
            return message

        call.on_receive(hook)
        await proceed(call)

    async def poll(stream):
        with anyio.move_on_after(0.5):
            return await stream.recv_message()
        return await stream.recv_message()

    class Polling(Echo):
        async def chat(self, stream):
            while (message := await poll(stream)) is not None:
                await stream.send_message(message)

    options = {"interceptors" if side == "client" else "server_interceptors": [slowly]}
    async with in_memory(Polling(), **options) as (_, _, stub), stub.chat() as call:
        await upload(call)
        assert [await poll(call) for _ in range(4)] == [b"a", b"b", b"c", None]


async def test_exit_that_gives_up_on_the_status_is_logged(caplog):
    caplog.set_level("DEBUG", "orbit_net.client")
    async with in_memory(Feed(1)) as (_, _, stub), stub.chat() as call:
        await call.end()
        await call.recv_message()
    assert "recv_trailing_metadata()" in caplog.text


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_cleanup_of_a_cancelled_request_generator_can_await_on_asyncio():
    events = []

    async def requests():
        try:
            yield b""
            await anyio.sleep_forever()
        finally:
            await anyio.sleep(0.5)
            events.append("cleaned")

    async with in_memory() as (_, _, stub), stub.chat(requests()) as replies:
        await anext(replies)
    assert events == ["cleaned"]


async def test_timeout_around_the_yield_of_a_request_generator_works_under_backpressure():
    class Late(Echo):
        async def sum(self, requests):
            await anyio.sleep(2)
            return [request async for request in requests][-1]

    async def requests():
        with anyio.move_on_after(1):
            while True:
                yield bytes(100_000)
        yield b"last"

    async with in_memory(Late()) as (_, _, stub):
        assert await stub.sum(requests()) == b"last"
