"""Our client calls a grpcio server."""

from __future__ import annotations

import threading

import anyio
import grpc
import pytest
from google.protobuf.any_pb2 import Any
from google.rpc.error_details_pb2 import ErrorInfo
from google.rpc.status_pb2 import Status as RichStatus
from grpc_status import rpc_status
from grpclib.const import Cardinality, Status
from grpclib.encoding.proto import ProtoStatusDetailsCodec
from grpclib.exceptions import GRPCError

from orbit_net.client import Channel, ChannelSettings, detached
from orbit_net.errors import RpcError
from support.echo import Echo, EchoStub, RawCodec
from support.grpcio_peer import GrpcioEcho, Signal, grpcio_server, in_thread, our_client, our_server
from support.settle import until
from support.timeouts import retry_until_started

pytestmark = pytest.mark.anyio

MIB = 1_048_576
UNLIMITED = (("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1))


# --- the four kinds --------------------------------------------------------------------------------


async def test_our_client_gets_unary_responses_from_grpcio():
    async with our_client() as (_, stub):
        assert await stub.unary(b"hello") == b"hello"
        assert await stub.unary(b"") == b""


async def test_our_client_receives_a_grpcio_server_stream_in_order():
    async with our_client() as (_, stub):
        assert [reply async for reply in stub.count(b"1000")] == [b"%d" % number for number in range(1000)]
        assert [reply async for reply in stub.count(b"0")] == []


async def test_grpcio_server_receives_our_whole_client_stream():
    async with our_client() as (_, stub):
        assert await stub.sum([b"%d" % number for number in range(1000)]) == b"499500"
        assert await stub.sum([]) == b"0"


async def test_our_client_completes_a_bidi_stream_with_grpcio():
    async with our_client() as (_, stub):
        async with stub.chat() as stream:
            stream.start_sender([b"%d" % number for number in range(1000)])
            assert [reply async for reply in stream] == [b"%d" % number for number in range(1000)]
        async with stub.chat() as stream:
            await stream.send_request(end=True)
            assert await stream.recv_message() is None


async def test_our_client_alternates_requests_and_responses_with_grpcio():
    async with our_client() as (_, stub), stub.chat() as stream:
        number = 1
        while number < 2**20:
            await stream.send_message(b"%d" % number)
            number = 2 * int(await stream.recv_message())
        await stream.end()
        assert await stream.recv_message() is None


async def test_our_client_gets_ok_when_grpcio_ends_a_stream_early():
    class Early(GrpcioEcho):
        def chat(self, requests, context):
            yield next(requests)

    async with our_client(Early()) as (_, stub):
        async with stub.chat() as stream:
            await stream.send_message(b"first")
            assert [reply async for reply in stream] == [b"first"]
        assert await stub.unary(b"again") == b"again"


# --- metadata --------------------------------------------------------------------------------------

METADATA = [
    ("key", "one"),
    ("key", "two"),
    ("key-empty", ""),
    ("key-comma", "a, b,c"),
    ("key-punctuation", "!\"#$%&'()*+,-./:;<=>?@[\\]^_`{|}~"),
    ("key-long", "x" * 2_000),
    ("key-bin", bytes(range(256))),
    ("key-bin", b""),
    ("key-bin", b"\xff"),
    ("key.dots_and-dashes-bin", b"a"),
]


class _Metadata(GrpcioEcho):
    """Sends back what it got, as initial and as trailing metadata."""

    def chat(self, requests, context):
        got = [pair for pair in context.invocation_metadata() if pair[0].startswith("key")]
        agent = dict(context.invocation_metadata())["user-agent"]
        assert agent.startswith("grpc-python-orbit-net/")
        context.send_initial_metadata(got)
        context.set_trailing_metadata(got)
        yield b"here"

    def unary(self, request, context):
        context.set_trailing_metadata([("trailing-bin", b"\xff")])
        context.abort(grpc.StatusCode.ABORTED, "with metadata")


async def test_our_metadata_round_trips_through_a_grpcio_server():
    async with our_client(_Metadata()) as (_, stub), stub.chat(metadata=METADATA) as stream:
        await stream.send_request(end=True)
        await stream.recv_initial_metadata()
        assert await stream.recv_message() == b"here"
        await stream.recv_trailing_metadata()
        for got in (stream.initial_metadata, stream.trailing_metadata):
            assert sorted((key, value) for key, value in got.items() if key.startswith("key")) == sorted(METADATA)


async def test_our_client_gets_the_metadata_of_a_trailers_only_grpcio_error():
    async with our_client(_Metadata()) as (_, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"")
        assert caught.value.trailing_metadata["trailing-bin"] == b"\xff"
        async with stub.channel.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes) as stream:
            await stream.send_message(b"", end=True)
            with pytest.raises(GRPCError, match="with metadata"):
                await stream.recv_initial_metadata()
            assert not stream.initial_metadata


# --- statuses --------------------------------------------------------------------------------------

MESSAGES = ["", "plain", "100 %", "%41%", "täxt €uro 🐍", "line\nbreak\r\n\t", " blanks ", "\x01\x1f\x7f"]


async def test_our_client_gets_every_grpcio_status_code_and_message_unchanged():
    codes = {code.value[0]: code for code in grpc.StatusCode}

    class Failing(GrpcioEcho):
        def unary(self, request, context):
            number, _, text = request.decode().partition(":")
            context.abort(codes[int(number)], text)

    async def error(status, text):
        with pytest.raises(RpcError) as caught:
            await stub.unary(f"{status}:{text}".encode())
        return caught.value.status.value, caught.value.message or ""

    async with our_client(Failing()) as (_, stub):
        for status in range(1, 17):
            assert await error(status, "plain") == (status, "plain")
        for text in MESSAGES:
            assert await error(13, text) == (13, text)


async def test_our_client_gets_the_responses_sent_before_a_grpcio_error():
    class Failing(GrpcioEcho):
        def count(self, request, context):
            yield b"1"
            yield b"2"
            context.abort(grpc.StatusCode.DATA_LOSS, "gone")

    async with our_client(Failing()) as (_, stub):
        replies = stub.count(b"")
        assert [await anext(replies), await anext(replies)] == [b"1", b"2"]
        with pytest.raises(RpcError) as caught:
            await anext(replies)
        assert (caught.value.status, caught.value.message) == (Status.DATA_LOSS, "gone")


async def test_our_client_decodes_grpcio_status_details_with_the_grpclib_codec():
    info = ErrorInfo(reason="TEST", domain="echo")
    packed = Any()
    packed.Pack(info)

    class Failing(GrpcioEcho):
        def unary(self, request, context):
            context.abort_with_status(rpc_status.to_status(RichStatus(code=5, message="nobody", details=[packed])))

    given = {"status_details_codec": ProtoStatusDetailsCodec()}
    async with our_client(Failing(), given=given) as (_, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"")
        error = caught.value
        assert (error.status, error.message, error.details) == (Status.NOT_FOUND, "nobody", [info])


@pytest.mark.parametrize("path", ["/test.Echo/No", "/no.Service/Unary"])
async def test_unknown_method_of_a_grpcio_server_is_unimplemented(path):
    async with our_client() as (_, stub):
        for cardinality in Cardinality:
            async with stub.channel.request(path, cardinality, bytes, bytes) as stream:
                with pytest.raises(RpcError) as caught:
                    await stream.send_message(b"", end=True)
                    await stream.recv_message()
            assert caught.value.status is Status.UNIMPLEMENTED


async def test_response_in_an_encoding_we_did_not_accept_fails_with_internal():
    """A reply that the server compresses although we accept nothing is INTERNAL (compression.md); the channel lives."""

    class Compressing(GrpcioEcho):
        def unary(self, request, context):
            if request != b"plain":
                context.set_compression(grpc.Compression.Gzip)
            return request * 1_000

    async with our_client(Compressing(), settings=ChannelSettings(accept_compression=())) as (_, stub):
        with pytest.raises(RpcError, match="gzip") as caught:
            await stub.unary(b"x")
        assert caught.value.status is Status.INTERNAL
        assert await stub.unary(b"plain") == b"plain" * 1_000


# --- deadlines and cancellation --------------------------------------------------------------------


class _Waiting(GrpcioEcho):
    """Waits for its cancellation, and says when it came."""

    def __init__(self):
        self.begun = Signal()
        self.cancelled = Signal()

    def _watch(self, context):
        over = threading.Event()

        def end():
            over.set()
            self.cancelled.set()

        assert context.add_callback(end)
        return over

    def unary(self, request, context):
        over = self._watch(context)
        self.begun.set()
        over.wait(10)
        return b""

    def chat(self, requests, context):
        over = self._watch(context)
        yield b"here"
        over.wait(10)


class _Asked(GrpcioEcho):
    """Answers with the seconds that it has left."""

    def unary(self, request, context):
        return b"%f" % context.time_remaining()


NEVER = 1e12
"""grpcio gives hundreds of years where no deadline was sent."""


async def test_grpcio_server_sees_our_deadline():
    async with our_client(_Asked()) as (_, stub):
        assert float(await stub.unary(b"")) > NEVER
        for timeout in (5, 30, 7_200, 10_000_000):
            seen = float(await stub.unary(b"", timeout=timeout))
            assert 0.95 * timeout < seen <= 1.05 * timeout


async def test_our_deadline_fails_the_call_and_cancels_the_grpcio_handler():
    service = _Waiting()
    async with our_client(service) as (_, stub):

        async def call(timeout):
            with pytest.raises(RpcError) as caught:
                await stub.unary(b"", timeout=timeout)
            assert caught.value.status is Status.DEADLINE_EXCEEDED

        await retry_until_started(call, service.begun.is_set)
        await service.cancelled.wait()


async def test_our_deadline_ends_an_open_stream_to_grpcio():
    service = _Waiting()
    async with our_client(service) as (_, stub), stub.chat(timeout=1) as stream:
        await stream.send_request()
        assert await stream.recv_message() == b"here"
        with pytest.raises(RpcError) as caught:
            await stream.recv_message()
        assert caught.value.status is Status.DEADLINE_EXCEEDED
        await service.cancelled.wait()


@pytest.mark.parametrize("how", ["inherited", "detached"])
async def test_nested_call_inherits_the_handlers_deadline_unless_detached(how):
    async with our_client(_Asked()) as (_, inner):

        class Passing(Echo):
            async def unary(self, request):
                if how == "inherited":
                    return await inner.unary(request)
                with detached():
                    return await inner.unary(request)

        async with our_server(Passing()) as (_, stub):
            future = stub.unary.future(b"", timeout=30)
            seen = float(await in_thread(future.result))
            assert 25 < seen <= 31 if how == "inherited" else seen > NEVER


async def test_cancel_scope_cancels_the_call_on_the_grpcio_server():
    service = _Waiting()
    async with our_client(service) as (_, stub):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stub.unary, b"")
            await service.begun.wait()
            tasks.cancel_scope.cancel()
        await service.cancelled.wait()


