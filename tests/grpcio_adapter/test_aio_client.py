"""The aio client on asyncio and trio, against a native server."""

import asyncio
import gc
import itertools
import json
from contextlib import asynccontextmanager
from unittest.mock import patch

import anyio
import pytest
from grpclib import GRPCError

from orbit_net import grpcio as grpc
from orbit_net import sync
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net.grpcio import aio
from orbit_net.observe import CallEnded, observe
from orbit_net.status import Status
from support.echo import Echo, RawCodec, running

pytestmark = pytest.mark.anyio

UNARY, COUNT, SUM, CHAT = (f"/test.Echo/{name}" for name in ("Unary", "Count", "Sum", "Chat"))


class Scripted(Echo):
    def __init__(self):
        self.started, self.cancelled = anyio.Event(), anyio.Event()

    async def unary(self, request):
        if request == b"hang":
            self.started.set()
            try:
                await anyio.sleep_forever()
            finally:
                self.cancelled.set()
        if request == b"fail":
            raise GRPCError(Status.NOT_FOUND, "gone")
        return request

    async def chat(self, stream):
        async for message in stream:
            await stream.send_message(await self.unary(message))


class Passing(
    aio.UnaryUnaryClientInterceptor,
    aio.UnaryStreamClientInterceptor,
    aio.StreamUnaryClientInterceptor,
    aio.StreamStreamClientInterceptor,
):
    async def intercept_unary_unary(self, continuation, details, request):
        return await continuation(details, request)

    intercept_stream_unary = intercept_unary_stream = intercept_unary_unary

    async def intercept_stream_stream(self, continuation, details, requests):
        call = await continuation(details, requests)
        return (response async for response in call)


@asynccontextmanager
async def connected(intercepted=False):
    service = Scripted()
    async with running(service) as (_, native, _), aio.insecure_channel(native.target) as channel:
        if intercepted:
            for kind in ("unary_unary", "unary_stream", "stream_unary", "stream_stream"):
                getattr(channel, f"_{kind}_interceptors").append(Passing())
        await channel.channel_ready()
        yield service, channel


both = pytest.mark.parametrize("intercepted", [False, True], ids=["plain", "intercepted"])


@both
async def test_aio_channel_makes_all_four_rpc_kinds(intercepted):
    async with connected(intercepted) as (_, channel):
        call = channel.unary_unary(UNARY, str.encode, bytes.decode)("a")
        assert (await call, await call, await call.code()) == ("a", "a", grpc.StatusCode.OK)
        assert [n async for n in channel.unary_stream(COUNT, None, int)(b"200")] == list(range(200))
        assert await channel.stream_unary(SUM)([b"1", b"2"]) == b"3"
        chat = channel.stream_stream(CHAT)()
        await chat.write(b"x")
        assert await chat.read() == b"x"
        await chat.done_writing()
        assert await chat.read() is aio.EOF
        with pytest.raises(asyncio.InvalidStateError):
            await chat.write(b"y")


@both
async def test_grpcio_call_finishes_without_being_awaited(intercepted):
    async with connected(intercepted) as (_, channel):
        done = anyio.Event()
        call = channel.unary_unary(UNARY)(b"fail")
        call.add_done_callback(lambda _: done.set())
        await done.wait()
        with pytest.raises(aio.AioRpcError) as caught:
            await call
        assert (caught.value.code(), caught.value.details()) == (grpc.StatusCode.NOT_FOUND, "gone")


@both
@pytest.mark.parametrize("how", ["cancel", "scope", "close"])
async def test_local_cancellation_reaches_the_handler(intercepted, how):
    async with connected(intercepted) as (service, channel):
        call = channel.unary_unary(UNARY)(b"hang")
        await service.started.wait()
        if how == "scope":
            with anyio.move_on_after(0):
                await call
        else:
            call.cancel() if how == "cancel" else await channel.close()
        assert call.cancelled()
        with pytest.raises(asyncio.CancelledError):
            await call
        await service.cancelled.wait()


async def test_grpcio_aio_stream_yields_its_responses_before_raising_the_error():
    async with connected() as (_, channel):
        call = channel.stream_stream(CHAT)([b"a", b"b", b"fail"])
        assert [await call.read(), await call.read()] == [b"a", b"b"]
        with pytest.raises(aio.AioRpcError, match="gone"):
            await call.read()


async def test_failing_request_iterator_cancels_the_call():
    async def requests():
        yield b"1"
        raise KeyError

    async with connected() as (_, channel):
        assert await channel.stream_unary(SUM)(requests()).code() is grpc.StatusCode.CANCELLED


