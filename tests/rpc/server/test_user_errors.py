"""Isolation of exceptions from each kind of user code that a server runs."""

from __future__ import annotations

import asyncio
import logging
from contextlib import asynccontextmanager

import anyio
import pytest
from grpclib.const import Cardinality, Handler
from grpclib.events import (
    RecvMessage,
    RecvRequest,
    SendInitialMetadata,
    SendMessage,
    SendTrailingMetadata,
    listen,
)
from grpclib.exceptions import GRPCError
from grpclib.metadata import Deadline

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.server import Server
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.memory import HANG, MemoryConnector
from support.settle import assert_no_leaks, turns, until
from support.timeouts import retry_until_started
from support.user_errors import Uninitialized, Unprintable

pytestmark = [pytest.mark.anyio, pytest.mark.once]

POISON = b"3 poison"
"""A request that the hook under test goes wrong for; other requests are let alone. It begins as a number does."""


class Private(BaseException):
    """A BaseException of a user's."""


async def foreign():
    """Raise the cancellation of somebody else; only asyncio can."""
    task = asyncio.ensure_future(asyncio.sleep(1_000))
    task.cancel()
    await task


async def grouped_yield():
    """What a task group makes of the GeneratorExit that closes a generator."""
    raise BaseExceptionGroup("unhandled errors", [GeneratorExit()])


def raising(make):
    """Return a way of ending by an exception."""

    async def end():
        raise make()

    return end


ENDINGS = {
    "exception": raising(lambda: ValueError("secret")),
    "grpc": raising(lambda: GRPCError(Status.NOT_FOUND, "not here")),
    "base": raising(lambda: Private("secret")),
    "group": raising(lambda: BaseExceptionGroup("g", [Private(), ValueError("secret")])),
    "grpc-group": raising(lambda: ExceptionGroup("g", [GRPCError(Status.NOT_FOUND, "not here")])),
    "generator-exit": raising(GeneratorExit),
    "generator-exits": grouped_yield,
    "stop": raising(lambda: StopAsyncIteration("secret")),
    "speechless": raising(Unprintable),
    "halfmade": raising(Uninitialized),
    "foreign": foreign,
}
TOLD = {"grpc": (Status.NOT_FOUND, "not here"), "grpc-group": (Status.NOT_FOUND, "not here")}
UNTOLD = (Status.UNKNOWN, "Internal Server Error")


class Poisoned(Echo):
    """Runs ``end`` in the handlers named ``where`` when the request is poison; else an echo. Holds calls on request."""

    def __init__(self, where=None, end=None):
        self.where = where
        self.end = end
        self.held = 0
        self.gate = anyio.Event()

    async def _perhaps(self, where, request):
        if self.where == where and request == POISON:
            return await self.end()
        if request == b"0 hold":
            self.held += 1
            await self.gate.wait()
        return request

    async def unary(self, request):
        return await self._perhaps("unary", request)

    async def count(self, request):
        for _ in range(2):
            yield request
        if self.where == "grouped" and request == POISON:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(anyio.sleep_forever)
                yield request
                yield await self.end()
        wrong = await self._perhaps("count", request)
        if wrong is not request:
            yield wrong

    async def sum(self, requests):
        reply = b""
        async for request in requests:
            reply = await self._perhaps("sum", request)
        return reply

    async def chat(self, stream):
        async for request in stream:
            await stream.send_message(await self._perhaps("chat", request))

    async def generated(self, stream):
        async for request in stream:
            yield await self._perhaps("generated", request)

    async def plain(self, stream, where="plain"):
        """Answer as a handler of grpclib's does."""
        request = await stream.recv_message()
        await stream.send_message(await self._perhaps(where, request))

    async def entered(self, stream):
        """Answer as one that enters its stream does."""
        async with stream:
            await self.plain(stream, "entered")

    def __mapping__(self):
        unary, both = Cardinality.UNARY_UNARY, Cardinality.STREAM_STREAM
        return {
            **super().__mapping__(),
            "/test.Echo/Generated": Handler(self._stream_stream(self.generated), both, bytes, bytes),
            "/test.Echo/Plain": Handler(self.plain, unary, bytes, bytes),
            "/test.Echo/Entered": Handler(self.entered, unary, bytes, bytes),
        }


