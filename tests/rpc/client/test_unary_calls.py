"""The call behind one reply: what it tells, and that it is run and mocked like any coroutine function."""

import asyncio
import gc
import inspect
import sys
from unittest import mock

import anyio
import pytest
from grpclib.metadata import Deadline

from orbit_net.client import RetryPolicy, Stub, UnaryCall
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest, HealthCheckResponse
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.server import current_call
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory
from support.settle import assert_no_leaks, until

pytestmark = pytest.mark.anyio


class Telling(Echo):
    """Sends metadata around its reply, or refuses."""

    async def unary(self, request):
        call = current_call()
        if not call.headers_sent:
            call.initial_metadata = {"before": "1"}
        assert call.initial_metadata == {"before": "1"}
        call.trailing_metadata = {"after": "2"}
        if request == b"no":
            call.abort(Status.NOT_FOUND, "not here")
        if request == b"wait":
            await call.send_initial_metadata()
            await anyio.sleep_forever()
        return request

    async def sum(self, requests):
        # They leave with the first look at the requests.
        current_call().initial_metadata = {"before": "1"}
        return await self.unary(b"".join([request async for request in requests]))


@pytest.mark.parametrize("kind", ["unary", "sum"])
async def test_what_a_call_tells(kind):
    """Nothing before it was awaited; metadata, status and peer afterwards."""
    async with in_memory(Telling()) as (server, channel, stub):
        call = getattr(stub, kind)(b"x" if kind == "unary" else [b"x"])
        assert isinstance(call, UnaryCall)
        assert (call.initial_metadata, call.trailing_metadata, call.status, call.peer) == (None, None, None, None)
        assert await call == b"x"
        assert (call.initial_metadata, call.trailing_metadata) == ({"before": "1"}, {"after": "2"})
        assert call.status is Status.OK
        assert call.peer is not None
        await assert_no_leaks(server, channel)


async def test_what_a_failed_call_tells():
    """Its status and its trailers are there as those of any other."""
    async with in_memory(Telling()) as (_, _, stub):
        call = stub.unary(b"no")
        with pytest.raises(RpcError, match="not here"):
            await call
        assert (call.status, call.trailing_metadata) == (Status.NOT_FOUND, {"after": "2"})


async def test_cancelling_a_call_from_elsewhere():
    """Whoever awaits it gets CANCELLED, and the server's handler ends."""
    async with in_memory(Telling()) as (server, channel, stub):
        call = stub.unary(b"wait")
        async with anyio.create_task_group() as tasks:

            async def wait():
                with pytest.raises(RpcError) as raised:
                    await call
                assert raised.value.status is Status.CANCELLED

            tasks.start_soon(wait)
            await until(lambda: call.initial_metadata)
            call.cancel()
        assert call.status is Status.CANCELLED
        await assert_no_leaks(server, channel)


async def test_tasks_of_its_own(anyio_backend):
    """A stub's method is started as a task like any coroutine function, and cancelled with it."""
    async with in_memory(Telling()) as (server, channel, stub):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stub.unary, b"x")
            tasks.start_soon(stub.unary, b"wait")
            await until(lambda: len(server.connections) and channel.subchannel._connections)
            tasks.cancel_scope.cancel()
        if anyio_backend == "asyncio":
            assert await asyncio.gather(stub.unary(b"1"), stub.unary(b"2")) == [b"1", b"2"]
            assert await asyncio.create_task(stub.unary(b"3")) == b"3"
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(stub.unary(b"wait"), 0.01)
        await assert_no_leaks(server, channel)


async def test_a_call_that_nobody_awaits():
    """Python warns of it, as of any coroutine, and nothing was sent."""
    async with in_memory(Telling()) as (_, channel, stub):
        with pytest.warns(RuntimeWarning, match="never awaited"):
            _forget(stub.unary(b"x"))
        assert channel.subchannel._connector.connects == 0
        stub.unary(b"x").close()


def _forget(call):
    del call
    gc.collect()


async def test_a_second_time():
    """A call is made once."""
    async with in_memory(Telling()) as (_, _, stub):
        call = stub.unary(b"x")
        await call
        with pytest.raises(RuntimeError, match="already awaited"):
            await call


