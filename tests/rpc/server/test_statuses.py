"""Mapping of handler errors to statuses, and encoding of status details."""

import logging

import anyio
import pytest
from grpclib.const import Cardinality
from grpclib.exceptions import GRPCError

from orbit_net._rpc.server.grpclib_events import ServerEvents
from orbit_net.client import Channel
from orbit_net.details import BadRequest, ErrorInfo, RetryInfo, StatusDetailsCodec
from orbit_net.errors import EncodeError, LocalProtocolError, OrbitError, RpcError
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.memory import in_memory
from support.settle import assert_no_leaks

pytestmark = pytest.mark.anyio

SECRET = "the password is swordfish"
HIDDEN = "Internal Server Error"


class Ending(Echo):
    """Runs ``end`` in the handler of every kind."""

    def __init__(self, end):
        self.end = end

    async def unary(self, request):
        return await self.end()

    async def count(self, request):
        yield b"first"
        await self.end()

    async def sum(self, requests):
        return await self.end()

    async def chat(self, stream):
        await stream.send_message(b"first")
        await self.end()


async def outcome(end, kind="unary", *, message=None, caplog=None):
    """Call a handler that ends with ``end()`` and return the error that the client gets."""
    async with in_memory(Ending(end)) as (server, channel, stub):
        with pytest.raises(RpcError) as raised:
            if kind == "unary":
                await stub.unary(b"x")
            elif kind == "count":
                assert [m async for m in stub.count(b"x")] == []
            elif kind == "sum":
                await stub.sum([b"x"])
            else:
                async with stub.chat() as call:
                    await call.send_request()
                    assert await call.recv_message() == b"first"
                    await call.recv_message()
        await assert_no_leaks(server, channel)
    return raised.value


@pytest.mark.parametrize("kind", ["unary", "count", "sum", "chat"])
async def test_grpc_error_from_a_handler_reaches_the_client_unchanged(kind):
    async def end():
        raise GRPCError(Status.FAILED_PRECONDITION, "nät %\n", b"\0details")

    error = await outcome(end, kind)
    assert (error.status, error.message, error.details) == (Status.FAILED_PRECONDITION, "nät %\n", b"\0details")


@pytest.mark.parametrize("kind", ["unary", "count", "sum", "chat"])
async def test_handler_exception_is_logged_and_sent_as_unknown_without_its_text(kind, caplog):
    async def end():
        raise KeyError(SECRET)

    with caplog.at_level(logging.ERROR, "orbit_net.server"):
        error = await outcome(end, kind)
    assert (error.status, error.message, error.details) == (Status.UNKNOWN, HIDDEN, None)
    [record] = caplog.records
    assert "/test.Echo/" in record.getMessage()
    assert SECRET in caplog.text


async def test_downstream_rpc_error_escaping_a_handler_becomes_unknown(caplog):
    async def end():
        raise RpcError(Status.NOT_FOUND, SECRET)

    error = await outcome(end)
    assert (error.status, error.message) == (Status.UNKNOWN, HIDDEN)
    assert SECRET in caplog.text


async def test_abort_sends_status_message_details_and_trailing_metadata():
    async def end():
        try:
            raise RpcError(Status.NOT_FOUND, "downstream", b"why")
        except RpcError as error:
            current_call().abort(error.status, error.message, error.details, metadata={"x-from": "below"})

    error = await outcome(end)
    assert (error.status, error.message, error.details) == (Status.NOT_FOUND, "downstream", b"why")
    assert dict(error.trailing_metadata) == {"x-from": "below"}


async def test_abort_with_ok_is_logged_and_becomes_unknown(caplog):
    async def end():
        current_call().abort(Status.OK)

    error = await outcome(end)
    assert error.status is Status.UNKNOWN
    assert "status other than OK" in caplog.text


async def test_grpc_error_with_ok_is_logged_and_becomes_unknown(caplog):
    async def end():
        raise GRPCError(Status.OK)

    assert (await outcome(end)).status is Status.UNKNOWN
    assert "status OK" in caplog.text


async def test_grpc_error_is_unwrapped_from_nested_task_groups():
    async def fail():
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(raising)
            await anyio.sleep_forever()

    async def raising():
        raise GRPCError(Status.ABORTED, "inner")

    async def end():
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(fail)
            await anyio.sleep_forever()

    error = await outcome(end)
    assert (error.status, error.message) == (Status.ABORTED, "inner")


