"""Channels whose connections go when nobody calls, and come back. On virtual time."""

import anyio
import pytest

from orbit_net.client import ChannelSettings, Connectivity
from orbit_net.server import LifeSettings, ServerSettings
from orbit_net.testing import virtual_time
from support.memory import in_memory
from support.settle import assert_no_leaks, connections_of, turns, until

pytestmark = pytest.mark.anyio

IDLE = ChannelSettings(idle_timeout=0.05)


async def test_an_idle_channel_closes_its_connection_and_comes_back():
    """READY → IDLE without an error; the next call makes a new connection."""
    async with virtual_time(), in_memory(channel_settings=IDLE) as (server, channel, stub):
        for connects in (1, 2, 3):
            assert await stub.unary(b"x") == b"x"
            assert channel.subchannel._connector.connects == connects
            await until(lambda: channel.state is Connectivity.IDLE)
            await until(lambda: not connections_of(channel) and not connections_of(server))
        await assert_no_leaks(server, channel)


async def test_calls_that_begin_while_the_connection_goes_idle():
    """Whenever a call begins, it succeeds."""
    async with virtual_time(), in_memory(channel_settings=IDLE) as (_, channel, stub):
        for number in range(36):
            assert await stub.unary(b"%d" % number) == b"%d" % number
            await anyio.sleep(number % 12 / 200)
        assert channel.subchannel._connector.connects > 1


@pytest.mark.parametrize("age", [{"max_idle": 0.05}, {"max_age": 0.05}])
async def test_calls_that_begin_while_the_server_lets_go(age):
    """Neither idleness nor age of a server's connections loses a call."""
    settings = ServerSettings(life=LifeSettings(**age))
    async with virtual_time(), in_memory(settings=settings) as (_, channel, stub):
        for number in range(36):
            assert await stub.unary(b"%d" % number) == b"%d" % number
            await anyio.sleep(number % 12 / 200)
        assert channel.subchannel._connector.connects > 1


async def test_a_deadline_after_the_answer_does_nothing():
    """When the answer is there, the passing of the deadline does not spoil it."""
    async with virtual_time(), in_memory() as (server, channel, stub):
        async with stub.chat(timeout=10.0) as call:
            await call.send_message(b"x")
            await call.end()
            await until(lambda: call._call.stream.ended)
            assert await call.recv_message() == b"x"
            assert await call.recv_message() is None
            await anyio.sleep_until(call._call.deadline)
            await turns(5)
            assert await call.recv_message() is None
        await assert_no_leaks(server, channel)
