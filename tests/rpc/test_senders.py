"""A send waits for room on its own stream and then queues, on clients and servers."""

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.server import Server
from support.echo import Echo, EchoStub, RawCodec
from support.memory import in_memory
from support.settle import assert_no_leaks, turns

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


async def transfer(side, produce):
    """Run ``produce(stream, paused)`` on one side. The other starts to read when ``paused`` is set."""
    paused, arrived = anyio.Event(), []

    async def consume(stream):
        await paused.wait()
        arrived.extend([message[0] async for message in stream])

    class Peer(Echo):
        async def chat(self, stream):
            await (produce(stream, paused) if side == "server" else consume(stream))

    async with in_memory(Peer()) as (server, channel, stub):
        async with stub.chat() as call:
            await call.send_request()
            await (produce(call, paused) if side == "client" else consume(call))
        await assert_no_leaks(server, channel)
    return arrived


def end_of(stream):
    return stream.end() if hasattr(stream, "end") else stream.send_trailing_metadata()


@pytest.mark.parametrize("side", ["client", "server"])
async def test_sends_that_time_out_are_not_delivered_and_the_stream_stays_usable(side):
    returned = []

    async def produce(stream, paused):
        for number in range(20):
            with anyio.move_on_after(0.1):
                await stream.send_message(bytes([number]) * 100_000)
                returned.append(number)
        paused.set()
        await stream.send_message(b"\xff")
        await end_of(stream)

    assert await transfer(side, produce) == [*returned, 255]
    assert len(returned) == 4


@pytest.mark.parametrize("side", ["client", "server"])
async def test_waiting_sends_keep_their_order_and_precede_the_end(side):
    async def produce(stream, paused):
        async with anyio.create_task_group() as tasks:
            for number in range(12):
                tasks.start_soon(stream.send_message, bytes([number]) * (10 if number % 2 else 200_000))
                await turns(2)
            paused.set()
            await end_of(stream)

    assert await transfer(side, produce) == list(range(12))


@pytest.mark.parametrize("anyio_backend", ["trio"])
async def test_handler_that_waits_for_room_is_not_woken_before_it_has_suspended():
    """On a socket, the end of a handler's step writes inline, which makes room."""
    import trio

    class Watch(trio.abc.Instrument):
        running, early = None, 0

        def before_task_step(self, task):
            self.running = task

        def task_scheduled(self, task):
            self.early += task is self.running and task.coro.cr_running

    class Feed(Echo):
        async def count(self, _):
            for _ in range(100):
                yield bytes(5_000)

    trio.lowlevel.add_instrument(watch := Watch())
    async with Server([Feed()], codec=RawCodec()) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec()) as channel:
            for _ in range(3):
                assert len([reply async for reply in EchoStub(channel).count(b"")]) == 100
    trio.lowlevel.remove_instrument(watch)
    assert watch.early == 0


@pytest.mark.slow
async def test_paused_readers_do_not_hold_up_large_replies_of_other_calls():
    class Files(Echo):
        async def count(self, request):
            while True:
                yield bytes(int(request))

    async with in_memory(Files()) as (_, _, stub):
        paused = [await stub.count(size).__aenter__() for size in [b"3000000"] * 2 + [b"100000"] * 20]
        await anyio.sleep(1)
        assert len(await stub.unary(bytes(1_000_000), timeout=1)) == 1_000_000
        assert len(await anext(paused[0])) == 3_000_000
