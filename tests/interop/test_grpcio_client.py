"""grpcio calls our server."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import anyio
import grpc
import pytest
from google.rpc.error_details_pb2 import ErrorInfo
from grpc_status import rpc_status
from grpclib.const import Status
from grpclib.encoding.proto import ProtoStatusDetailsCodec
from grpclib.exceptions import GRPCError

from orbit_net.server import FloodLimits, ServerSettings, current_call
from support.echo import Echo
from support.grpcio_peer import CLIENT, Signal, in_thread, our_server
from support.timeouts import HANG, retry_until_started

pytestmark = pytest.mark.anyio

MIB = 1_048_576
UNLIMITED = (("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1))


def failing(call, *arguments, **options):
    """Return the error of a call; run it in a thread."""
    with pytest.raises(grpc.RpcError) as caught:
        result = call(*arguments, **options)
        if not isinstance(result, bytes):
            list(result)
    return caught.value


# --- the four kinds --------------------------------------------------------------------------------


async def test_grpcio_client_gets_unary_responses_from_our_server():
    async with our_server() as (_, stub):
        assert await in_thread(stub.unary, b"hello") == b"hello"
        assert await in_thread(stub.unary, b"") == b""


async def test_grpcio_client_receives_our_server_stream_in_order():
    async with our_server() as (_, stub):
        assert await in_thread(lambda: list(stub.count(b"1000"))) == [b"%d" % number for number in range(1000)]
        assert await in_thread(lambda: list(stub.count(b"0"))) == []


async def test_our_server_receives_a_whole_grpcio_client_stream():
    async with our_server() as (_, stub):
        assert await in_thread(stub.sum, iter([b"%d" % number for number in range(1000)])) == b"499500"
        assert await in_thread(stub.sum, iter([])) == b"0"


async def test_grpcio_client_completes_a_bidi_stream_with_our_server():
    requests = [b"%d" % number for number in range(1000)]
    async with our_server() as (_, stub):
        assert await in_thread(lambda: list(stub.chat(iter(requests)))) == requests
        assert await in_thread(lambda: list(stub.chat(iter([])))) == []


async def test_grpcio_client_alternates_requests_and_responses_with_our_server():
    def play(stub):
        answers = SimpleQueue()

        def requests():
            number = 1
            while number <= 2**20:
                yield b"%d" % number
                number = 2 * answers.get(timeout=10)

        replies = []
        for reply in stub.chat(requests()):
            replies.append(int(reply))
            answers.put(int(reply))
        return replies

    async with our_server() as (_, stub):
        assert await in_thread(play, stub) == [2**power for power in range(21)]


async def test_grpcio_client_gets_ok_when_our_server_ends_a_stream_early():
    class Early(Echo):
        async def chat(self, stream):
            await stream.send_message(await stream.recv_message())

    def play(stub):
        done = threading.Event()

        def requests():
            yield b"first"
            done.wait(10)

        replies = list(stub.chat(requests()))
        done.set()
        return replies

    async with our_server(Early()) as (_, stub):
        assert await in_thread(play, stub) == [b"first"]
        assert await in_thread(stub.unary, b"again") == b"again"


async def test_grpcio_client_gets_our_headers_before_it_sends_a_message():
    async with our_server() as (server, _):
        await in_thread(asyncio.run, _open_then_send(server.addresses[0]))


async def _open_then_send(target):
    async with grpc.aio.insecure_channel(target, options=CLIENT) as channel:
        call = channel.stream_stream("/test.Echo/Chat")(timeout=HANG)
        await call.initial_metadata()
        await call.write(b"x")
        await call.done_writing()
        assert [reply async for reply in call] == [b"x"]
        call = channel.stream_unary("/test.Echo/Sum")(timeout=HANG)
        await call.initial_metadata()
        await call.write(b"5")
        await call.done_writing()
        assert await call == b"5"


# --- metadata --------------------------------------------------------------------------------------


class _Metadata(Echo):
    """Sends back what it got, as initial and as trailing metadata."""

    async def chat(self, stream):
        got = [pair for pair in stream.metadata.items() if pair[0].startswith("key")]
        assert stream.user_agent.startswith("grpc-python/")
        await stream.send_initial_metadata(metadata=got)
        await stream.send_message(b"here")
        await stream.send_trailing_metadata(metadata=got)

    async def unary(self, request):
        current_call().trailing_metadata = {"trailing-bin": b"\xff"}
        raise GRPCError(Status.ABORTED, "with metadata")


METADATA = [
    ("key", "one"),
    ("key", "two"),
    ("key-empty", ""),
    ("key-comma", "a, b,c"),
    ("key-punctuation", "!\"#$%&'()*+,-./:;<=>?@[\\]^_`{|}~"),
    ("key-long", "x" * 4_000),
    ("key-bin", bytes(range(256))),
    ("key-bin", b""),
    ("key-bin", b"\xff"),
    ("key.dots_and-dashes-bin", b"a"),
]


async def test_grpcio_client_metadata_round_trips_in_headers_and_trailers():
    def call(stub):
        replies = stub.chat(iter([]), metadata=METADATA)
        assert list(replies) == [b"here"]
        return replies.initial_metadata(), replies.trailing_metadata()

    async with our_server(_Metadata()) as (_, stub):
        for got in await in_thread(call, stub):
            assert sorted((key, value) for key, value in got if key.startswith("key")) == sorted(METADATA)


async def test_grpcio_client_gets_the_metadata_of_a_trailers_only_error():
    async with our_server(_Metadata()) as (_, stub):
        error = await in_thread(failing, stub.unary, b"")
        assert error.code() is grpc.StatusCode.ABORTED
        assert ("trailing-bin", b"\xff") in error.trailing_metadata()


# --- statuses --------------------------------------------------------------------------------------

MESSAGES = ["", "plain", "100 %", "%41%", "täxt €uro 🐍", "line\nbreak\r\n\t", " blanks ", "\x00\x1f\x7f"]


async def test_grpcio_client_gets_every_status_code_and_message_unchanged():
    class Failing(Echo):
        async def unary(self, request):
            number, _, text = request.decode().partition(":")
            raise GRPCError(Status(int(number)), text)

    def calls(stub):
        for status in list(Status)[1:]:
            error = failing(stub.unary, b"%d:plain" % status.value)
            assert (error.code().value[0], error.details()) == (status.value, "plain")
        for text in MESSAGES:
            assert failing(stub.unary, f"13:{text}".encode()).details() == text

    async with our_server(Failing()) as (_, stub):
        await in_thread(calls, stub)


async def test_grpcio_client_gets_the_responses_sent_before_an_error():
    class Failing(Echo):
        async def count(self, request):
            yield b"1"
            yield b"2"
            raise GRPCError(Status.DATA_LOSS, "gone")

    def call(stub):
        replies = stub.count(b"")
        assert [next(replies), next(replies)] == [b"1", b"2"]
        return failing(lambda: replies)

    async with our_server(Failing()) as (_, stub):
        error = await in_thread(call, stub)
        assert (error.code(), error.details()) == (grpc.StatusCode.DATA_LOSS, "gone")


async def test_grpcio_client_reads_status_details_from_the_grpclib_codec():
    class Failing(Echo):
        async def unary(self, request):
            raise GRPCError(Status.NOT_FOUND, "nobody", [ErrorInfo(reason="TEST", domain="echo")])

    async with our_server(Failing(), status_details_codec=ProtoStatusDetailsCodec()) as (_, stub):
        status = rpc_status.from_call(await in_thread(failing, stub.unary, b""))
        assert (status.code, status.message) == (5, "nobody")
        info = ErrorInfo()
        assert status.details[0].Unpack(info)
        assert info == ErrorInfo(reason="TEST", domain="echo")


async def test_grpcio_client_gets_unknown_without_the_handlers_exception_text(caplog):
    class Failing(Echo):
        async def unary(self, request):
            raise ValueError("secret")

    async with our_server(Failing()) as (_, stub):
        error = await in_thread(failing, stub.unary, b"")
        assert error.code() is grpc.StatusCode.UNKNOWN
        assert "secret" not in error.details()
    assert "secret" in caplog.text


@pytest.mark.parametrize("path", ["/test.Echo/No", "/no.Service/Unary"])
async def test_grpcio_client_gets_unimplemented_for_an_unknown_method(path):
    async with our_server() as (_, stub):
        channel = stub.channel
        for kind, request in (
            (channel.unary_unary, b""),
            (channel.unary_stream, b""),
            (channel.stream_unary, iter([b""])),
            (channel.stream_stream, iter([b""])),
        ):
            error = await in_thread(failing, kind(path), request)
            assert error.code() is grpc.StatusCode.UNIMPLEMENTED


async def test_compressed_request_is_unimplemented_if_compression_is_disabled():
    async with our_server(settings=ServerSettings(accept_compression=())) as (_, stub):
        error = await in_thread(failing, stub.unary, b"x" * 1_000, compression=grpc.Compression.Gzip)
        assert error.code() is grpc.StatusCode.UNIMPLEMENTED
        assert await in_thread(stub.unary, b"x" * 1_000) == b"x" * 1_000


# --- deadlines and cancellation --------------------------------------------------------------------


class _Waiting(Echo):
    """Waits for its cancellation, and says when it came."""

    def __init__(self):
        self.begun = anyio.Event()
        self.cancelled = anyio.Event()

    async def _wait(self):
        self.begun.set()
        try:
            await anyio.sleep_forever()
        finally:
            self.cancelled.set()

    async def unary(self, request):
        await self._wait()

    async def chat(self, stream):
        await stream.send_message(b"here")
        await self._wait()


async def test_our_handler_sees_the_deadline_of_a_grpcio_client():
    class Asked(Echo):
        async def unary(self, request):
            deadline = current_call().deadline
            return b"none" if deadline is None else b"%d" % deadline.time_remaining()

    async with our_server(Asked()) as (_, stub):
        assert await in_thread(stub.unary, b"") == b"none"
        for timeout in (30, 7_200, 10_000_000):
            seen = float(await in_thread(stub.unary, b"", timeout=timeout))
            assert 0.95 * timeout < seen < 1.05 * timeout  # grpcio rounds


async def test_grpcio_client_deadline_fails_the_call_and_cancels_our_handler():
    service = _Waiting()
    async with our_server(service) as (_, stub):

        async def call(timeout):
            error = await in_thread(failing, stub.unary, b"", timeout=timeout)
            assert error.code() is grpc.StatusCode.DEADLINE_EXCEEDED

        await retry_until_started(call, service.begun.is_set)
        await service.cancelled.wait()


async def test_grpcio_client_deadline_ends_an_open_stream():
    service = _Waiting()

    def call(stub):
        replies = stub.chat(iter([]), timeout=1)
        assert next(replies) == b"here"
        return failing(lambda: replies)

    async with our_server(service) as (_, stub):
        assert (await in_thread(call, stub)).code() is grpc.StatusCode.DEADLINE_EXCEEDED
        await service.cancelled.wait()


async def test_our_server_enforces_the_grpc_timeout_header_itself():
    service = _Waiting()

    def call(stub, timeout):
        method = stub.channel.unary_unary("/test.Echo/Unary")
        return failing(method, b"", metadata=[("grpc-timeout", f"{timeout * 1e3:.0f}m")])

    async with our_server(service) as (_, stub):

        async def overdue(timeout):
            error = await in_thread(call, stub, timeout)
            assert error.code() is grpc.StatusCode.DEADLINE_EXCEEDED

        await retry_until_started(overdue, service.begun.is_set)
        await service.cancelled.wait()


async def test_grpcio_client_cancelling_a_unary_call_cancels_our_handler():
    service = _Waiting()
    async with our_server(service) as (_, stub):
        future = stub.unary.future(b"")
        await service.begun.wait()
        future.cancel()
        await service.cancelled.wait()
        assert future.cancelled()


async def test_grpcio_client_cancelling_a_stream_cancels_our_handler():
    service = _Waiting()

    def call(stub):
        replies = stub.chat(iter([]))
        assert next(replies) == b"here"
        replies.cancel()

    async with our_server(service) as (_, stub):
        await in_thread(call, stub)
        await service.cancelled.wait()


async def test_grpcio_client_disconnect_cancels_our_handler():
    service = _Waiting()
    async with our_server(service) as (_, stub):
        future = stub.unary.future(b"")
        await service.begun.wait()
        await in_thread(stub.channel.close)
        assert future.done()
        await service.cancelled.wait()


async def test_grpcio_client_gets_cancelled_when_our_handler_cancels():
    class Cancelling(Echo):
        async def chat(self, stream):
            await stream.send_message(b"here")
            await stream.recv_message()
            await stream.cancel()

    def call(stub):
        go_on = threading.Event()

        def requests():
            go_on.wait(10)
            yield b""

        replies = stub.chat(requests())
        assert next(replies) == b"here"
        go_on.set()
        return failing(lambda: replies)

    async with our_server(Cancelling()) as (_, stub):
        assert (await in_thread(call, stub)).code() is grpc.StatusCode.CANCELLED


async def test_grpcio_call_in_flight_is_unavailable_when_our_server_closes():
    service = _Waiting()
    async with our_server(service) as (server, stub):
        future = stub.unary.future(b"")
        await service.begun.wait()
        server.close()
        error = await in_thread(failing, future.result, timeout=10)
        assert error.code() is grpc.StatusCode.UNAVAILABLE
        await service.cancelled.wait()


# --- sizes and numbers -----------------------------------------------------------------------------


async def test_grpcio_client_exchanges_16_mib_messages_with_raised_limits():
    large = bytes(range(256)) * (16 * MIB // 256)

    def calls(stub):
        assert stub.unary(large) == large
        assert list(stub.chat(iter([large, b"", large]))) == [large, b"", large]

    settings = ServerSettings(max_receive_message=16 * MIB)
    async with our_server(settings=settings, options=UNLIMITED) as (_, stub):
        await in_thread(calls, stub)


async def test_grpcio_client_gets_resource_exhausted_for_oversized_messages():
    class Large(Echo):
        async def sum(self, requests):
            return bytes(4 * MIB + 1)

    def calls(stub):
        assert stub.unary(bytes(4 * MIB)) == bytes(4 * MIB)
        for error in (
            failing(stub.unary, bytes(4 * MIB + 1)),
            failing(stub.chat, iter([bytes(4 * MIB + 1)])),
            failing(stub.sum, iter([])),
        ):
            assert error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert stub.unary(b"again") == b"again"

    async with our_server(Large()) as (_, stub):
        await in_thread(calls, stub)


async def test_grpcio_calls_beyond_our_stream_limit_all_succeed():
    def calls(stub):
        futures = [stub.unary.future(b"%d" % number) for number in range(500)]
        assert [future.result(timeout=15) for future in futures] == [b"%d" % number for number in range(500)]

    async with our_server(settings=ServerSettings(max_concurrent_streams=10)) as (_, stub):
        await in_thread(calls, stub)


async def test_concurrent_streams_of_a_grpcio_client_all_complete():
    requests = [b"%d" % number * 1_000 for number in range(50)]

    def calls(stub):
        with ThreadPoolExecutor(10) as pool:
            assert list(pool.map(lambda _: list(stub.chat(iter(requests))), range(10))) == [requests] * 10

    async with our_server() as (_, stub):
        await in_thread(calls, stub)


async def test_unread_grpcio_requests_do_not_exhaust_the_connection_window():
    class Careless(Echo):
        async def sum(self, requests):
            return b"enough"

    def calls(stub):
        for _ in range(100):
            assert stub.sum(iter([bytes(60_000)] * 2)) == b"enough"

    async with our_server(Careless()) as (_, stub):
        await in_thread(calls, stub)


async def test_slow_grpcio_client_applies_backpressure_to_our_handler():
    sent = 0

    class Pushing(Echo):
        async def count(self, request):
            nonlocal sent
            for sent in range(1, 201):  # noqa: B007 - counts for the test
                yield bytes(100_000)

    first_seen, proceed = Signal(), threading.Event()

    def call(stub):
        replies = stub.count(b"")
        sizes = [len(next(replies))]
        first_seen.set()
        proceed.wait(10)
        return sizes + [len(reply) for reply in replies]

    async with our_server(Pushing(), options=[("grpc.http2.bdp_probe", 0)]) as (_, stub):
        result = []

        async def run():
            result.append(await in_thread(call, stub))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(run)
            await first_seen.wait()
            for _ in range(100):
                await anyio.wait_all_tasks_blocked()
            assert sent < 150
            proceed.set()
        assert result == [[100_000] * 200]


# --- one call's misfortune -------------------------------------------------------------------------


@pytest.mark.parametrize("text", ["the reason is this. " * 1_000, "äöü€" * 2_000])
async def test_overlong_status_message_reaches_grpcio_truncated(text):
    """grpcio's client rejects large trailers at random, so the call is repeated."""

    class Verbose(Echo):
        async def unary(self, request):
            raise GRPCError(Status.NOT_FOUND, text)

    async with our_server(Verbose()) as (_, stub):
        for _ in range(20):
            error = await in_thread(failing, stub.unary, b"x")
            assert error.code() is grpc.StatusCode.NOT_FOUND
            assert len(error.details()) > 500
            assert text.startswith(error.details())