@pytest.mark.parametrize("how", ["cancel", "leave"])
async def test_abandoned_stream_is_cancelled_on_the_grpcio_server(how):
    service = _Waiting()
    async with our_client(service) as (_, stub):
        async with stub.chat() as stream:
            await stream.send_request()
            assert await stream.recv_message() == b"here"
            if how == "cancel":
                await stream.cancel()
        await service.cancelled.wait()


async def test_channel_close_fails_calls_and_cancels_them_on_the_grpcio_server():
    service = _Waiting()
    async with our_client(service) as (_, stub), anyio.create_task_group() as tasks:

        async def call():
            with pytest.raises(RpcError) as caught:
                await stub.unary(b"")
            assert caught.value.status is Status.UNAVAILABLE

        tasks.start_soon(call)
        await service.begun.wait()
        stub.channel.close()
        await service.cancelled.wait()


async def test_our_client_gets_cancelled_when_the_grpcio_handler_cancels():
    class Cancelling(GrpcioEcho):
        def chat(self, requests, context):
            yield b"here"
            next(requests)
            context.cancel()

    async with our_client(Cancelling()) as (_, stub), stub.chat() as stream:
        await stream.send_request()
        assert await stream.recv_message() == b"here"
        await stream.send_message(b"")
        with pytest.raises(RpcError) as caught:
            await stream.recv_message()
        assert caught.value.status is Status.CANCELLED