class Codec(RawCodec):
    """Refuses what does not fit, as real codecs do."""

    def encode(self, message, message_type):
        if not isinstance(message, bytes):
            raise TypeError(f"a message is bytes, not {message!r}")
        return message


async def call(stub, kind, request):
    """Make a call of ``kind`` and return what the client gets at last."""
    if kind in ("unary", "plain", "entered"):
        metadata = {"x-poison": "1"} if request == POISON else None
        return await stub._unary_unary(f"/test.Echo/{kind.title()}", request, bytes, metadata=metadata)
    if kind in ("count", "grouped"):
        return [reply async for reply in stub.count(request)][-1]
    if kind == "sum":
        return await stub.sum([request])
    stream = stub._stream_stream(f"/test.Echo/{kind.title()}", bytes, bytes)
    async with stream as opened:
        await opened.send_message(request, end=True)
        return [reply async for reply in opened][-1]


@asynccontextmanager
async def serving(service, *, codec=None, interceptors=(), listeners=(), details=None):
    """Give a server, and stubs on two connections of their own."""
    with anyio.fail_after(HANG):
        async with (
            anyio.create_task_group() as tasks,
            Server(
                [service], codec=codec or Codec(), interceptors=interceptors, status_details_codec=details
            ) as server,
        ):
            for event, listener in listeners:
                listen(server, event, listener)
            connector = MemoryConnector(tasks, server.serve_stream)
            async with (
                Channel("memory:1", codec=RawCodec(), connector=connector) as first,
                Channel("memory:1", codec=RawCodec(), connector=connector) as second,
            ):
                yield server, EchoStub(first), EchoStub(second)
                await assert_no_leaks(server, first, second)
                for channel in (first, second):
                    assert channel.subchannel.last_error is None
            tasks.cancel_scope.cancel()


async def check(service, kind, ending, caplog, *, records=None, **options):
    """Let a call of ``kind`` end by ``ending``; it alone is hit, and there is one record unless the client is told."""
    caplog.set_level(logging.INFO)
    expected = TOLD.get(ending, UNTOLD)
    async with serving(service, **options) as (server, stub, other):
        outcome = []

        async def beside():
            outcome.append(await other.unary(b"0 hold"))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(beside)
            await until(lambda: service.held)
            with pytest.raises(RpcError) as raised:
                await call(stub, kind, POISON)
            assert (raised.value.status, raised.value.message) == expected
            service.gate.set()
        assert outcome == [b"0 hold"]
        assert await call(stub, kind, b"0 fine") == b"0 fine"
        await assert_no_leaks(server)
    errors = [record for record in caplog.records if record.levelno >= logging.WARNING]
    wanted = (0 if ending in TOLD else 1) if records is None else records
    assert len(errors) == wanted, caplog.text
    assert all(record.exc_info for record in errors)
    return errors


KINDS = ["unary", "plain", "entered", "count", "grouped", "sum", "chat", "generated"]


def skip_foreign(ending, backend):
    """Nobody can make a Cancelled on trio."""
    if ending == "foreign" and backend == "trio":
        pytest.skip("not applicable: trio has no foreign cancellation")


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("kind", KINDS)
async def test_any_handler_exception_fails_only_its_own_call(kind, ending, caplog, anyio_backend):
    skip_foreign(ending, anyio_backend)
    await check(Poisoned(kind, ENDINGS[ending]), kind, ending, caplog)


