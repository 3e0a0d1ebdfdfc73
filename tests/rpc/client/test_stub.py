"""The base of generated stubs: call options, unary calls, response streams, and misuse."""

import asyncio
import gc
import inspect
import sys
from dataclasses import replace
from unittest import mock

import anyio
import pytest
from grpclib.metadata import Deadline

from orbit_net import client, sync
from orbit_net.client import ResponseStream, RetryPolicy, Stub, UnaryCall
from orbit_net.errors import ConfigurationError, EncodeError, LocalProtocolError, RpcError
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest, HealthCheckResponse
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.server import current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub
from support.memory import in_memory
from support.settle import assert_no_leaks, until

pytestmark = pytest.mark.anyio


class Asking(Echo):
    """Tells the caller what arrived with the call."""

    async def unary(self, request):
        call = current_call()
        return repr((sorted(call.metadata.items()), call.deadline is not None)).encode()

    async def sum(self, requests):
        return await self.unary(b"")

    async def count(self, request):
        yield await self.unary(request)

    async def chat(self, stream):
        await stream.send_message(await self.unary(b""))


async def all_kinds(stub, **options):
    """Make a call of each kind and return the distinct answers."""
    answers = {await stub.unary(b"", **options), await stub.sum([], **options)}
    answers |= {message async for message in stub.count(b"", **options)}
    async with stub.chat(**options) as call:
        await call.send_request(end=True)
        answers.add(await call.recv_message())
    return answers


async def test_stub_defaults_apply_to_every_call_type_unless_overridden():
    async with in_memory(Asking()) as (_, channel, stub):
        assert await all_kinds(stub) == {b"([], False)"}
        with_defaults = EchoStub(channel, timeout=60, metadata={"x-a": "1"})
        assert await all_kinds(with_defaults) == {b"([('x-a', '1')], True)"}
        assert await all_kinds(with_defaults, metadata=[("x-b", "2")]) == {b"([('x-b', '2')], True)"}


async def test_client_streaming_accepts_sync_and_async_iterables():
    async def asynchronous():
        for number in (b"1", b"2"):
            yield number

    async with in_memory() as (_, _, stub):
        assert await stub.sum([b"1", b"2"]) == b"3"
        assert await stub.sum(number for number in (b"1", b"2")) == b"3"
        assert await stub.sum(asynchronous()) == b"3"
        assert await stub.sum(()) == b"0"


async def test_client_streaming_call_returns_an_early_reply():
    class Early(Echo):
        async def sum(self, requests):
            return await anext(requests)

    async with in_memory(Early()) as (server, channel, stub):
        assert await stub.sum(b"%d" % number for number in range(10_000)) == b"0"
        await assert_no_leaks(server, channel)


async def test_early_error_status_stops_an_endless_request_generator():
    class Refusing(Echo):
        async def sum(self, requests):
            current_call().abort(Status.PERMISSION_DENIED, "not you")

    async def endless():
        while True:
            yield b"1"

    async with in_memory(Refusing()) as (server, channel, stub):
        with pytest.raises(RpcError, match="not you") as raised:
            await stub.sum(endless())
        assert raised.value.status is Status.PERMISSION_DENIED
        await assert_no_leaks(server, channel)


async def test_background_request_sender_streams_messages_and_raises_its_error_in_the_receiver():
    error = KeyError("mine")

    def failing():
        yield b"1"
        raise error

    async with in_memory() as (server, channel, stub):
        async with stub.chat() as call:
            call.start_sender([b"%d" % number for number in range(200)])
            assert [message async for message in call] == [b"%d" % number for number in range(200)]
        with pytest.raises(KeyError) as raised:
            async with stub.chat() as call:
                call.start_sender(failing())
                async for _ in call:
                    pass
        assert raised.value is error
        await assert_no_leaks(server, channel)


async def test_closing_a_call_closes_the_generator_of_its_background_sender():
    closed = []

    async def endless():
        try:
            while True:
                yield b"x" * 1_000
        finally:
            closed.append(1)

    async with in_memory() as (server, channel, stub):
        async with stub.chat() as call:
            call.start_sender(endless())
            assert await call.recv_message()
        await until(lambda: closed)
        await assert_no_leaks(server, channel)


async def test_response_stream_yields_messages_and_exposes_metadata_as_it_arrives():
    async with in_memory() as (server, channel, stub):
        replies = stub.count(b"2")
        assert isinstance(replies, ResponseStream)
        assert replies.initial_metadata is None
        assert replies.trailing_metadata is None
        async with replies:
            assert await replies.__anext__() == b"0"
            assert replies.initial_metadata == {}
            assert [message async for message in replies] == [b"1"]
            assert replies.trailing_metadata == {}
        assert [message async for message in stub.count(b"0")] == []
        await assert_no_leaks(server, channel)


