"""Hedged calls stay usable when an operation is cancelled at any checkpoint."""

import pytest

from support.checkpoints import at_every_checkpoint
from support.echo import Echo
from support.memory import in_memory
from support.settle import assert_no_leaks

pytestmark = [pytest.mark.slow, pytest.mark.anyio, pytest.mark.once]

# Three attempts sent together: there is more than one of everything at once.
HEDGED = {"methodConfig": [{"name": [{}], "hedgingPolicy": {"maxAttempts": 3, "hedgingDelay": "0s"}}]}


@pytest.fixture(params=["warm", "cold"])
def every(request):
    """Run a scenario with a fresh server and channel for each cut: connected already, or not."""

    async def run(scenario, least=1):
        async def one(knife):
            async with in_memory(Echo(), service_config=HEDGED) as (server, channel, stub):
                if request.param == "warm":
                    await stub.unary(b"warm")
                await scenario(knife, stub)
                assert await stub.unary(b"after") == b"after"
                await assert_no_leaks(server, channel)
                assert channel.retries.budget.used == 0
                assert not channel.retries._delays

        return await at_every_checkpoint(one, least=least)

    return run


async def finish(call, sent):
    """Use a call that was disturbed: another message goes there and back, and the call ends well."""
    await call.send_message(b"more")
    replies = [await call.recv_message() for _ in range(sent + 1)]
    assert replies[-1] == b"more"
    await call.end()
    assert await call.recv_message() is None


async def test_hedged_unary_call_cancelled_at_any_checkpoint_leaks_nothing(every):
    async def scenario(knife, stub):
        assert await knife(stub.unary, b"x") in (None, b"x")

    await every(scenario)


async def test_hedged_server_stream_cancelled_at_any_checkpoint_leaks_nothing(every):
    async def scenario(knife, stub):
        async def collect():
            async with stub.count(b"3") as replies:
                return [reply async for reply in replies]

        assert await knife(collect) in (None, [b"0", b"1", b"2"])

    await every(scenario)


async def test_cancelled_hedged_send_sends_once_or_not_at_all(every):
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await knife(call.send_message, b"first")
            await finish(call, call._sent)

    await every(scenario, least=0)


async def test_hedged_call_survives_a_cancelled_send_after_its_buffer_overflowed(every):
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await call.send_request()
            await call.send_message(b"x" * 300_000)
            await knife(call.send_message, b"y")
            await finish(call, 2 - knife.cut)

    await every(scenario)


async def test_cancelled_hedged_receive_loses_no_message(every):
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await call.send_message(b"1")
            await call.send_message(b"2")
            got = await knife(call.recv_message)
            expected = [b"1", b"2"] if got is None else [b"2"]
            assert [await call.recv_message() for _ in expected] == expected
            await finish(call, 0)

    await every(scenario)


async def test_cancelled_hedged_recv_initial_metadata_can_be_repeated(every):
    async def scenario(knife, stub):
        async with stub.chat() as call:
            await call.send_message(b"1")
            await knife(call.recv_initial_metadata)
            await call.recv_initial_metadata()
            assert call.initial_metadata is not None
            await finish(call, 1)

    await every(scenario)


async def test_hedged_call_cancelled_while_exiting_its_block_leaks_nothing(every):
    async def scenario(knife, stub):
        async def block():
            async with stub.chat() as call:
                await call.send_message(b"1", end=True)

        await knife(block)

    await every(scenario)