async def test_handler_raising_a_group_of_several_exceptions_gives_status_unknown(caplog):
    """Two errors are no answer: UNKNOWN, and both are in the log."""

    async def end():
        raise ExceptionGroup("several", [GRPCError(Status.ABORTED, "one"), KeyError("two")])

    assert (await outcome(end)).status is Status.UNKNOWN
    assert "one" in caplog.text
    assert "two" in caplog.text


@pytest.mark.parametrize(
    "error", [TimeoutError, OSError, OrbitError, LocalProtocolError, anyio.EndOfStream, StopIteration]
)
async def test_runtime_exception_types_from_a_handler_become_unknown(error, caplog):
    class ResponseWriter(Echo):
        async def unary(self, request):
            raise error(SECRET) if error is not StopIteration else KeyError(SECRET)

    async with in_memory(ResponseWriter()) as (_, _, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x")
        assert raised.value.status is Status.UNKNOWN
        assert raised.value.message == HIDDEN


@pytest.mark.parametrize("kind", ["unary", "sum"])
async def test_unary_handler_that_sends_no_reply_becomes_unknown(kind, caplog):
    class Silent(Echo):
        def __mapping__(self):
            mapping = super().__mapping__()
            return {path: handler._replace(func=self.silent) for path, handler in mapping.items()}

        async def silent(self, stream):
            await stream.recv_message()

    async with in_memory(Silent()) as (_, _, stub):
        with pytest.raises(RpcError) as raised:
            await (stub.unary(b"x") if kind == "unary" else stub.sum([b"x"]))
        assert raised.value.status is Status.UNKNOWN
        assert "without sending a response" in caplog.text
        assert [m async for m in stub.count(b"1")] == []  # no message is fine for a stream


async def test_out_of_order_server_stream_operations_raise_without_ending_the_call():
    mistakes = []

    class Careless(Echo):
        def __mapping__(self):
            mapping = super().__mapping__()
            path = "/test.Echo/Unary"
            return mapping | {path: mapping[path]._replace(func=self.careless)}

        async def careless(self, stream):
            async def expect(call, **arguments):
                with pytest.raises(LocalProtocolError) as raised:
                    await call(**arguments)
                mistakes.append(str(raised.value))

            await expect(stream.send_trailing_metadata)
            await stream.send_initial_metadata()
            await expect(stream.send_initial_metadata)
            await stream.send_message(b"answer")
            await expect(stream.send_message, message=b"second")
            await stream.send_trailing_metadata()
            await expect(stream.send_message, message=b"late")
            await expect(stream.send_trailing_metadata)
            await expect(stream.send_initial_metadata)

    async with in_memory(Careless()) as (_, _, stub):
        assert await stub.unary(b"x") == b"answer"
    assert all(
        cause in text
        for cause, text in zip(
            [
                "one message",
                "initial metadata",
                "unary response",
                "send a message",
                "send trailers",
                "initial metadata",
            ],
            mistakes,
            strict=True,
        )
    )


async def test_unencodable_details_are_dropped_and_the_status_is_kept(caplog):
    async def end():
        raise GRPCError(Status.ABORTED, "x", object())

    error = await outcome(end)
    assert (error.status, error.details) == (Status.ABORTED, None)
    assert "details" in caplog.text


async def test_detail_messages_reach_the_client_as_rich_details():
    details = [ErrorInfo(reason="WHY", domain="test"), RetryInfo()]

    async def end():
        current_call().abort(Status.ABORTED, "x", details)

    error = await outcome(end)
    assert isinstance(error.details, bytes)
    assert error.rich_details == details
    assert error.detail(RetryInfo) == RetryInfo()

    async def end():
        raise GRPCError(Status.ABORTED, "x", b"no such thing")

    error = await outcome(end)
    assert (error.details, error.rich_details) == (b"no such thing", [])


async def test_custom_status_details_codec_is_used_on_both_sides():
    """With grpclib's codec shape on both sides, details are whatever the codec makes of them."""

    class Details:
        def encode(self, status, message, details):
            return repr(details).encode()

        def decode(self, status, message, data):
            return status, data

    async def end():
        raise GRPCError(Status.ABORTED, "x", {"a": 1})

    async with Server([Ending(end)], codec=RawCodec(), status_details_codec=Details()) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec(), status_details_codec=Details()) as channel:
            with pytest.raises(RpcError) as raised:
                await EchoStub(channel).unary(b"x")
    assert raised.value.details == (Status.ABORTED, b"{'a': 1}")


