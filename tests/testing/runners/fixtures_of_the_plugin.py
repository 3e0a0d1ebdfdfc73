"""What the fixtures for pytest do, whoever runs the tests; ``test_plugin.py`` has them run."""

import time

import anyio
import pytest

from orbit_net.client import Channel, Connectivity
from support.echo import Echo, EchoStub, RawCodec

HOUR = 3_600.0

opened = []


@pytest.fixture
async def stub(channel_for):
    """A fixture of the user's, who has something to say when it ends."""
    channel = await channel_for([Echo()], codec=RawCodec())
    opened.append(channel)
    yield EchoStub(channel)
    assert await EchoStub(channel).unary(b"bye") == b"bye"


async def test_channel_for_fixture_returns_an_open_channel(channel_for):
    """It is there as soon as it is awaited."""
    channel = await channel_for([Echo()], RawCodec())
    opened.append(channel)
    assert await EchoStub(channel).unary(b"x") == b"x"


async def test_channel_of_a_fixture_works_beside_one_opened_by_the_test(stub, channel_for):
    """It lives as long as the fixture, beside others."""
    other = await channel_for([Echo()], codec=RawCodec())
    opened.append(other)
    assert await stub.unary(b"x") == await EchoStub(other).unary(b"x") == b"x"


async def test_server_fixture_serves_on_loopback(server):
    """It listens on this machine."""
    target = await server([Echo()], codec=RawCodec())
    assert target.startswith("127.0.0.1:")
    async with Channel(target, codec=RawCodec()) as channel:
        assert await EchoStub(channel).unary(b"x") == b"x"


async def test_virtual_time_fixture_skips_long_sleeps(virtual_time, stub):
    """The test waits for hours, and nobody else does."""
    began, really = anyio.current_time(), time.monotonic()
    await anyio.sleep(HOUR)
    assert await stub.unary(b"x") == b"x"
    assert round((anyio.current_time() - began) / HOUR, 3) == 1
    assert time.monotonic() - really < HOUR / 10


class TestMethods:
    """Tests may be methods."""

    async def test_virtual_time_fixture_skips_long_sleeps(self, virtual_time):
        """As functions are."""
        assert isinstance(self, TestMethods)
        await anyio.sleep(HOUR)


def test_virtual_time_fixture_fails_in_a_synchronous_test(request):
    """A test without an event loop is told so."""
    with pytest.raises(pytest.fail.Exception, match="async tests"):
        request.getfixturevalue("virtual_time")


def test_channel_for_fixture_fails_under_a_manual_trio_run(channel_for):
    """Nobody could close what is opened there, and the test is told how to have it closed."""
    trio = pytest.importorskip("trio")
    with pytest.raises(pytest.fail.Exception, match="mark the test"):
        trio.run(channel_for, [Echo()])


def test_channels_from_fixtures_are_closed_after_their_tests():
    """What the tests before have opened has ended with them."""
    assert len(opened) >= 4
    assert {channel.state for channel in opened} == {Connectivity.SHUTDOWN}