async def test_calls_in_flight_fail_when_grpcio_stops_without_grace():
    service = _Waiting()
    async with our_client(service) as (server, stub), anyio.create_task_group() as tasks:

        async def call():
            with pytest.raises(RpcError) as caught:
                await stub.unary(b"")
            assert caught.value.status in (Status.UNAVAILABLE, Status.CANCELLED)

        tasks.start_soon(call)
        await service.begun.wait()
        await in_thread(server.stop, None)


# --- sizes and numbers -----------------------------------------------------------------------------


async def test_our_client_exchanges_16_mib_messages_with_grpcio():
    large = bytes(range(256)) * (16 * MIB // 256)
    settings = ChannelSettings(max_receive_message=16 * MIB)
    async with our_client(settings=settings, options=UNLIMITED) as (_, stub):
        assert await stub.unary(large) == large
        async with stub.chat() as stream:
            stream.start_sender([large, b"", large])
            assert [reply async for reply in stream] == [large, b"", large]


async def test_oversized_message_to_or_from_grpcio_is_resource_exhausted():
    class Large(GrpcioEcho):
        def sum(self, requests, context):
            return bytes(4 * MIB + 1)

    async def chat():
        async with stub.chat() as stream:
            await stream.send_message(bytes(4 * MIB + 1), end=True)
            await stream.recv_message()

    async with our_client(Large()) as (_, stub):
        assert await stub.unary(bytes(4 * MIB)) == bytes(4 * MIB)
        for call in (lambda: stub.unary(bytes(4 * MIB + 1)), chat, lambda: stub.sum([])):
            with pytest.raises(RpcError) as caught:
                await call()
            assert caught.value.status is Status.RESOURCE_EXHAUSTED
        assert await stub.unary(b"again") == b"again"


async def test_message_over_the_send_limit_is_resource_exhausted():
    settings = ChannelSettings(max_send_message=1_000)
    async with our_client(settings=settings) as (_, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(bytes(1_001))
        assert caught.value.status is Status.RESOURCE_EXHAUSTED
        assert await stub.unary(bytes(1_000)) == bytes(1_000)


async def test_calls_beyond_grpcios_stream_limit_all_succeed():
    # Its overload protection would refuse calls within the limit as well, while it cleans up after earlier ones.
    options = [("grpc.max_concurrent_streams", 5), ("grpc.http.overload_protection", 0)]
    async with our_client(options=options) as (_, stub):
        async with anyio.create_task_group() as tasks:

            async def call(number):
                assert await stub.unary(b"%d" % number) == b"%d" % number

            for number in range(500):
                tasks.start_soon(call, number)


async def test_concurrent_streams_to_a_grpcio_server_all_complete():
    requests = [b"%d" % number * 1_000 for number in range(50)]
    async with our_client() as (_, stub), anyio.create_task_group() as tasks:

        async def call():
            async with stub.chat() as stream:
                stream.start_sender(requests)
                assert [reply async for reply in stream] == requests

        for _ in range(10):
            tasks.start_soon(call)


async def test_unread_grpcio_responses_do_not_exhaust_the_connection_window():
    class Generous(GrpcioEcho):
        def count(self, request, context):
            for _ in range(3):
                yield bytes(60_000)

    async with our_client(Generous()) as (_, stub):
        for _ in range(100):
            async with stub.count(b"") as replies:
                assert len(await anext(replies)) == 60_000
        assert await stub.unary(b"alive") == b"alive"


async def test_slow_grpcio_server_applies_backpressure_to_our_sender():
    proceed = threading.Event()

    class Slow(GrpcioEcho):
        def sum(self, requests, context):
            proceed.wait(10)
            return b"%d" % sum(len(request) for request in requests)

    sent = 0

    async def requests():
        nonlocal sent
        for sent in range(1, 201):  # noqa: B007 - counts for the test
            yield bytes(100_000)

    result = []

    async def call():
        result.append(await stub.sum(requests()))

    async with our_client(Slow()) as (_, stub):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(call)
            await until(lambda: sent)
            for _ in range(100):
                await anyio.wait_all_tasks_blocked()
            assert sent < 150
            proceed.set()
        assert result == [b"20000000"]


async def test_channel_reconnects_after_a_grpcio_server_restart():
    async with grpcio_server() as (first, target):
        async with Channel(target, codec=RawCodec()) as channel:
            stub = EchoStub(channel)
            assert await stub.unary(b"one") == b"one"
            await in_thread(first.stop(0).wait)
            async with grpcio_server(address=target):
                call = channel.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes, wait_for_ready=True)
                async with call:
                    await call.send_message(b"two")
                    assert await call.recv_message() == b"two"