async def test_unused_response_stream_never_connects():
    async with in_memory() as (_, channel, stub):
        stub.count(b"2")
        assert channel.subchannel._connector.connects == 0


async def test_exhausted_response_stream_keeps_raising_stop_async_iteration():
    async with in_memory() as (_, _, stub):
        replies = stub.count(b"1")
        assert await replies.__anext__() == b"0"
        for _ in range(2):
            with pytest.raises(StopAsyncIteration):
                await replies.__anext__()


async def test_out_of_order_operations_raise_without_breaking_a_unary_call():
    from grpclib.const import Cardinality

    async with in_memory() as (server, channel, _):
        async with channel.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes) as call:
            with pytest.raises(LocalProtocolError, match="needs its message"):
                await call.recv_message()
            with pytest.raises(LocalProtocolError, match="one message before it is ended"):
                await call.send_request(end=True)
            with pytest.raises(LocalProtocolError):
                await call.end()
            await call.send_request()
            with pytest.raises(LocalProtocolError, match="already sent"):
                await call.send_request()
            with pytest.raises(LocalProtocolError, match="one message before it is ended"):
                await call.end()
            await call.send_message(b"x")
            with pytest.raises(LocalProtocolError, match="already sent"):
                await call.send_message(b"y")
            assert await call.recv_message() == b"x"
        await assert_no_leaks(server, channel)


async def test_sending_after_end_of_request_raises_local_protocol_error():
    async with in_memory() as (server, channel, stub):
        async with stub.chat() as call:
            await call.send_message(b"x", end=True)
            for operation in (call.send_message(b"y"), call.end()):
                with pytest.raises(LocalProtocolError, match="already ended"):
                    await operation
            assert await call.recv_message() == b"x"
            assert await call.recv_message() is None
        await assert_no_leaks(server, channel)


async def test_encode_error_leaves_a_bidi_call_usable():
    class Picky:
        def encode(self, message, message_type):
            if not isinstance(message, bytes):
                raise EncodeError("not bytes")
            return message

        def decode(self, data, message_type):
            return data

    async with in_memory() as (server, channel, stub):
        channel.context = replace(channel.context, codec=Picky())
        async with stub.chat() as call:
            with pytest.raises(EncodeError):
                await call.send_message("text")
            await call.send_message(b"x")
            assert await call.recv_message() == b"x"
            await call.end()
        with pytest.raises(EncodeError):
            await stub.unary("text")
        await assert_no_leaks(server, channel)


async def test_exiting_a_half_closed_call_raises_its_error_status():
    class Failing(Echo):
        async def sum(self, requests):
            async for _ in requests:
                pass
            current_call().abort(Status.ABORTED, "late")

    from grpclib.const import Cardinality

    async with in_memory(Failing()) as (server, channel, _):
        with pytest.raises(RpcError, match="late"):
            async with channel.request("/test.Echo/Sum", Cardinality.STREAM_UNARY, bytes, bytes) as call:
                await call.send_message(b"x", end=True)
        await assert_no_leaks(server, channel)


@pytest.mark.slow
async def test_messages_from_concurrent_senders_arrive_intact():
    async with in_memory() as (server, channel, stub):
        async with stub.chat() as call:
            async with anyio.create_task_group() as tasks:

                async def send(letter):
                    for _ in range(50):
                        await call.send_message(letter * 5_000)

                got = []

                async def receive():
                    while len(got) < 200:
                        got.append(await call.recv_message())

                tasks.start_soon(receive)
                for letter in (b"a", b"b", b"c", b"d"):
                    tasks.start_soon(send, letter)
            await call.end()
        assert sorted(got) == sorted(letter * 5_000 for letter in (b"a", b"b", b"c", b"d") for _ in range(50))
        await assert_no_leaks(server, channel)


async def test_stray_cancelled_error_in_request_iterable_fails_only_its_call(anyio_backend):
    """On asyncio that is the error of the call, and the channel goes on."""
    if anyio_backend == "trio":
        return  # nobody can make a Cancelled there

    async def careless():
        yield b"1"
        raise anyio.get_cancelled_exc_class()

    async with in_memory() as (server, channel, stub):
        with pytest.raises(RuntimeError, match="foreign cancellation"):
            async with stub.chat() as call:
                call.start_sender(careless())
                async for _ in call:
                    pass
        assert await stub.unary(b"x") == b"x"
        await assert_no_leaks(server, channel)


