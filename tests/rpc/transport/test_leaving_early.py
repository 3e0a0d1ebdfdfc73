"""A client that takes what it wants and leaves, over and over, disturbs nothing on its connection."""

import anyio
import pytest
from grpclib.const import Cardinality

from support.echo import Echo
from support.memory import in_memory
from support.settle import assert_no_leaks, connections_of

pytestmark = pytest.mark.anyio

LEAVING = 400
"""Twice the resets that are borne while no time passes."""


class Watching(Echo):
    """Replies once, and has nothing more to say for a long time."""

    async def count(self, request):
        yield b"first"
        await anyio.sleep_forever()


@pytest.mark.slow
@pytest.mark.parametrize("how", ["leave", "cancel"])
async def test_the_first_reply_and_away(how):
    """The long call beside hundreds of them gets every reply."""
    async with in_memory(Watching()) as (server, channel, stub):
        await stub.unary(b"x")
        [connection] = connections_of(server)
        connection.wire.guard._resets.rate = 0.0  # a slow machine gets no more than a fast one
        async with channel.request("/test.Echo/Chat", Cardinality.STREAM_STREAM, bytes, bytes) as long:
            for number in range(LEAVING):
                async with channel.request("/test.Echo/Count", Cardinality.UNARY_STREAM, bytes, bytes) as short:
                    await short.send_message(b"", end=True)
                    assert await short.recv_message() == b"first"
                    if how == "cancel":
                        await short.cancel()
                if number % 10 == 0:
                    await long.send_message(b"%d" % number)
                    assert await long.recv_message() == b"%d" % number
            await long.end()
            assert await long.recv_message() is None
        assert connection.wire.failure is None
        await assert_no_leaks(server, channel)