@pytest.mark.parametrize("kind", KINDS)
async def test_reply_of_the_wrong_type_fails_only_its_own_call(kind, caplog):
    async def wrong():
        return 7

    await check(Poisoned(kind, wrong), kind, "wrong", caplog)


HOOKS = ["before", "after", "send", "receive"]


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("hook", HOOKS)
async def test_server_interceptor_or_hook_exception_fails_only_its_own_call(hook, ending, caplog, anyio_backend):
    skip_foreign(ending, anyio_backend)
    poisoned = []

    async def seen(message):
        poisoned.append(message)
        if message == POISON and hook in ("send", "receive"):
            await ENDINGS[ending]()
        return message

    async def interceptor(call, go_on):
        call.on_receive(seen)
        if hook == "send":
            call.on_send(seen)
        if hook == "before" and "x-poison" in call.metadata:
            await ENDINGS[ending]()
        await go_on(call)
        if hook == "after" and POISON in poisoned:
            poisoned.clear()
            await ENDINGS[ending]()

    await check(Poisoned(), "unary", ending, caplog, interceptors=[interceptor])


EVENTS = {
    "request": RecvRequest,
    "received": RecvMessage,
    "sent": SendMessage,
    "initial": SendInitialMetadata,
    "trailing": SendTrailingMetadata,
}


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("event", EVENTS)
async def test_server_event_listener_exception_fails_only_its_own_call(event, ending, caplog, anyio_backend):
    skip_foreign(ending, anyio_backend)
    poison = []

    async def interceptor(call, go_on):
        if "x-poison" in call.metadata:
            poison.append(call)
        await go_on(call)

    async def listener(_):
        if poison:
            poison.clear()
            await ENDINGS[ending]()

    await check(Poisoned(), "unary", ending, caplog, interceptors=[interceptor], listeners=[(EVENTS[event], listener)])


@pytest.mark.parametrize("ending", ENDINGS)
async def test_listener_failing_on_an_error_status_makes_the_call_unknown(ending, caplog, anyio_backend):
    skip_foreign(ending, anyio_backend)

    async def listener(event):
        if event.status is not Status.OK:
            await ENDINGS[ending]()

    service = Poisoned("unary", ENDINGS["grpc"])
    await check(service, "unary", "listener", caplog, records=1, listeners=[(SendTrailingMetadata, listener)])


@pytest.mark.parametrize("bad", [{"x": 5}, {"Ä": "x"}, {"grpc-status": "0"}, {"x-bin": "text"}, 7], ids=repr)
@pytest.mark.parametrize("when", ["failed", "answered"])
async def test_invalid_trailing_metadata_from_a_listener_makes_the_call_unknown(when, bad, caplog):
    async def listener(event):
        if poisoned:
            poisoned.clear()
            event.metadata = bad

    poisoned = []

    async def interceptor(call, go_on):
        if "x-poison" in call.metadata:
            poisoned.append(call)
        await go_on(call)

    service = Poisoned("unary" if when == "failed" else None, ENDINGS["grpc"])
    await check(
        service,
        "unary",
        "metadata",
        caplog,
        interceptors=[interceptor],
        listeners=[(SendTrailingMetadata, listener)],
    )


@pytest.mark.parametrize("ending", [*ENDINGS, "str", "none"])
@pytest.mark.parametrize("way", ["encode", "decode"])
async def test_server_codec_failure_fails_only_its_own_call(way, ending, caplog, anyio_backend):
    skip_foreign(ending, anyio_backend)
    if ending == "foreign" or (way == "decode" and ending in ("str", "none")):
        return  # a codec awaits nothing; whatever it decodes to is the application's

    class Broken(Codec):
        def encode(self, message, message_type):
            if way == "encode" and message == POISON:
                return self.end()
            return super().encode(message, message_type)

        def decode(self, data, message_type):
            if way == "decode" and data == POISON:
                return self.end()
            return super().decode(data, message_type)

        def end(self):
            if ending in ("str", "none"):
                return "text" if ending == "str" else None
            return ENDINGS[ending]().send(None)

    await check(Poisoned(), "unary", ending, caplog, codec=Broken())