@pytest.mark.stress
async def test_cancelled_calls_to_an_unknown_method_do_not_disturb_other_calls():
    # The server counts the resets of one read before it sees their methods, so a burst must be within the limit.
    held, burst = anyio.Event(), FloodLimits().resets // 2

    class Holding(Echo):
        def __init__(self):
            self.begun = 0
            self.go = anyio.Event()

        async def unary(self, request):
            self.begun += 1
            if self.begun == 12:
                held.set()
            await self.go.wait()
            return request

    service = Holding()
    async with our_server(service) as (server, stub):
        honest = [stub.unary.future(b"%d" % number) for number in range(12)]
        await held.wait()
        unknown = stub.channel.unary_unary("/test.Echo/Missing")
        for _ in range(10):
            for _ in range(burst):  # the server cannot run meanwhile, so each reset arrives before its answer
                unknown.future(b"x").cancel()
            assert await in_thread(unknown.future(b"x").code) is grpc.StatusCode.UNIMPLEMENTED
        service.go.set()
        replies = [await in_thread(call.result) for call in honest]
        assert replies == [b"%d" % number for number in range(12)]
        assert server.counters.opened == 0, "a connection has ended"


@pytest.mark.parametrize(("size", "is_whole"), [(7_800, True), (12_000, False), (16_000, False)])
async def test_long_error_keeps_its_status_for_a_default_grpcio_client(size, is_whole):
    class Failing(Echo):
        async def unary(self, request):
            current_call().abort(Status.INVALID_ARGUMENT, "x" * size)

    async with our_server(Failing()) as (_, stub):
        error = await in_thread(failing, stub.unary, b"")
    assert error.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert (len(error.details()) == size) == is_whole
