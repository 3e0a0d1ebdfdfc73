"""The client stays usable when a public coroutine is cancelled at any checkpoint."""

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.server import Server
from support.checkpoints import at_every_checkpoint
from support.echo import Echo, EchoStub, RawCodec
from support.memory import MemoryConnector, in_memory
from support.settle import assert_no_leaks, connections_of

pytestmark = [pytest.mark.anyio, pytest.mark.once]


class Talkative(Echo):
    """Sends headers and two messages before it echoes, and a trailer."""

    async def chat(self, stream):
        await stream.send_initial_metadata(metadata={"x-first": "1"})
        async for message in stream:
            await stream.send_message(message)


@pytest.fixture(params=["warm", "cold"])
def every(request):
    """Run a scenario with a fresh server and channel for each cut: connected already, or not.

    Afterwards a call on the same channel must succeed on a usable connection, and nothing may be left.
    """

    async def run(scenario, least=1):
        async def one(knife):
            async with in_memory(Talkative()) as (server, channel, stub):
                if request.param == "warm":
                    await stub.unary(b"warm")
                await scenario(knife, stub)
                assert await stub.unary(b"after") == b"after"
                await assert_no_leaks(server, channel)
                assert channel.subchannel._connector.connects == 1
                assert len(connections_of(channel)) == 1

        return await at_every_checkpoint(one, least=least)

    return run


async def finish(call, sent=0):
    """Use a call that was disturbed: another message goes there and back, and the call ends well."""
    await call.send_message(b"more")
    replies = [await call.recv_message() for _ in range(sent + 1)]
    assert replies[-1] == b"more"
    await call.end()
    assert await call.recv_message() is None


@pytest.mark.slow
async def test_call_stays_usable_after_cancelled_send_request(every):
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await knife(call.send_request)
            await finish(call)

    await every(scenario, least=0)


async def test_cancelled_send_message_sends_once_or_not_at_all(every):
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await knife(call.send_message, b"first")
            await finish(call, sent=call._sent)

    await every(scenario, least=0)


@pytest.mark.slow
async def test_send_cancelled_under_backpressure_sends_nothing(every):
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await call.send_message(b"x" * 500_000)
            await knife(call.send_message, b"y")
            await call.send_message(b"more")
            assert await call.recv_message() == b"x" * 500_000
            if not knife.cut:
                assert await call.recv_message() == b"y"
            assert await call.recv_message() == b"more"
            await call.end()
            assert await call.recv_message() is None

    await every(scenario)


async def test_end_half_closes_the_request_even_in_a_cancelled_scope(every):
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await call.send_message(b"x")
            await knife(call.end)
            assert await call.recv_message() == b"x"
            assert await call.recv_message() is None

    await every(scenario, least=0)


@pytest.mark.slow
async def test_cancelled_recv_initial_metadata_can_be_repeated(every):
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await knife(call.recv_initial_metadata)
            await call.recv_initial_metadata()
            assert call.initial_metadata == {"x-first": "1"}
            await finish(call)

    await every(scenario)


@pytest.mark.slow
async def test_cancelled_client_recv_message_loses_no_message(every):
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await call.send_message(b"1")
            await call.send_message(b"2")
            got = await knife(call.recv_message)
            assert got in (None, b"1")
            expected = [b"1", b"2"] if got is None else [b"2"]
            assert [await call.recv_message() for _ in expected] == expected
            await finish(call)

    await every(scenario)


@pytest.mark.slow
async def test_cancelled_wait_for_end_of_response_can_be_repeated(every):
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await call.send_request(end=True)
            await knife(call.recv_message)
            assert await call.recv_message() is None

    await every(scenario)


@pytest.mark.slow
async def test_cancelled_recv_trailing_metadata_can_be_repeated(every):
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await call.send_message(b"x")
            await call.end()
            await knife(call.recv_trailing_metadata)
            await call.recv_trailing_metadata()
            assert call.trailing_metadata == {}

    await every(scenario)


@pytest.mark.slow
async def test_cancelled_receive_loses_no_message_with_a_background_sender(every):
    async def scenario(knife, stub):
        async with stub.chat() as call:
            call.start_sender([b"1", b"2", b"3"])
            got = await knife(call.recv_message)
            rest = [message async for message in call]
            assert ([got] if got else []) + rest == [b"1", b"2", b"3"]

    await every(scenario)


@pytest.mark.slow
async def test_call_is_released_if_cancelled_while_exiting_its_block(every):
    async def scenario(knife, stub):
        arm = anyio.Event()

        async def block():
            async with stub.chat() as call:
                await call.send_message(b"x")
                await call.end()
                arm.set()

        await knife(block, arm=arm)

    await every(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["unary", "sum", "count", "chat"])
async def test_channel_stays_usable_after_a_call_is_cancelled_at_any_checkpoint(every, kind):
    async def requests():
        yield b"1"
        yield b"2"

    async def run(stub):
        if kind == "unary":
            return await stub.unary(b"x")
        if kind == "sum":
            return await stub.sum(requests())
        if kind == "count":
            async with stub.count(b"3") as replies:
                return [message async for message in replies]
        async with stub.chat() as call:
            for number in (b"1", b"2"):
                await call.send_message(number)
                assert await call.recv_message() == number
            await call.end()
        return "done"

    async def scenario(knife, stub):
        result = await knife(run, stub)
        if not knife.cut:
            assert result == {"unary": b"x", "sum": b"3", "count": [b"0", b"1", b"2"], "chat": "done"}[kind]

    await every(scenario, least=3)


@pytest.mark.slow
async def test_cancelled_response_stream_step_loses_no_message(every):
    async def scenario(knife, stub):
        replies = stub.count(b"3")
        first = await knife(replies.__anext__)
        rest = [message async for message in replies]
        assert ([first] if first else []) + rest == [b"0", b"1", b"2"]

    await every(scenario)


@pytest.mark.slow
async def test_cancelling_the_connecting_caller_does_not_fail_other_callers(every):
    async def scenario(knife, stub):
        async with anyio.create_task_group() as tasks:
            replies = []

            async def other():
                replies.append(await stub.unary(b"other"))

            async def first():
                tasks.start_soon(other)
                await stub.unary(b"first")

            await knife(first)
        assert replies == [b"other"]

    await every(scenario)


@pytest.mark.slow
async def test_cancelled_channel_exit_leaks_no_connection():
    async def one(knife):
        arm = anyio.Event()
        async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
            network = MemoryConnector(tasks, server.serve_stream)
            channel = Channel("memory:1", codec=RawCodec(), connector=network)

            async def block():
                async with channel:
                    call = EchoStub(channel).chat()
                    await call.send_message(b"x")
                    await call.recv_message()
                    arm.set()

            await knife(block, arm=arm)
            assert not connections_of(channel)
            server.close()
            await server.wait_closed()
            await assert_no_leaks(server)

    assert await at_every_checkpoint(one) >= 1