async def test_unknown_method_is_unimplemented_and_the_connection_survives():
    async with in_memory() as (server, channel, stub):
        for cardinality in Cardinality:
            call = channel.request("/test.Echo/Missing", cardinality, bytes, bytes)
            with pytest.raises(RpcError) as raised:
                async with call:
                    await call.send_message(b"x" * 100_000)
                    await call.recv_message()
            assert (raised.value.status, raised.value.message) == (
                Status.UNIMPLEMENTED,
                "Method not found: /test.Echo/Missing",
            )
        assert await stub.unary(b"x") == b"x"
        assert channel.subchannel._connector.connects == 1
        await assert_no_leaks(server, channel)


async def test_status_without_a_message_arrives_with_message_none():
    async def end():
        raise GRPCError(Status.ABORTED)

    error = await outcome(end)
    assert error.message is None
    assert str(error) == "ABORTED"
    assert not error.retryable


async def test_handler_cancel_is_seen_as_cancelled_by_the_client():
    async def end():
        await current_call().cancel()
        return b"late"

    assert (await outcome(end)).status is Status.CANCELLED


async def test_messages_before_the_error_are_delivered():
    """What was sent before the status is read before the status is raised."""

    class Breaking(Echo):
        async def count(self, request):
            yield b"1"
            yield b"2"
            raise GRPCError(Status.DATA_LOSS, "the rest is gone")

    async with in_memory(Breaking()) as (_, _, stub):
        got = []
        with pytest.raises(RpcError) as raised:
            async for message in stub.count(b"x"):
                got.append(message)  # noqa: PERF401 - the error is what ends the loop
        assert got == [b"1", b"2"]
        assert raised.value.status is Status.DATA_LOSS


async def test_stray_cancelled_error_in_a_handler_fails_only_its_call_as_unknown(caplog, anyio_backend):
    """On asyncio a handler may await something that was cancelled: UNKNOWN for its call, and the server goes on."""
    if anyio_backend == "trio":
        return  # nobody can make a Cancelled there

    class Careless(Echo):
        async def unary(self, request):
            if request == b"careless":
                raise anyio.get_cancelled_exc_class()
            return request

    async with in_memory(Careless()) as (server, channel, stub):
        for _ in range(3):
            with pytest.raises(RpcError) as raised:
                await stub.unary(b"careless")
            assert (raised.value.status, raised.value.message) == (Status.UNKNOWN, HIDDEN)
            assert await stub.unary(b"x") == b"x"
        assert channel.subchannel._connector.connects == 1
        assert "not its own" in caplog.text
        await assert_no_leaks(server, channel)


@pytest.mark.filterwarnings("error")
async def test_streaming_handler_that_returns_no_stream_logs_a_hint_to_yield(caplog):
    async def later(request):
        return [request]

    for method in (later, lambda request: request):
        caplog.clear()
        service = Echo()
        service.count = method
        async with in_memory(service) as (_, _, stub):
            with pytest.raises(RpcError, match=HIDDEN):
                assert [reply async for reply in stub.count(b"x")] == []
        assert "'yield'" in caplog.text


class Fixed:
    """A codec that makes one thing of everything, and notes what it was given."""

    def __init__(self, made):
        self.made = made
        self.given = []

    def encode(self, *given):
        """Note what is to be encoded."""
        self.given.append(given)
        return self.made


def test_absent_status_details_bypass_the_codec():
    codec = Fixed(b"")
    assert ServerEvents(codec).encode_details(Status.ABORTED, "text", None) is None
    assert ServerEvents().encode_details(Status.ABORTED, "text", None) is None
    assert codec.given == []


def test_bytes_details_are_sent_unchanged_without_a_custom_codec():
    encoder = ServerEvents()
    assert encoder.encode_details(Status.ABORTED, None, b"\x08\x0a") == b"\x08\x0a"
    messages = [BadRequest()]
    expected = StatusDetailsCodec().encode(Status.ABORTED, "text", messages)
    assert encoder.encode_details(Status.ABORTED, "text", messages) == expected
    assert encoder.encode_details(Status.ABORTED, None, b"\x08\x0a") == b"\x08\x0a"


def test_custom_details_codec_also_receives_bytes_details():
    codec = Fixed(b"made")
    encoder = ServerEvents(codec)
    assert encoder.encode_details(Status.ABORTED, "text", b"given") == b"made"
    assert codec.given == [(Status.ABORTED, "text", b"given")]


def test_details_codec_returning_non_bytes_raises_encode_error():
    with pytest.raises(EncodeError, match="str, not bytes"):
        ServerEvents(Fixed("text")).encode_details(Status.ABORTED, None, ["x"])
