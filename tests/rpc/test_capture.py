"""A message is sent as it was passed, also if its send has to wait or runs in another thread."""

import threading
from contextlib import asynccontextmanager

import anyio
import pytest
from grpclib.const import Cardinality, Handler

from orbit_net import sync
from orbit_net.client import Channel, ChannelSettings, Stub
from orbit_net.codec import Codec
from orbit_net.errors import EncodeError, RpcError
from orbit_net.server import Server, ServerSettings
from orbit_net.status import Status
from support.habits import CHAT, UPLOAD, Block, Peer, path_of, with_hook
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

SIZE = 40_000
"""Two such messages fill a stream's queue."""
with_and_without_hook = pytest.mark.parametrize("interceptors", [(), (with_hook,)], ids=["plain", "with a hook"])


@asynccontextmanager
async def serving(handle, kind, *, client=(), server=()):
    class Service:
        def __mapping__(self):
            return {"/test.Capture/Run": Handler(handle, kind, Block, Block)}

    with anyio.fail_after(HANG):
        async with Server([Service()], settings=ServerSettings(stream_window=65_535), interceptors=server) as running:
            [address] = await running.listen("127.0.0.1:0")
            async with Channel(address, settings=ChannelSettings(stream_window=65_535), interceptors=client) as channel:
                yield channel


async def send_shared(send, count=8):
    """Send one message from several tasks, each of which fills it first."""
    message = Block()

    async def fill_and_send(number):
        message.data = bytes([number]) * SIZE
        await send(message)

    async with anyio.create_task_group() as tasks:
        for number in range(count):
            tasks.start_soon(fill_and_send, number)


@with_and_without_hook
async def test_tasks_that_share_a_request_each_send_their_own_content(interceptors):
    received = []

    async def handle(stream):
        received.extend([message.data[0] async for message in stream])

    async with serving(handle, CHAT, client=interceptors) as channel:
        async with channel.request("/test.Capture/Run", CHAT, Block, Block) as stream:
            await stream.send_request()
            await send_shared(stream.send_message)
            await stream.end()
            assert await stream.recv_message() is None
    assert sorted(received) == list(range(8))


@with_and_without_hook
async def test_tasks_that_share_a_response_each_send_their_own_content(interceptors):
    async def handle(stream):
        await send_shared(stream.send_message)

    async with serving(handle, CHAT, server=interceptors) as channel:
        replies = Stub(channel)._stream_stream("/test.Capture/Run", Block, Block, [])
        assert sorted([reply.data[0] async for reply in replies]) == list(range(8))


async def waiting(call, proceed):
    await anyio.lowlevel.checkpoint()
    await proceed(call)


async def repeating(call, proceed):
    await proceed(call)
    if await call.wait_for_status() is Status.UNAUTHENTICATED:
        call.metadata["again"] = "yes"
        await proceed(call)


@pytest.mark.parametrize("interceptors", [(), (waiting,), (waiting, with_hook), (repeating,)])
async def test_concurrent_unary_calls_that_share_a_request_each_send_their_own_content(interceptors):
    received = []

    async def handle(stream):
        message = await stream.recv_message()
        if repeating in interceptors and "again" not in stream.metadata:
            stream.abort(Status.UNAUTHENTICATED)
        received.append(message.data[0])
        await stream.send_message(Block())

    async with serving(handle, Cardinality.UNARY_UNARY, client=interceptors) as channel:
        for _ in range(2):  # while connecting, and once connected
            await send_shared(lambda message: Stub(channel)._unary_unary("/test.Capture/Run", message, Block))
            assert sorted(received) == list(range(8))
            received.clear()


@pytest.mark.parametrize(("restores", "expected"), [(False, [b"x", b"xx", b"xxx"]), (True, [b"x"] * 3)])
async def test_repeated_call_keeps_what_an_interceptor_has_changed_in_its_request(restores, expected):
    received = []
    stamped = []

    async def handle(stream):
        received.append((await stream.recv_message()).data)
        if len(received) % 3:
            stream.abort(Status.UNAVAILABLE)
        await stream.send_message(Block())

    async def three_times(call, proceed):
        for _ in range(3):
            await proceed(call)
            await call.wait_for_status()
            if restores:
                stamped.pop().data = b""

    async def stamp(message):
        message.data += b"x"
        stamped.append(message)
        return message

    async def stamping(call, proceed):
        call.on_send(stamp)
        await proceed(call)

    async with serving(handle, Cardinality.UNARY_UNARY, client=[three_times, stamping]) as channel:
        for _ in range(2):  # while connecting, and once connected
            await Stub(channel)._unary_unary("/test.Capture/Run", Block(), Block)
    assert received == expected * 2


def upload(messages, **options):
    peer = Peer()
    with peer.serving() as port, sync.Channel(f"127.0.0.1:{port}", **options) as channel:
        sync.Stub(channel)._stream_unary(path_of(UPLOAD), messages, Block, Block)
    return peer.received


def test_hook_gets_the_original_of_an_unchanged_message():
    messages = [Block(bytes([number]) * SIZE) for number in range(8)]
    seen = []

    async def see(message):
        seen.append(message)
        return message

    async def interceptor(call, proceed):
        call.on_send(see)
        await proceed(call)

    async def handle(stream):
        async for _ in stream:
            pass

    async def send():
        async with serving(handle, CHAT, client=[interceptor]) as channel:
            async with channel.request("/test.Capture/Run", CHAT, Block, Block) as stream:
                for message in messages:
                    await stream.send_message(message)
                await stream.end()

    upload(iter(messages), interceptors=[interceptor])
    anyio.run(send)
    assert seen == messages * 2


async def reading_replies(call, proceed):
    async def read(reply):
        return reply

    call.on_receive(read)
    await proceed(call)


@pytest.mark.parametrize("interceptors", [(), (waiting,), (reading_replies,)])
def test_blocking_generator_runs_ahead_of_a_call_without_hooks(interceptors):
    threads = []

    class Watched(bytearray):
        def __bytes__(self):
            threads.append(threading.get_ident())
            return b"x"

    assert upload((Block(Watched()) for _ in range(100)), interceptors=interceptors) == [b"x"] * 100
    assert len(threads) == 100
    assert set(threads[1:]) == {threading.get_ident()}


def test_own_codec_encodes_each_message_once_and_on_the_event_loop():
    threads = []

    class Counting(Codec):
        def encode(self, message, message_type):
            threads.append(threading.get_ident())
            return super().encode(message, message_type)

    def reusing():
        message = Block()
        for number in range(50):
            message.data = bytes([number])
            yield message

    assert upload(reusing(), codec=Counting()) == [bytes([number]) for number in range(50)]
    assert len(threads) == 50
    assert threading.get_ident() not in threads


def test_blocking_generator_whose_message_is_invalid_or_too_large_fails_the_call():
    with pytest.raises(EncodeError):
        upload(iter([Block(), Block(), "text", object()]))
    with pytest.raises(RpcError) as caught:
        upload(iter([Block(), Block(bytes(11)), Block()]), settings=ChannelSettings(max_send_message=10))
    assert caught.value.status is Status.RESOURCE_EXHAUSTED
