"""An exit that has waited 30 s for the status logs one warning, and ends as it would without it."""

import logging

import anyio
import pytest
from grpclib.const import Cardinality
from grpclib.exceptions import GRPCError

from orbit_net.errors import RpcError
from orbit_net.grpclib.client import Channel as GrpclibChannel
from orbit_net.status import Status
from support.echo import Echo, EchoStub
from support.memory import in_memory
from support.settle import assert_no_leaks

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

HANG = 1_000


class Slow(Echo):
    """Replies once, and ends with ``status`` after ``seconds``."""

    def __init__(self, seconds, status=Status.OK):
        self.seconds = seconds
        self.status = status

    async def chat(self, stream):
        await stream.send_message(b"")
        await anyio.sleep(self.seconds)
        if self.status is not Status.OK:
            raise GRPCError(self.status)

    async def sum(self, stream):
        await anyio.sleep(self.seconds)
        return b""


@pytest.fixture
def warned_at(caplog):
    """The event loop's time at each warning. Each must name the method and the remedy."""

    class Times(logging.Handler):
        def emit(self, record):
            times.append(anyio.current_time())

    times = []
    handler = Times(logging.WARNING)
    logger = logging.getLogger("orbit_net.client")
    logger.addHandler(handler)
    yield times
    logger.removeHandler(handler)
    for record in caplog.get_records("call"):
        if record.levelno >= logging.WARNING:
            assert "/test.Echo/" in record.getMessage()
            assert "aclose()" in record.getMessage()


async def leave_unread(channel):
    async with EchoStub(channel).chat() as call:
        await call.send_message(b"", end=True)
    return call.status


async def leave_after_a_reply(channel, timeout=200):
    async with EchoStub(channel).chat(timeout=timeout) as call:
        await call.send_message(b"", end=True)
        await call.recv_message()
    return call.status


async def leave_with_the_grpclib_api(channel):
    return await leave_after_a_reply(GrpclibChannel.over(channel), timeout=None)


async def leave_an_upload(channel):
    async with channel.request("/test.Echo/Sum", Cardinality.STREAM_UNARY, bytes, bytes) as call:
        await call.send_message(b"", end=True)
    return call.status


def near(start, *seconds):
    return pytest.approx([start + each for each in seconds], abs=0.1, rel=0)


@pytest.mark.parametrize("leave", [leave_unread, leave_after_a_reply, leave_with_the_grpclib_api, leave_an_upload])
@pytest.mark.parametrize(("seconds", "warnings"), [(100, [30]), (29, [])])
async def test_exit_warns_once_after_30_seconds_and_waits_for_the_status(leave, seconds, warnings, warned_at):
    async with in_memory(Slow(seconds), hang=HANG) as (server, channel, _):
        start = anyio.current_time()
        assert await leave(channel) is Status.OK
        assert [anyio.current_time()] == near(start, seconds)
        await assert_no_leaks(server, channel)
        await anyio.sleep(60)
    assert warned_at == near(start, *warnings)


@pytest.mark.parametrize(
    ("timeout", "status", "warnings"),
    [(200, Status.ABORTED, [30]), (60, Status.DEADLINE_EXCEEDED, [30]), (30, Status.DEADLINE_EXCEEDED, [])],
)
async def test_slow_exit_raises_the_status(timeout, status, warnings, warned_at):
    async with in_memory(Slow(100, Status.ABORTED), hang=HANG) as (_, channel, _):
        start = anyio.current_time()
        with pytest.raises(RpcError) as raised:
            await leave_after_a_reply(channel, timeout)
    assert raised.value.status is status
    assert warned_at == near(start, *warnings)


async def test_exit_that_cancels_its_call_after_30_seconds_warns_only_once(warned_at):
    async with in_memory(Slow(100), hang=HANG) as (_, channel, _):
        start = anyio.current_time()
        assert await leave_after_a_reply(channel, timeout=None) is Status.CANCELLED
    assert warned_at == near(start, 30)


@pytest.mark.parametrize(("seconds", "warnings"), [(10, []), (40, [30])])
async def test_cancelled_exit_frees_the_call_and_does_not_warn_later(seconds, warnings, warned_at):
    async with in_memory(Slow(100), hang=HANG) as (server, channel, _):
        start = anyio.current_time()
        with anyio.move_on_after(seconds) as scope:
            await leave_unread(channel)
        assert scope.cancelled_caught
        await assert_no_leaks(server, channel)
        await anyio.sleep(60)
    assert warned_at == near(start, *warnings)


async def test_explicit_wait_for_the_status_does_not_warn(warned_at):
    async with in_memory(Slow(100), hang=HANG) as (_, _, stub), stub.chat() as call:
        await call.send_message(b"", end=True)
        await call.recv_trailing_metadata()
    assert (call.status, warned_at) == (Status.OK, [])


async def test_aclose_before_the_exit_ends_the_call_without_a_wait_or_warning(warned_at):
    async with in_memory(Slow(100), hang=HANG) as (_, _, stub):
        start = anyio.current_time()
        async with stub.chat() as call:
            await call.send_message(b"", end=True)
            await call.aclose()
        assert [anyio.current_time()] == near(start, 0)
    assert (call.status, warned_at) == (Status.CANCELLED, [])


async def test_dropped_call_holds_nothing_up_and_does_not_warn(warned_at):
    async with in_memory(Slow(100), hang=HANG) as (server, channel, stub):
        await stub.chat().send_message(b"", end=True)
        await anyio.sleep(105)
        await assert_no_leaks(server, channel)
    assert warned_at == []
