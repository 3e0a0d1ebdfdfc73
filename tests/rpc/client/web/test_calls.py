"""Everything above the stream interface works over each web protocol and HTTP version."""

from contextlib import asynccontextmanager

import anyio
import pytest
from grpclib.const import Cardinality
from grpclib.exceptions import GRPCError

from orbit_net.client import Channel, ChannelSettings, RoundRobin, WebProtocol
from orbit_net.errors import RpcError
from orbit_net.server import Server, ServerSettings, current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.event_recorder import Witness
from support.settle import turns, until

pytestmark = pytest.mark.anyio

RETRY = {"maxAttempts": 3, "initialBackoff": "0.001s", "maxBackoff": "0.001s", "backoffMultiplier": 1}
RETRIED = {"methodConfig": [{"name": [{}], "retryPolicy": {**RETRY, "retryableStatusCodes": ["UNAVAILABLE"]}}]}
HEDGED = {"methodConfig": [{"name": [{}], "hedgingPolicy": {"maxAttempts": 2, "hedgingDelay": "0s"}}]}


@pytest.fixture(params=["connect 1.1", "connect 2", "grpc-web 1.1", "grpc-web 2"])
def protocol(request):
    name, version = request.param.split()
    return WebProtocol(name, http_version=version, half_duplex=True, max_connections=2)


@asynccontextmanager
async def serving(service, settings=None):
    async with Server([service], codec=RawCodec(), settings=settings, web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        yield target


@asynccontextmanager
async def calling(protocol, service, server=None, **options):
    async with (
        serving(service, server) as target,
        Channel(target, protocol=protocol, codec=RawCodec(), **options) as channel,
    ):
        yield EchoStub(channel)


class Stalling(Echo):
    """Never answers its first call."""

    def __init__(self):
        self.started, self.cancelled = anyio.Event(), anyio.Event()

    async def unary(self, request):
        if not self.started.is_set():
            self.started.set()
            try:
                await anyio.sleep_forever()
            finally:
                self.cancelled.set()
        return request


async def status_of(call):
    with pytest.raises(RpcError) as caught:
        await call
    return caught.value.status


@pytest.mark.parametrize("compression", [None, "gzip"])
async def test_all_four_kinds_of_call_return_their_messages(protocol, compression):
    server, settings = ServerSettings(compression=compression), ChannelSettings(compression=compression)
    async with calling(protocol, Echo(), server, settings=settings) as stub:
        for message in (b"", b"small", bytes(1_000_000)):
            assert await stub.unary(message) == message
        assert [each async for each in stub.count(b"2")] == [b"0", b"1"]
        assert (await stub.sum([b"1", b"2"]), await stub.sum([])) == (b"3", b"0")
        assert [each async for each in stub.chat([b"a", b"", b"b"])] == [b"a", b"", b"b"]
        assert stub.channel.subchannel.streams == 0


@pytest.mark.slow
async def test_retry_policy_repeats_unary_and_streaming_calls_that_got_no_message(protocol):
    class Flaky(Echo):
        attempts = 0

        async def unary(self, request):
            self.attempts += 1
            if current_call().previous_attempts < 2:
                raise GRPCError(Status.UNAVAILABLE)
            return request

        async def count(self, request):
            yield await self.unary(request)
            raise GRPCError(Status.UNAVAILABLE)

        async def sum(self, requests):
            return await self.unary(await super().sum(requests))

    async with calling(protocol, service := Flaky(), service_config=RETRIED) as stub:
        assert await stub.unary(b"a") == b"a"
        assert await stub.sum([b"1", b"2"]) == b"3"
        assert await anext(replies := stub.count(b"b")) == b"b"
        assert await status_of(anext(replies)) is Status.UNAVAILABLE
    assert service.attempts == 9


async def test_hedged_call_returns_the_faster_attempt_and_cancels_the_other(protocol):
    async with calling(protocol, service := Stalling(), service_config=HEDGED) as stub:
        assert await stub.unary(b"a") == b"a"
        await service.cancelled.wait()


async def test_cancelling_the_caller_cancels_the_handler_and_keeps_the_channel_usable(protocol):
    async with calling(protocol, service := Stalling()) as stub:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stub.unary, b"")
            await service.started.wait()
            tasks.cancel_scope.cancel()
        await service.cancelled.wait()
        assert await stub.unary(b"a") == b"a"


