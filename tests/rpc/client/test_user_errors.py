"""Isolation of exceptions from each kind of user code that a channel runs."""

from __future__ import annotations

from functools import partialmethod

import anyio
import pytest
from anyio.abc import ByteStream
from grpclib.events import (
    RecvInitialMetadata,
    RecvMessage,
    RecvTrailingMetadata,
    SendMessage,
    SendRequest,
    listen,
)
from grpclib.exceptions import GRPCError

from orbit_net.client import BackoffPolicy, Channel, ChannelSettings, Resolution, ResolvedEndpoint, ResolveSettings
from orbit_net.errors import EncodeError, RpcError
from orbit_net.net import parse_target
from orbit_net.server import Server
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.memory import HANG, in_memory, memory_pair
from support.settle import assert_no_leaks
from support.user_errors import Uninitialized, Unprintable

pytestmark = [pytest.mark.anyio, pytest.mark.once]


QUICK = ChannelSettings(backoff=BackoffPolicy(initial=0.01, maximum=0.02))
OFTEN = ResolveSettings(minimum_interval=0.0, backoff=BackoffPolicy(initial=0.01, maximum=0.02))


class Private(BaseException):
    """A BaseException of a user's."""


ENDINGS = {
    "exception": lambda: ValueError("x"),
    "grpc": lambda: GRPCError(Status.NOT_FOUND, "not here"),
    "no status": lambda: GRPCError("5", "not here"),
    "no text": lambda: GRPCError(Status.NOT_FOUND, 7),
    "halfmade": Uninitialized,
    "speechless": Unprintable,
    "base": lambda: Private("x"),
    "group": lambda: BaseExceptionGroup("g", [Private(), ValueError("x")]),
    "generator-exit": GeneratorExit,
    "generator-exits": lambda: BaseExceptionGroup("g", [GeneratorExit()]),
    "foreign": lambda: anyio.get_cancelled_exc_class()(),
}


def raising(ending, backend):
    """Return a function that raises by ``ending``."""
    if ending == "foreign" and backend == "trio":
        pytest.skip("not applicable: trio has no foreign cancellation")

    def end(*_):
        raise ENDINGS[ending]()

    return end


class Codec(RawCodec):
    """Goes wrong when it is told to."""

    end = None

    def encode(self, message, message_type):
        if self.end is not None and message == b"1 encode":
            self.end()
        return super().encode(message, message_type)

    def decode(self, data, message_type):
        if self.end is not None and data == b"1 decode":
            self.end()
        return super().decode(data, message_type)


async def two_calls(channel, server, poison):
    """Let ``poison(stub)`` fail beside a call that is held; it and a later one succeed on the same connection."""
    stub = EchoStub(channel)
    assert await stub.unary(b"x") == b"x"
    async with stub.chat() as held:
        await held.send_message(b"before")
        assert await held.recv_message() == b"before"
        with pytest.raises(BaseException) as raised:  # noqa: PT011 - what, the caller checks
            await poison(stub)
        await held.send_message(b"after", end=True)
        assert await held.recv_message() == b"after"
    assert await stub.unary(b"x") == b"x"
    await assert_no_leaks(server, channel)
    assert len(server.connections) == 1
    return raised.value