async def test_call_that_ends_before_its_blocking_iterator_leaves_no_generator_open():
    async with connected() as (_, channel):
        call = channel.stream_stream(CHAT)(itertools.repeat(b"fail"))
        assert await call.code() is grpc.StatusCode.NOT_FOUND
    del call
    gc.collect()  # trio warns of an abandoned asynchronous generator


async def test_aio_call_honours_its_timeout_and_ignores_an_inherited_deadline():
    async with connected() as (_, channel):
        unary = channel.unary_unary(UNARY)
        token = inherited_deadline.set(anyio.current_time() - 1)
        assert await unary(b"a") == b"a"
        inherited_deadline.reset(token)
        for timeout in (0, 0.01):
            assert await unary(b"hang", timeout=timeout).details() == "Deadline Exceeded"


async def test_interceptor_appended_after_the_stub_was_made_can_retry():
    class Retry(aio.UnaryUnaryClientInterceptor):
        async def intercept_unary_unary(self, continuation, details, request):
            try:
                return await (await continuation(details, request))
            except aio.AioRpcError:
                return await (await continuation(details, details.method))

    async with connected() as (_, channel):
        unary = channel.unary_unary(UNARY)
        channel._unary_unary_interceptors.append(Retry())
        assert await unary(b"fail") == UNARY.encode()


@both
async def test_close_waits_for_calls_and_rejects_new_ones(intercepted):
    async with connected(intercepted) as (_, channel):
        unary = channel.unary_unary(UNARY)
        call = unary(b"a")
        await channel.close(30)
        assert (await call, channel.get_state()) == (b"a", grpc.ChannelConnectivity.SHUTDOWN)
        with pytest.raises(aio.UsageError):
            unary(b"a")


async def test_call_credentials_need_a_secure_channel():
    async with connected() as (_, channel):
        with pytest.raises(aio.UsageError, match="secure channels"):
            channel.unary_unary(UNARY)(b"", credentials=grpc.access_token_call_credentials("t"))


async def test_grpcio_aio_calls_are_load_balanced_retried_and_reported_to_observers():
    class Unavailable(Echo):
        async def unary(self, request):
            raise GRPCError(Status.UNAVAILABLE)

    retry = {"maxAttempts": 2, "initialBackoff": "0.001s", "maxBackoff": "0.001s", "backoffMultiplier": 1}
    config = {"methodConfig": [{"name": [{}], "retryPolicy": retry | {"retryableStatusCodes": ["UNAVAILABLE"]}}]}
    options = [("grpc.lb_policy_name", "round_robin"), ("grpc.service_config", json.dumps(config))]
    events = []
    async with running(Unavailable()) as (_, bad, _), running() as (_, good, _):
        async with aio.insecure_channel(f"ipv4:{bad.target},{good.target}", options) as channel:
            unary = channel.unary_unary(UNARY)
            await channel.channel_ready()
            while not all(subchannel.connection for subchannel in channel._native.transport.subchannels):
                await anyio.lowlevel.checkpoint()
            with observe(events.append, CallEnded):
                assert [await unary(b"a") for _ in range(2)] == [b"a", b"a"]
    endings = [(event.side, event.status) for event in events]
    assert [status for side, status in endings if side == "client"] == [Status.OK] * 2
    assert ("server", Status.UNAVAILABLE) in endings


async def test_channel_wrapped_for_grpcio_aio_serves_both_grpcio_and_native_stubs():
    async with running() as (_, native, stub):
        channel = grpc.wrap_channel(native)
        assert await channel.unary_unary(UNARY)(b"a") == await type(stub)(channel).unary(b"a") == b"a"


def test_channel_and_call_can_be_created_before_the_loop(anyio_backend_name):
    async def main():
        async with channel:
            return await call

    with sync.Server([Echo()], codec=RawCodec()) as server:
        channel = aio.insecure_channel(server.listen("127.0.0.1:0")[0])
        call = channel.unary_unary(UNARY)(b"a")
        assert anyio.run(main, backend=anyio_backend_name) == b"a"


def test_channel_with_abandoned_calls_reconnects_in_the_next_loop(anyio_backend_name):
    async def main(last):
        assert await unary(b"a") == b"a"
        unary(b"abandoned")
        if last:
            await channel.close()

    with sync.Server([Echo()], codec=RawCodec()) as server:
        channel = aio.insecure_channel(server.listen("127.0.0.1:0")[0])
        unary = channel.unary_unary(UNARY)
        # On free-threaded Python, pytest.warns() sees only its own context, and a connection's tasks have another.
        with patch("warnings.warn") as warn:
            anyio.run(main, False, backend=anyio_backend_name)
        [(text, category)] = [call.args for call in warn.call_args_list]
        assert category is ResourceWarning
        assert "not closed" in text
        anyio.run(main, True, backend=anyio_backend_name)
