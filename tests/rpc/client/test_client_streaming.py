"""A client-streaming call ends when its response does, whatever the iterator of its requests is doing."""

from itertools import count

import anyio
import pytest
from anyio.lowlevel import checkpoint

from orbit_net.client import Channel, HedgingPolicy, MethodConfig, ServiceConfig
from orbit_net.errors import RpcError
from orbit_net.server import current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.memory import in_memory
from support.settle import assert_no_leaks, until

# An iterator has a second to close, which a machine that stands still would use up.
pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


class Early(Echo):
    """Answers after the first request: with the reply ``b"enough"``, or with a status for the request ``b"no"``."""

    async def sum(self, requests):
        async for request in requests:
            if request == b"no":
                current_call().abort(Status.PERMISSION_DENIED, "not you")
            return b"enough"
        return b"nothing"


class Requests:
    """Iterators of each kind that do not end by themselves; ``log`` tells what became of them."""

    def __init__(self, first=b"1"):
        self.first = first
        self.log = []

    async def waiting(self):
        self.log.append(anyio.get_current_task().id)
        try:
            yield self.first
            await anyio.sleep_forever()
        finally:
            await checkpoint_in_shield()
            self.log.append(anyio.get_current_task().id)

    async def endless(self):
        self.log.append(anyio.get_current_task().id)
        try:
            while True:
                yield self.first
        finally:
            self.log.append(anyio.get_current_task().id)

    async def grouping(self):
        self.log.append(anyio.get_current_task().id)
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(anyio.sleep_forever)
                while True:
                    yield self.first
        finally:
            self.log.append(anyio.get_current_task().id)

    def plain(self):
        self.log.append(anyio.get_current_task().id)
        try:
            for _ in count():
                yield self.first
        finally:
            self.log.append(anyio.get_current_task().id)


async def checkpoint_in_shield():
    with anyio.CancelScope(shield=True):
        await checkpoint()


KINDS = ["waiting", "endless", "grouping", "plain"]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("hedged", [False, True])
async def test_early_reply_ends_the_call_and_closes_the_request_iterator(kind, hedged):
    hedging = HedgingPolicy(max_attempts=2, hedging_delay=60)
    config = ServiceConfig(methods=(MethodConfig(hedging=hedging),)) if hedged else None
    async with in_memory(Early(), service_config=config) as (server, channel, stub):
        requests = Requests()
        assert await stub.sum(getattr(requests, kind)()) == b"enough"
        begun, closed = requests.log
        assert begun == closed
        await assert_no_leaks(server, channel)


@pytest.mark.parametrize("kind", KINDS)
async def test_early_error_status_ends_the_call_and_closes_the_request_iterator(kind):
    async with in_memory(Early()) as (server, channel, stub):
        requests = Requests(b"no")
        with pytest.raises(RpcError, match="not you") as raised:
            await stub.sum(getattr(requests, kind)())
        assert raised.value.status is Status.PERMISSION_DENIED
        begun, closed = requests.log
        assert begun == closed
        await assert_no_leaks(server, channel)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
async def test_deadline_and_cancellation_close_an_unfinished_request_iterator(kind):
    class Silent(Echo):
        async def sum(self, requests):
            await anyio.sleep_forever()

    async with in_memory(Silent()) as (server, channel, stub):
        requests = Requests()
        with pytest.raises(RpcError) as raised:
            await stub.sum(getattr(requests, kind)(), timeout=0.05)
        assert raised.value.status is Status.DEADLINE_EXCEEDED
        assert len(requests.log) == 2
        requests = Requests()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stub.sum, getattr(requests, kind)())
            await until(lambda: requests.log)
            tasks.cancel_scope.cancel()
        assert len(requests.log) == 2
        await assert_no_leaks(server, channel)


class Odd(BaseException):
    """A user's own."""


@pytest.mark.parametrize("error", [KeyError("mine"), Odd("mine"), BaseExceptionGroup("mine", [Odd()])], ids=repr)
@pytest.mark.parametrize("asynchronous", [True, False])
async def test_request_iterator_exception_reaches_the_caller_unchanged(error, asynchronous):
    async def failing():
        yield b"1"
        raise error

    def failing_too():
        yield b"1"
        raise error

    async with in_memory() as (server, channel, stub):
        with pytest.raises(type(error)) as raised:
            await stub.sum(failing() if asynchronous else failing_too())
        assert raised.value is error
        assert await stub.unary(b"x") == b"x"
        await assert_no_leaks(server, channel)


@pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit])
async def test_interrupt_in_request_iterator_reaches_the_caller(error):
    async def interrupted():
        yield b"1"
        raise error

    async with in_memory() as (server, channel, stub):
        with pytest.raises(error):
            await stub.sum(interrupted())
        assert await stub.unary(b"x") == b"x"
        await assert_no_leaks(server, channel)


async def test_generator_exit_in_request_iterator_becomes_runtime_error():
    """A bare GeneratorExit of an iterator is told as a RuntimeError: it would end a generator of the caller's."""

    class Exiting:
        def __aiter__(self):
            return self

        async def __anext__(self):
            raise GeneratorExit

    async with in_memory() as (server, channel, stub):
        with pytest.raises(RuntimeError, match="GeneratorExit"):
            await stub.sum(Exiting())
        await assert_no_leaks(server, channel)


async def test_reply_is_returned_although_request_iterator_fails_on_cancellation():
    async def stubborn():
        try:
            yield b"1"
            await anyio.sleep_forever()
        finally:
            raise ValueError("not that way")

    async with in_memory(Early()) as (server, channel, stub):
        assert await stub.sum(stubborn()) == b"enough"
        await assert_no_leaks(server, channel)


async def test_error_while_closing_the_request_iterator_is_logged(caplog):
    """The error of a generator that is closed at its ``yield`` is in the log: it comes too late for the caller."""

    async def failing():
        try:
            while True:
                yield b"1"
        finally:
            raise ValueError("not that way")

    async with in_memory(Early()) as (server, channel, stub):
        assert await stub.sum(failing()) == b"enough"
        await assert_no_leaks(server, channel)
    assert "not that way" in caplog.text


async def test_call_closes_the_request_iterator_but_not_its_iterable():
    closed = []

    class Source:
        def __aiter__(self):
            return self._numbers()

        async def _numbers(self):
            try:
                while True:
                    yield b"1"
            finally:
                closed.append("iterator")

        async def aclose(self):
            closed.append("source")

    async with in_memory(Early()) as (_, _, stub):
        assert await stub.sum(Source()) == b"enough"
    assert closed == ["iterator"]


async def test_request_iterator_needs_only_anext():
    class Numbers:
        def __init__(self):
            self.left = [b"3", b"2", b"1"]

        async def __anext__(self):
            if not self.left:
                raise StopAsyncIteration
            return self.left.pop()

    class Source:
        def __aiter__(self):
            return Numbers()

    async with in_memory() as (_, _, stub):
        assert await stub.sum(Source()) == b"6"


async def test_send_hook_error_in_the_sender_task_fails_the_call():
    async def refuse(message):
        raise RpcError(Status.RESOURCE_EXHAUSTED, "too much")

    async def interceptor(call, go_on):
        call.on_send(refuse)
        await go_on(call)

    async with in_memory(interceptors=[interceptor]) as (server, channel, stub):
        with pytest.raises(RpcError, match="too much"):
            await stub.sum([b"1"])
        with pytest.raises(RpcError, match="too much"):
            async with stub.chat() as call:
                call.start_sender([b"1"])
                await call.recv_message()
        await assert_no_leaks(server, channel)


async def test_sending_from_a_sync_iterable_yields_to_other_tasks():
    turns = []

    async def watch():
        while True:
            turns.append(len(sent))
            await checkpoint()

    sent = []

    def numbers():
        for _ in range(1_000):
            sent.append(1)
            yield b"1"

    async with in_memory() as (_, _, stub), anyio.create_task_group() as tasks:
        tasks.start_soon(watch)
        assert await stub.sum(numbers()) == b"1000"
        tasks.cancel_scope.cancel()
    # Fifteen turns are given, and trio's order lets the sender have at most two of them in a row.
    assert len({number for number in turns if 0 < number < 1_000}) >= 7


async def test_request_iterator_is_not_started_if_the_connection_fails():
    async with Channel("127.0.0.1:1", codec=RawCodec()) as channel:
        requests = Requests()
        with pytest.raises(RpcError) as raised:
            await EchoStub(channel).sum(requests.waiting())
        assert raised.value.status is Status.UNAVAILABLE
        assert not requests.log
