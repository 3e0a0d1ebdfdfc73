"""A handler that takes smaller messages than its server."""

import anyio
import pytest
from anyio.lowlevel import checkpoint

from orbit_net.client import ChannelSettings
from orbit_net.errors import RpcError
from orbit_net.status import Status
from support.echo import Echo, running
from support.memory import in_memory

pytestmark = [pytest.mark.anyio, pytest.mark.once]


class Frugal(Echo):
    """Takes 100,000 bytes, once it has seen a first message if it is told to."""

    def __init__(self, *, late=False):
        self.late = late
        self.sizes = []

    async def chat(self, stream):
        if self.late:
            await stream.recv_message()
        stream.limit_messages(100_000)
        async for message in stream:
            assert stream.message_size == len(message)
            self.sizes.append(len(message))
            await stream.send_message(b"taken")


@pytest.mark.parametrize("compression", [None, "gzip"])
@pytest.mark.parametrize("late", [False, True])
async def test_handler_can_lower_the_message_size_limit_for_its_own_call(compression, late):
    service = Frugal(late=late)
    async with running(service, channel_settings=ChannelSettings(compression=compression)) as (_, _, stub):
        with pytest.raises(RpcError) as caught:
            async with stub.chat() as stream:
                if late:
                    await stream.send_message(b"x" * 200_000)
                for _ in range(2):
                    await stream.send_message(b"x" * 100_000)
                    assert await stream.recv_message() == b"taken"
                await stream.send_message(b"x" * 100_001)
                await stream.recv_message()
        assert caught.value.status is Status.RESOURCE_EXHAUSTED
        assert "limit of 100000" in caught.value.message
        assert len(await stub.unary(b"x" * 200_000)) == 200_000
    assert service.sizes == [100_000, 100_000]


async def test_lowered_size_limit_rejects_a_partly_received_message():
    class Late(Frugal):
        async def chat(self, stream):
            while not stream._call_state.stream.connection.wire.streams[stream._call_state.stream.id].deframer.missing:
                await checkpoint()
            await super().chat(stream)

    async with running(Late()) as (_, _, stub):
        with pytest.raises(RpcError) as caught:
            async with stub.chat() as stream:
                await stream.send_message(b"x" * 3_000_000)
                await stream.recv_message()
        assert caught.value.status is Status.RESOURCE_EXHAUSTED


async def test_limit_applies_to_a_message_that_has_arrived_before_it_was_set():
    class Late(Echo):
        async def chat(self, stream):
            await anyio.wait_all_tasks_blocked()
            stream.limit_messages(10)
            await stream.send_message(await stream.recv_message())

    async with in_memory(Late()) as (_, _, stub), stub.chat() as stream:
        await stream.send_message(b"x" * 11, end=True)
        with pytest.raises(RpcError, match="limit of 10 bytes"):
            await stream.recv_message()