@pytest.mark.parametrize("ending", [*ENDINGS, "str"])
async def test_failing_details_codec_is_logged_and_the_status_still_arrives(ending, caplog):
    if ending == "foreign":
        return  # it awaits nothing

    class Broken:
        def encode(self, status, message, details):
            return "text" if ending == "str" else ENDINGS[ending]().send(None)

    service = Poisoned("unary", raising(lambda: GRPCError(Status.NOT_FOUND, "not here", {"a": 1})))
    await check(service, "unary", "grpc", caplog, records=1, details=Broken())


@pytest.mark.parametrize("ending", ENDINGS)
async def test_failing_server_on_end_hook_is_logged_and_the_call_succeeds(ending, caplog):
    if ending == "foreign":
        return  # it awaits nothing
    told = []

    async def interceptor(call, go_on):
        call.on_end(lambda status, _: told.append(status))
        call.on_end(lambda *_: ENDINGS[ending]().send(None))
        await go_on(call)

    async with serving(Poisoned(), interceptors=[interceptor]) as (_, stub, other):
        assert await stub.unary(b"x") == await other.unary(b"x") == b"x"
        await until(lambda: len(told) == 2)
    assert [record.getMessage() for record in caplog.records] == ["an on_end hook failed"] * 2


@pytest.mark.parametrize("ending", ENDINGS)
async def test_failing_load_report_is_logged_and_trailers_are_still_sent(ending, caplog):
    if ending == "foreign":
        return  # it awaits nothing

    class Broken:
        def field(self):
            ENDINGS[ending]().send(None)

    async def interceptor(call, go_on):
        call.report_load(Broken())
        if "x-late" in call.metadata:
            call.deadline = Deadline.from_timeout(0.001)
        await go_on(call)

    async with serving(Poisoned(), interceptors=[interceptor]) as (_, stub, other):
        assert await stub.unary(b"x") == await other.unary(b"x") == b"x"
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"0 hold", metadata={"x-late": "1"})
        assert raised.value.status is Status.DEADLINE_EXCEEDED
        assert await stub.unary(b"x") == b"x"
    assert ["load report for /test.Echo/Unary" in text for text in caplog.messages] == [True] * 4


@pytest.mark.parametrize("early", ["break", "cancel", "deadline"])
@pytest.mark.parametrize("native", [False, True])
async def test_abandoned_generator_handler_with_a_task_group_closes_silently(early, native, caplog, anyio_backend):
    """Its GeneratorExit comes out of the task group in a group, and ends there: no record, and the others live."""
    if native and anyio_backend == "trio":
        return
    begun, closed = [], []

    class Grouped(Poisoned):
        async def count(self, request):
            begun.append(request)
            try:
                async with asyncio.TaskGroup() if native else anyio.create_task_group() as tasks:
                    if native:
                        tasks.create_task(asyncio.sleep(1_000))
                    else:
                        tasks.start_soon(anyio.sleep_forever)
                    while True:
                        yield b"x" * 10_000
                        await anyio.lowlevel.checkpoint()
            finally:
                closed.append(request)

    service = Grouped()
    async with serving(service) as (_, stub, other):
        held = []

        async def beside():
            held.append(await other.unary(b"0 hold"))

        async def late(timeout):
            with pytest.raises(RpcError) as raised:
                async for _ in stub.count(b"", timeout=timeout):
                    pass
            assert raised.value.status is Status.DEADLINE_EXCEEDED

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(beside)
            await until(lambda: service.held)
            for _ in range(3):
                if early == "break":
                    async for _ in stub.count(b""):
                        break
                elif early == "cancel":
                    with anyio.CancelScope() as scope:
                        async for _ in stub.count(b""):
                            scope.cancel()
                            await anyio.lowlevel.checkpoint()
                else:
                    before = len(begun)
                    await retry_until_started(late, lambda: len(begun) > before)  # noqa: B023 - awaited here
            await until(lambda: begun and len(closed) == len(begun))
            service.gate.set()
        assert held == [b"0 hold"]
        assert await stub.unary(b"x") == b"x"
        await turns(5)
    assert not caplog.records