async def connected(poison, *, codec=None, listener=None, **options):
    """Run :func:`two_calls` on a channel to an echo."""
    with anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:

            async def connector():
                ours, theirs = memory_pair()
                tasks.start_soon(server.serve_stream, theirs)
                return ours

            async with Channel("memory:1", codec=codec or RawCodec(), connector=connector, **options) as channel:
                if listener is not None:
                    listen(channel, *listener)
                error = await two_calls(channel, server, poison)
            tasks.cancel_scope.cancel()
    return error


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("kind", ["sync", "async", "sum", "async sum"])
async def test_request_iterator_exception_fails_only_its_own_call(kind, ending, anyio_backend):
    end = raising(ending, anyio_backend)

    def requests():
        yield b"1"
        end()

    async def asynchronous():
        yield b"1"
        end()

    async def poison(stub):
        messages = asynchronous() if "async" in kind else requests()
        if "sum" in kind:
            await stub.sum(messages)
            return
        async with stub.chat() as call:
            call.start_sender(messages)
            async for _ in call:
                pass

    error = await connected(poison)
    expected = ENDINGS[ending]()
    # In another task these two would mean that task.
    wrapped = isinstance(expected, (GeneratorExit, anyio.get_cancelled_exc_class()))
    assert type(error) is (RuntimeError if wrapped else type(expected))


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("hook", ["before", "after", "send", "receive"])
async def test_client_interceptor_or_hook_exception_fails_only_its_own_call(hook, ending, anyio_backend):
    end = raising(ending, anyio_backend)

    async def hooked(message):
        return end() if message == b"1 poison" else message

    async def interceptor(call, go_on):
        poisoned = "x-poison" in call.metadata
        if hook == "send":
            call.on_send(hooked)
        if hook == "receive":
            call.on_receive(hooked)
        if hook == "before" and poisoned:
            end()
        await go_on(call)
        if hook == "after" and poisoned:
            end()

    async def poison(stub):
        await stub.unary(b"1 poison", metadata={"x-poison": "1"})

    error = await connected(poison, interceptors=[interceptor])
    expected = ENDINGS[ending]()
    if hook in ("before", "after") and isinstance(expected, GRPCError):
        assert isinstance(error, RpcError)
        assert error.status is (Status.NOT_FOUND if ending == "grpc" else Status.UNKNOWN)
    else:
        assert type(error) is type(expected)


@pytest.mark.parametrize("ending", ENDINGS)
async def test_failing_client_on_end_hook_is_logged_and_other_hooks_still_run(ending, anyio_backend, caplog):
    end, told = raising(ending, anyio_backend), []

    async def interceptor(call, go_on):
        if "x-poison" in call.metadata:
            call.on_end(lambda status, _: told.append(status))
            call.on_end(end)
        await go_on(call)

    async def poison(stub):
        assert await stub.unary(b"x", metadata={"x-poison": "1"}) == b"x"
        raise ValueError("it did not fail")

    assert isinstance(await connected(poison, interceptors=[interceptor]), ValueError)
    assert told == [Status.OK]
    assert [record.getMessage() for record in caplog.records] == ["an on_end hook failed"]


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize(
    "event",
    [SendRequest, SendMessage, RecvInitialMetadata, RecvMessage, RecvTrailingMetadata],
    ids=lambda e: e.__name__,
)
async def test_client_event_listener_exception_reaches_the_caller(event, ending, anyio_backend):
    end, poisoned = raising(ending, anyio_backend), []

    async def listener(_):
        if poisoned:
            poisoned.clear()
            end()

    async def poison(stub):
        poisoned.append(1)
        await stub.unary(b"x")

    assert type(await connected(poison, listener=(event, listener))) is type(ENDINGS[ending]())


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("way", ["encode", "decode"])
async def test_client_codec_exception_reaches_the_caller(way, ending, anyio_backend):
    codec = Codec()
    codec.end = raising(ending, anyio_backend)

    async def poison(stub):
        await stub.unary(b"1 " + way.encode())

    assert type(await connected(poison, codec=codec)) is type(ENDINGS[ending]())