async def test_closing_the_channel_fails_an_open_call_with_unavailable(protocol):
    async with calling(protocol, Echo()) as stub, stub.chat() as call:
        await call.send_request()
        stub.channel.close()
        assert await status_of(call.recv_message()) is Status.UNAVAILABLE


async def test_metadata_and_deadline_arrive_before_any_message_of_a_stream(protocol):
    class Reporting(Echo):
        async def chat(self, stream):
            await stream.send_initial_metadata(metadata=stream.metadata)
            await stream.recv_message()
            await stream.send_trailing_metadata(metadata={"hours": str(round(stream.deadline.time_remaining() / 3600))})

    async with calling(protocol, Reporting()) as stub, stub.chat(metadata={"a-bin": b"\xff"}, timeout=7200) as call:
        await call.recv_initial_metadata()
        assert call.initial_metadata["a-bin"] == b"\xff"
        await call.end()
    assert dict(call.trailing_metadata) == {"hours": "2"}


@pytest.mark.parametrize("compression", [None, "gzip"])
async def test_response_one_byte_above_the_limit_is_resource_exhausted(protocol, compression):
    server, settings = ServerSettings(compression=compression), ChannelSettings(max_receive_message=1_000)
    async with calling(protocol, Echo(), server, settings=settings) as stub:
        assert await status_of(stub.unary(bytes(1_001))) is Status.RESOURCE_EXHAUSTED
        assert await stub.unary(bytes(1_000)) == bytes(1_000)


async def test_unread_stream_buffers_a_bounded_amount_and_blocks_no_other_call(protocol):
    class Endless(Echo):
        async def count(self, request):
            while True:
                yield bytes(50_000)

    async with calling(protocol, Endless()) as stub, stub.count(b"") as replies:
        stream = replies._call._call.stream
        await until(lambda: stream.full)
        await turns(200)
        assert len(stream.inbox) < 25
        assert await stub.unary(b"a") == b"a"
        assert {len(await anext(replies)) for _ in range(50)} == {50_000}


@pytest.mark.slow
async def test_calls_beyond_the_connection_or_stream_limit_wait_and_succeed(protocol):
    async def call(message):
        assert await stub.unary(message) == message
        assert stub.channel.subchannel.streams <= 2

    server = ServerSettings(max_concurrent_streams=2)
    async with calling(protocol, Echo(), server) as stub, anyio.create_task_group() as tasks:
        for number in range(8):
            tasks.start_soon(call, bytes([number]) * 300_000)  # too large to be retried


async def test_round_robin_reaches_each_server_and_observers_see_each_call_end(protocol):
    with Witness() as witness:
        async with serving(Echo()) as first, serving(Echo()) as second:
            channel = Channel(f"ipv4:{first},{second}", protocol=protocol, codec=RawCodec(), balancing=RoundRobin())
            async with channel:
                peers = set()
                while len(peers) < 2:
                    await (call := EchoStub(channel).unary(b""))
                    peers.add(str(call.peer))
    assert peers == {first, second}
    witness.check()


async def test_request_that_has_not_started_moves_to_a_new_connection(protocol):
    async with calling(protocol, Echo()) as stub:
        async with stub.channel.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes) as call:
            await call.send_request()
            stub.channel.subchannel.connection.close()
            await call.send_message(b"a")
            assert await call.recv_message() == b"a"
        assert stub.channel.subchannel.streams == 0


async def test_http1_upload_gets_no_response_headers_while_it_is_read():
    class Late(Echo):
        async def sum(self, requests):
            total = await super().sum(requests)
            await current_call().send_initial_metadata(metadata={"total": total.decode()})
            return total

    async with calling("connect", Late()) as stub:
        await (call := stub.sum([b"1", b"2"]))
    assert call.initial_metadata["total"] == "3"