@pytest.mark.parametrize("wrapped", [False, True])
async def test_handler_failure_after_cancellation_is_logged_once(wrapped, caplog):
    begun, ended = anyio.Event(), anyio.Event()

    class Late(Poisoned):
        async def unary(self, request):
            if request != POISON:
                return request
            begun.set()
            try:
                if wrapped:
                    async with anyio.create_task_group() as tasks:
                        tasks.start_soon(self.fail)
                        await anyio.sleep_forever()
                await anyio.sleep_forever()
            finally:
                ended.set()
                if not wrapped:
                    raise ValueError("late")

        async def fail(self):
            try:
                await anyio.sleep_forever()
            finally:
                raise ValueError("late")

    async with serving(Late()) as (server, stub, other):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stub.unary, POISON)
            await begun.wait()
            tasks.cancel_scope.cancel()
        await ended.wait()
        await assert_no_leaks(server)
        assert await stub.unary(b"x") == await other.unary(b"x") == b"x"
    [record] = caplog.records
    assert record.exc_info
    assert "/test.Echo/Unary failed after" in record.getMessage()


class Exit(SystemExit):
    """One of our own, so that it is certainly this one."""


@pytest.mark.parametrize("kind", [KeyboardInterrupt, Exit])
@pytest.mark.parametrize("where", ["handler", "generator", "group", "interceptor", "listener", "on_end"])
async def test_interrupt_or_exit_in_user_code_stops_the_server_and_propagates(where, kind, caplog):
    error = kind("the program")

    async def end():
        raise error

    async def grouped():
        raise BaseExceptionGroup("unhandled errors", [ValueError(), error])

    async def interceptor(call, go_on):
        poisoned = "x-poison" in call.metadata
        if poisoned and where == "on_end":
            call.on_end(lambda *_: end().send(None))
        await go_on(call)
        if poisoned and where == "interceptor":
            await end()

    async def listener(event):
        if "x-poison" in event.metadata and where == "listener":
            await end()

    service = Poisoned(
        {"handler": "unary", "group": "unary", "generator": "count"}.get(where), grouped if where == "group" else end
    )
    outcomes = []
    with anyio.fail_after(HANG):
        async with anyio.create_task_group() as tasks:
            connector = MemoryConnector(tasks, lambda stream: server.serve_stream(stream))
            async with (
                Channel("memory:1", codec=RawCodec(), connector=connector) as first,
                Channel("memory:1", codec=RawCodec(), connector=connector) as second,
            ):

                async def beside():
                    with pytest.raises(RpcError) as raised:
                        await EchoStub(second).unary(b"0 hold")
                    outcomes.append((raised.value.status, raised.value.message))

                async def poison():
                    stub = EchoStub(first)
                    try:
                        if where == "generator":
                            async for _ in stub.count(POISON):
                                pass
                        else:
                            await stub.unary(POISON, metadata={"x-poison": "1"})
                    except RpcError as error:
                        outcomes.append((error.status, error.message))

                with pytest.raises(kind) as raised:
                    async with Server([service], codec=Codec(), interceptors=[interceptor]) as server:
                        listen(server, RecvRequest, listener)
                        tasks.start_soon(beside)
                        await until(lambda: service.held)
                        tasks.start_soon(poison)
                        await anyio.sleep_forever()
                assert raised.value is error
                await until(lambda: len(outcomes) == (1 if where == "on_end" else 2))
                tasks.cancel_scope.cancel()
    assert {status for status, _ in outcomes} == {Status.UNAVAILABLE}
