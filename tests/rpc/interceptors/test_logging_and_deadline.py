"""Logging and default deadlines, on both sides."""

import logging
import re

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.interceptors import BearerAuthentication, BearerToken, CallLogging, ConcurrencyLimit, DefaultDeadline
from orbit_net.server import current_call
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory
from support.settle import assert_no_leaks

pytestmark = pytest.mark.anyio


class Moody(Echo):
    """Fails when it is told to."""

    async def unary(self, request):
        if request == b"fail":
            raise GRPCError(Status.DATA_LOSS, "two\nlines")
        return request


@pytest.mark.parametrize("side", ["client", "server"])
async def test_call_logging_writes_one_line_per_call_without_payload_or_metadata(caplog, side):
    caplog.set_level(logging.DEBUG, "orbit_net.calls")
    given = {"interceptors" if side == "client" else "server_interceptors": [CallLogging()]}
    async with in_memory(Moody(), **given) as (server, channel, stub):
        await stub.unary(b"payload", metadata={"x-secret": "hush"})
        with pytest.raises(RpcError):
            await stub.unary(b"fail")
        assert [reply async for reply in stub.count(b"2")] == [b"0", b"1"]
        await assert_no_leaks(server, channel)
    lines = [(record.levelname, record.getMessage()) for record in caplog.records if record.name == "orbit_net.calls"]
    assert [level for level, _ in lines] == ["INFO", "WARNING", "INFO"]
    assert lines[0][1].startswith("/test.Echo/Unary OK in ")
    assert lines[1][1].startswith("/test.Echo/Unary DATA_LOSS in ")
    assert lines[1][1].endswith(r"ms: 'two\nlines'")
    assert lines[2][1].startswith("/test.Echo/Count OK in ")
    assert "hush" not in caplog.text
    assert "payload" not in caplog.text


async def test_call_logging_uses_the_configured_logger_and_levels(caplog):
    mine = logging.getLogger("mine")
    caplog.set_level(logging.DEBUG, "mine")
    around = CallLogging(mine, level=logging.DEBUG, failure_level=logging.ERROR)
    assert "'mine'" in repr(around)
    async with in_memory(Moody(), interceptors=[around]) as (_, _, stub):
        await stub.unary(b"x")
        with pytest.raises(RpcError):
            await stub.unary(b"fail")
    assert [record.levelname for record in caplog.records if record.name == "mine"] == ["DEBUG", "ERROR"]


class Timed(Echo):
    """Answers with the seconds that are left."""

    async def unary(self, request):
        deadline = current_call().deadline
        return b"none" if deadline is None else b"%d" % round(deadline.time_remaining())

    async def sum(self, requests):
        return await self.unary(b"")

    async def count(self, request):
        yield await self.unary(b"")


@pytest.mark.parametrize("side", ["client", "server"])
@pytest.mark.usefixtures("virtual_time")
async def test_default_deadline_applies_per_method_to_calls_without_one(side):
    around = DefaultDeadline(600, methods={"/test.Echo/Sum": 300, "/test.Echo/Count": None})
    given = {"interceptors" if side == "client" else "server_interceptors": [around]}
    async with in_memory(Timed(), **given) as (_, _, stub):
        assert await stub.unary(b"") == b"600"
        assert await stub.unary(b"", timeout=900) == b"900"
        assert await stub.sum([]) == b"300"
        assert [reply async for reply in stub.count(b"")] == [b"none"]


@pytest.mark.parametrize("side", ["client", "server"])
async def test_default_deadline_ends_a_hanging_call(side):
    class Waiting(Echo):
        async def unary(self, request):
            await anyio.sleep_forever()

    given = {"interceptors" if side == "client" else "server_interceptors": [DefaultDeadline(0.05)]}
    async with in_memory(Waiting(), **given) as (server, channel, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"")
        assert caught.value.status is Status.DEADLINE_EXCEEDED
        await assert_no_leaks(server, channel)


@pytest.mark.parametrize("arguments", [{"timeout": 0}, {"timeout": -1}, {"timeout": 1, "methods": {"/a": 0}}])
def test_default_deadline_must_be_positive(arguments):
    with pytest.raises(ConfigurationError, match="above 0 seconds"):
        DefaultDeadline(**arguments)


def test_default_deadline_repr_shows_timeout_and_method_count():
    assert re.search(r"2\.5 s.*1 methods", repr(DefaultDeadline(2.5, methods={"/a": None})))


async def test_bundled_interceptors_reject_calls_with_a_status_message():
    async def nobody(token):
        return None

    full = ConcurrencyLimit(1)
    full.active = 1
    for refusing in (BearerAuthentication(nobody), full):
        async with in_memory(server_interceptors=[refusing]) as (_, _, stub):
            with pytest.raises(RpcError) as caught:
                await stub.unary(b"x")
            assert caught.value.message
    async with in_memory(interceptors=[BearerToken("abc")]) as (_, _, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"x")
        assert caught.value.message


@pytest.mark.parametrize(("size", "end"), [(16_384, "xx'"), (1_016_384, "xx… (1000000 more characters)'")])
async def test_call_logging_cuts_only_a_status_message_that_would_not_fit_the_trailers(caplog, size, end):
    class Repeating(Echo):
        async def unary(self, request):
            raise GRPCError(Status.NOT_FOUND, request.decode())

    async with in_memory(Repeating(), server_interceptors=[CallLogging()]) as (_, _, stub):
        with pytest.raises(RpcError):
            await stub.unary(b"x" * size)
    [line] = [record.getMessage() for record in caplog.records if record.name == "orbit_net.calls"]
    assert line.endswith(end)
    assert 16_384 < len(line) < 16_500