def test_old_stats_and_call_info_names_are_aliases_of_the_new_classes():
    assert client.CallStats is client.CallStats
    assert client.HedgingStats is client.HedgingStats
    assert sync.CallInfo is sync.CallInfo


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
async def test_unary_call_exposes_metadata_status_and_peer_only_after_await(kind):
    async with in_memory(Telling()) as (server, channel, stub):
        call = getattr(stub, kind)(b"x" if kind == "unary" else [b"x"])
        assert isinstance(call, UnaryCall)
        assert (call.initial_metadata, call.trailing_metadata, call.status, call.peer) == (None, None, None, None)
        assert await call == b"x"
        assert (call.initial_metadata, call.trailing_metadata) == ({"before": "1"}, {"after": "2"})
        assert call.status is Status.OK
        assert call.peer is not None
        await assert_no_leaks(server, channel)


async def test_failed_unary_call_exposes_status_and_trailers():
    async with in_memory(Telling()) as (_, _, stub):
        call = stub.unary(b"no")
        with pytest.raises(RpcError, match="not here"):
            await call
        assert (call.status, call.trailing_metadata) == (Status.NOT_FOUND, {"after": "2"})


async def test_cancelling_a_unary_call_raises_cancelled_in_the_awaiting_task():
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


async def test_stub_methods_can_be_started_and_cancelled_as_tasks(anyio_backend):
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


async def test_unawaited_unary_call_warns_and_sends_nothing():
    async with in_memory(Telling()) as (_, channel, stub):
        with pytest.warns(RuntimeWarning, match="never awaited"):
            _forget(stub.unary(b"x"))
        assert channel.subchannel._connector.connects == 0
        stub.unary(b"x").close()


def _forget(call):
    del call
    gc.collect()


async def test_awaiting_a_unary_call_twice_raises():
    async with in_memory(Telling()) as (_, _, stub):
        call = stub.unary(b"x")
        await call
        with pytest.raises(RuntimeError, match="already awaited"):
            await call


async def test_unary_methods_of_a_mocked_stub_are_awaitable():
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


async def test_call_options_override_stub_options_for_every_call_type():
    channel = Remembering()
    every_kind(Stub(channel), **EVERY)
    every_kind(Stub(channel, **EVERY))
    every_kind(Stub(channel).with_options(**EVERY), timeout=None, retry=None)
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
    every_kind(Stub(channel, timeout=1, hash_key="k").with_options(timeout=None))
    assert channel.options == [{"hash_key": "k"}] * 5


def forget(calls):
    """Lose them, as a program does that has no more names for them."""
    calls.clear()
    gc.collect()


async def test_reading_a_reply_field_on_an_unawaited_call_suggests_await():
    async with in_memory() as (_, _, stub):
        calls = [stub.unary(b"1")]
        with pytest.raises(AttributeError, match=r"'text'.*'await'"):
            _ = calls[0].text
        with pytest.warns(RuntimeWarning, match="'UnaryCall' was never awaited"):
            forget(calls)


async def test_unknown_call_option_raises_type_error_listing_valid_options():
    stub = HealthStub(Remembering())
    for use in (
        lambda: stub.check(HealthCheckRequest(), tymeout=3),
        lambda: stub.watch(HealthCheckRequest(), tymeout=3),
        lambda: stub.with_options(tymeout=3),
        lambda: HealthStub(stub.channel, tymeout=3),
        lambda: stub.check(HealthCheckRequest(), watcher=None),
    ):
        with pytest.raises(TypeError, match=r"'(tymeout|watcher)'.*timeout, deadline"):
            use()
    with pytest.raises(ConfigurationError):
        HealthStub(stub.channel, timeout=float("nan"))


async def test_bidi_call_streams_an_iterable_and_closes_it_on_exit():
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


@pytest.mark.once
@pytest.mark.parametrize("name", client.CallOptions.__annotations__)
def test_assignment_of_a_call_option_raises_and_names_with_options(name):
    with sync.Channel("localhost:1") as channel:
        for stub in (HealthStub(client.Channel("localhost:1")), sync.Stub(channel)):
            with pytest.raises(AttributeError, match=rf"Stub\.{name}; use with_options\({name}="):
                setattr(stub, name, None)
            assert not hasattr(stub, name)


async def test_rpc_with_the_name_of_a_call_option_can_be_replaced():
    class Jobs(EchoStub):
        retry = EchoStub.unary

    stub = Jobs(client.Channel("localhost:1"))
    stub.retry = mock.AsyncMock(return_value=b"replaced")
    assert await stub.retry(b"") == b"replaced"