async def test_a_mock_of_a_stub():
    """Methods with one reply are coroutine functions to those who ask, so that a mock of them can be awaited."""
    asked = inspect.iscoroutinefunction if sys.version_info >= (3, 12) else asyncio.iscoroutinefunction
    for function in (HealthStub.check, HealthStub(mock.Mock()).check):
        assert asked(function)
        if sys.version_info < (3, 14):  # it is deprecated there
            assert asyncio.iscoroutinefunction(function)
    assert not asked(HealthStub.watch)
    for stub in (mock.AsyncMock(spec=HealthStub), mock.create_autospec(HealthStub, instance=True)):
        stub.check.return_value = HealthCheckResponse()
        assert await stub.check(HealthCheckRequest(service="a"), timeout=1) == HealthCheckResponse()
        stub.check.assert_awaited_once_with(HealthCheckRequest(service="a"), timeout=1)


class Remembering:
    """A channel that keeps what each call was given."""

    def __init__(self):
        self.options = []

    def request(self, name, cardinality, request_type, reply_type, **options):
        self.options.append(options)
        return mock.MagicMock()


EVERY = {
    "timeout": 1.0,
    "deadline": Deadline.from_timeout(60),
    "metadata": {"a": "1"},
    "compression": "gzip",
    "wait_for_ready": True,
    "retry": False,
    "hash_key": b"k",
}


def every_kind(stub, **options):
    """Make a call of each kind, and begin none."""
    stub._unary_unary("/a.B/C", b"", bytes, **options).close()
    stub._unary_stream("/a.B/C", b"", bytes, **options)
    stub._stream_unary("/a.B/C", [], bytes, bytes, **options).close()
    stub._stream_stream("/a.B/C", bytes, bytes, **options)
    stub._stream_stream("/a.B/C", bytes, bytes, [], **options)


async def test_options_of_every_kind_of_call():
    """Each option reaches the channel, from the call, or else from the stub; None says nothing."""
    channel = Remembering()
    every_kind(Stub(channel), **EVERY)
    every_kind(Stub(channel, **EVERY))
    every_kind(Stub(channel).having(**EVERY), timeout=None, retry=None)
    assert channel.options == [EVERY] * 15
    channel.options.clear()
    policy = RetryPolicy(
        max_attempts=2,
        initial_backoff=0.1,
        max_backoff=1,
        backoff_multiplier=2,
        retryable_status_codes=[Status.UNAVAILABLE],
    )
    every_kind(Stub(channel, timeout=1, retry=False), timeout=2, retry=policy)
    assert channel.options == [{"timeout": 2, "retry": policy}] * 5
    channel.options.clear()
    every_kind(Stub(channel, timeout=1, hash_key="k").having(timeout=None))
    assert channel.options == [{"hash_key": "k"}] * 5


def forget(calls):
    """Lose them, as a program does that has no more names for them."""
    calls.clear()
    gc.collect()


async def test_a_forgotten_await():
    """What is asked of the call and not of its reply says so; Python's own warning names the call."""
    async with in_memory() as (_, _, stub):
        calls = [stub.unary(b"1")]
        with pytest.raises(AttributeError, match="has no attribute 'text'; if its reply has, 'await' the call first"):
            _ = calls[0].text
        with pytest.warns(RuntimeWarning, match="'UnaryCall' was never awaited"):
            forget(calls)


async def test_options_that_there_are_not():
    """The error says where, and which there are."""
    stub = HealthStub(Remembering())
    for use in (
        lambda: stub.check(HealthCheckRequest(), tymeout=3),
        lambda: stub.watch(HealthCheckRequest(), tymeout=3),
        lambda: stub.having(tymeout=3),
        lambda: HealthStub(stub.channel, tymeout=3),
        lambda: stub.check(HealthCheckRequest(), watcher=None),
    ):
        with pytest.raises(TypeError, match=r"has no option '(tymeout|watcher)'; its options are timeout, dead"):
            use()
    with pytest.raises(ConfigurationError):
        HealthStub(stub.channel, timeout=float("nan"))


async def test_a_full_duplex_call_of_an_iterable():
    """Its replies are iterated over while the requests are sent; the iterable is closed when the call is left."""
    closed = []

    async def requests(*, endless=False):
        try:
            for number in range(100):
                yield b"%d" % number
            while endless:
                yield b"x"
        finally:
            closed.append(1)

    async with in_memory() as (server, channel, stub):
        assert [reply async for reply in stub.chat(requests())] == [b"%d" % number for number in range(100)]
        assert [reply async for reply in stub.chat([b"1", b"2"])] == [b"1", b"2"]
        async with stub.chat(requests(endless=True)) as replies:
            assert await anext(replies) == b"0"
        await until(lambda: len(closed) == 2)
        with pytest.raises(KeyError):
            async for _ in stub.chat(number for number in [b"1", {}["mine"]]):
                pass
        with pytest.raises(TypeError, match="an iterable of bytes"):
            stub.chat(5)
        await assert_no_leaks(server, channel)
