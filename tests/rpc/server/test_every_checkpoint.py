"""The server stays usable when a public coroutine is cancelled at any checkpoint."""

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.server import Server
from support.checkpoints import Canceller, at_every_checkpoint
from support.echo import Echo, EchoStub, RawCodec
from support.memory import MemoryConnector, in_memory
from support.settle import assert_no_leaks, turns, until

pytestmark = [pytest.mark.anyio, pytest.mark.once]

NEVER_ENDS = 25


async def check(target):
    """Call the server at ``target``."""
    async with Channel(target, codec=RawCodec()) as channel:
        assert await EchoStub(channel).unary(b"x") == b"x"


async def for_a_while(scenario):
    """Cut what does not end by itself at each of its first steps."""
    for ticks in range(NEVER_ENDS):
        knife = Canceller(ticks)
        await scenario(knife)
        assert knife.cut


async def test_server_can_listen_again_after_a_cancelled_listen():
    async def one(knife):
        async with Server([Echo()], codec=RawCodec()) as server:
            await knife(server.listen, "127.0.0.1:0")
            [target] = await server.listen("127.0.0.1:0")
            await check(target)

    await at_every_checkpoint(one, least=0)


@pytest.mark.slow
async def test_server_stays_usable_after_a_cancelled_serve(socket_folder):
    async def one(knife):
        async with Server([Echo()], codec=RawCodec()) as server:
            await knife(server.serve, f"unix:{socket_folder}/s")
            [target] = await server.listen("127.0.0.1:0")
            await check(target)

    await for_a_while(one)


async def test_server_keeps_listening_after_the_task_that_started_serve_is_cancelled():
    async with Server([Echo()], codec=RawCodec()) as server:
        async with anyio.create_task_group() as tasks:
            [target] = await tasks.start(server.serve, "127.0.0.1:0")
            await check(target)
            tasks.cancel_scope.cancel()
        await check(target)


@pytest.mark.slow
async def test_cancelled_wait_closed_can_be_repeated():
    async def one(knife):
        async with Server([Echo()], codec=RawCodec()) as server:
            [target] = await server.listen("127.0.0.1:0")
            await knife(server.wait_closed)
            await check(target)
            server.close()
            await server.wait_closed()

    await for_a_while(one)


@pytest.mark.slow
async def test_cancelled_serve_stream_closes_only_its_own_connection():
    async def one(knife):
        async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:

            async def accept(stream):
                if knife.used:
                    await stream.aclose()
                else:
                    await knife(server.serve_stream, stream)

            network = MemoryConnector(tasks, accept)
            async with Channel("memory:1", codec=RawCodec(), connector=network) as channel:
                with pytest.raises(RpcError):
                    while True:
                        await EchoStub(channel).unary(b"x")
                await until(lambda: not server._connections)
                await assert_no_leaks(server)
                other = MemoryConnector(tasks, server.serve_stream)
                async with Channel("memory:2", codec=RawCodec(), connector=other) as second:
                    assert await EchoStub(second).unary(b"x") == b"x"
            tasks.cancel_scope.cancel()

    await for_a_while(one)


@pytest.mark.slow
@pytest.mark.parametrize("busy", [False, True])
async def test_cancelled_drain_lets_open_calls_finish_and_the_server_close(busy):
    async def one(knife):
        async with in_memory() as (server, channel, stub):
            async with stub.chat() as call:
                await call.send_message(b"x")
                await call.recv_message()
                if not busy:
                    await call.end()
                    await call.recv_message()
                await knife(server.drain, grace=30)
                if busy and knife.cut:
                    await call.send_message(b"more")
                    assert await call.recv_message() == b"more"
                    await call.end()
                    assert await call.recv_message() is None
                else:
                    call.close()
            await turns(20)
            server.close()
            await server.wait_closed()
            with pytest.raises(RpcError):
                await stub.unary(b"x")
            await assert_no_leaks(server, channel)

    if busy:
        await for_a_while(one)
    else:
        await at_every_checkpoint(one)


@pytest.mark.slow
async def test_cancelled_server_exit_still_ends_all_handlers():
    ended = []

    class Endless(Echo):
        async def chat(self, stream):
            await stream.send_message(b"x")
            try:
                await anyio.sleep_forever()
            finally:
                ended.append(1)

    async def one(knife):
        arm = anyio.Event()
        ended.clear()
        async with anyio.create_task_group() as tasks:
            server = Server([Endless()], codec=RawCodec())
            network = MemoryConnector(tasks, server.serve_stream)
            async with Channel("memory:1", codec=RawCodec(), connector=network) as channel:

                async def block():
                    async with server:
                        await server.listen("127.0.0.1:0")
                        call = EchoStub(channel).chat()
                        await call.send_request()
                        await call.recv_message()
                        arm.set()

                await knife(block, arm=arm)
                assert ended == [1]
                assert server._handler_pool.busy == 0
            tasks.cancel_scope.cancel()

    await at_every_checkpoint(one)


class Disturbed(Echo):
    """Handlers whose operations are cancelled by ``knife``."""

    def __init__(self, knife):
        self.knife = knife

    def __mapping__(self):
        mapping = super().__mapping__()
        path = "/test.Echo/Unary"
        return mapping | {path: mapping[path]._replace(func=self.disturbed)}

    async def disturbed(self, stream):
        first = await self.knife(stream.recv_message)
        if first is None:
            first = await stream.recv_message()
        await stream.send_message(first)

    async def chat(self, stream):
        if self.knife.ticks % 2:
            await stream.send_initial_metadata()
        async for message in stream:
            if message == b"receive":
                got = await self.knife(stream.recv_message)
                await stream.send_message(b"nothing" if got is None else got)
            elif message == b"send":
                await stream.send_message(b"x" * 400_000)
                await self.knife(stream.send_message, b"y" * 300_000)
                await stream.send_message(b"after")
            else:
                await stream.send_message(message)


async def disturb(scenario, least=1):
    """Run ``scenario(knife, stub)`` with a service that is cut at every checkpoint."""

    async def one(knife):
        async with in_memory(Disturbed(knife)) as (server, channel, stub):
            await scenario(knife, stub)
            assert [m async for m in stub.count(b"2")] == [b"0", b"1"]
            await assert_no_leaks(server, channel)

    return await at_every_checkpoint(one, least=least)


async def test_handler_can_repeat_a_cancelled_receive_of_a_unary_request():
    async def scenario(knife, stub):
        async with stub.chat() as other:  # so that the message does not come with the headers
            await other.send_message(b"x")
            assert await other.recv_message() == b"x"
            await other.end()
        assert await stub.unary(b"request") == b"request"

    await disturb(scenario, least=0)


@pytest.mark.slow
async def test_cancelled_handler_receive_loses_no_streamed_message():
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await call.send_message(b"receive")
            await turns(knife.ticks + 5)
            await call.send_message(b"late")
            await call.end()
            replies = [message async for message in call]
            assert replies in ([b"late"], [b"nothing", b"late"])
            assert (len(replies) == 2) == knife.cut

    for ticks in range(12):
        knife = Canceller(ticks)
        async with in_memory(Disturbed(knife)) as (server, channel, stub):
            await scenario(knife, stub)
            assert knife.cut
            await assert_no_leaks(server, channel)


@pytest.mark.slow
async def test_reply_cancelled_under_backpressure_is_not_sent():
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await call.send_message(b"send")
            await call.end()
            assert [len(message) async for message in call] == [400_000, *[300_000] * (not knife.cut), 5]

    await disturb(scenario)