@pytest.mark.parametrize("ending", ENDINGS)
async def test_undecodable_status_details_are_logged_and_the_status_is_kept(ending, anyio_backend, caplog):
    class Broken:
        decode = staticmethod(raising(ending, anyio_backend))

        def encode(self, status, message, details):
            return details

    class Refusing(Echo):
        async def unary(self, request):
            raise GRPCError(Status.NOT_FOUND, "not here", b"details")

    async with in_memory(Refusing(), status_details_codec=Broken()) as (server, channel, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x")
        assert (raised.value.status, raised.value.message, raised.value.details) == (Status.NOT_FOUND, "not here", None)
        await assert_no_leaks(server, channel)
    [record] = caplog.records
    assert record.exc_info


@pytest.mark.parametrize("ending", ENDINGS)
async def test_connector_exception_is_unavailable_and_next_attempt_succeeds(ending, anyio_backend):
    end, attempts = raising(ending, anyio_backend), []
    with anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:

            async def connector():
                attempts.append(1)
                if len(attempts) == 1:
                    end()
                ours, theirs = memory_pair()
                tasks.start_soon(server.serve_stream, theirs)
                return ours

            async with Channel("memory:1", codec=RawCodec(), settings=QUICK, connector=connector) as channel:
                stub = EchoStub(channel)
                with pytest.raises(RpcError) as raised:
                    await stub.unary(b"x")
                assert raised.value.status is Status.UNAVAILABLE
                assert await stub.with_options(wait_for_ready=True).unary(b"x") == b"x"
            tasks.cancel_scope.cancel()


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("way", ["send", "receive", "aclose"])
async def test_byte_stream_exception_closes_connection_and_channel_reconnects(way, ending, anyio_backend, caplog):
    end, made = raising(ending, anyio_backend), []

    class Breaking(ByteStream):
        def __init__(self, stream):
            self.stream = stream
            self.broken = None

        async def _do(self, name, *args):
            result = await getattr(self.stream, name)(*args)
            if name == self.broken:
                end()
            return result

        send, receive = partialmethod(_do, "send"), partialmethod(_do, "receive")
        send_eof, aclose = partialmethod(_do, "send_eof"), partialmethod(_do, "aclose")

    with anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:

            async def connector():
                ours, theirs = memory_pair()
                tasks.start_soon(server.serve_stream, theirs)
                made.append(Breaking(ours))
                return made[-1]

            async with Channel("memory:1", codec=RawCodec(), connector=connector) as channel:
                stub = EchoStub(channel).with_options(wait_for_ready=True)
                assert await stub.unary(b"x") == b"x"
                made[0].broken = way
                if way == "aclose":
                    [connection] = channel.subchannel._connections
                    connection.close()
                else:
                    with pytest.raises(RpcError) as raised:
                        await stub.with_options(retry=False).unary(b"x")
                    assert raised.value.status is Status.UNAVAILABLE
                assert await stub.unary(b"x") == b"x"
            assert len(made) == 2
            tasks.cancel_scope.cancel()


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("where", ["resolve", "watch", "stop"])
async def test_channel_recovers_from_any_resolver_exception(where, ending, anyio_backend):
    end, asked = raising(ending, anyio_backend), []
    with anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec()) as server:
            [target] = await server.listen("127.0.0.1:0")

            class Resolver:
                authority = "x"

                async def resolve(self):
                    asked.append(1)
                    if where == "resolve" and len(asked) == 1:
                        end()
                    return Resolution(endpoints=[ResolvedEndpoint(addresses=(parse_target(target),))])

                def watch(self, changed):
                    if where == "watch":
                        end()
                    return end if where == "stop" else int

            async with Channel("x:1", codec=RawCodec(), resolver=Resolver(), resolve=OFTEN) as channel:
                stub = EchoStub(channel)
                if where == "resolve":
                    with pytest.raises(RpcError):
                        await stub.unary(b"x")
                assert await stub.with_options(wait_for_ready=True).unary(b"x") == b"x"


@pytest.mark.parametrize("made", ["1", bytearray(b"1"), None, 1])
async def test_client_codec_returning_non_bytes_raises_encode_error(made):
    class Careless(RawCodec):
        def encode(self, message, message_type):
            return made if message == b"poison" else message

    error = await connected(lambda stub: stub.unary(b"poison"), codec=Careless())
    assert type(error) is EncodeError
    assert "not bytes" in str(error)
