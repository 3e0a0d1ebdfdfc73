"""Calls that are cancelled, left or dropped end their handlers and free their streams."""

import itertools
import threading
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net import grpcio as grpc
from orbit_net import sync
from orbit_net._rpc.client.lifecycle import DiscardLimit
from orbit_net.grpcio import aio
from orbit_net.grpcio.aio import _call
from support.blocking import BlockingEchoStub
from support.echo import Echo, RawCodec, running
from support.settle import assert_no_leaks, turns, until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

UNARY, COUNT, SUM, CHAT = (f"/test.Echo/{name}" for name in ("Unary", "Count", "Sum", "Chat"))
KINDS = {"unary_unary": UNARY, "unary_stream": COUNT, "stream_unary": SUM, "stream_stream": CHAT}


class Endless(Echo):
    """No handler ends before the gate opens. Streams have one response at first, and then one for each request."""

    def __init__(self):
        self.gate, self.started, self.finished, self.requests = anyio.Event(), 0, 0, []

    async def unary(self, request):
        self.started += 1
        await self.gate.wait()
        self.finished += 1
        return request

    async def count(self, request):
        yield request
        await self.unary(request)

    async def sum(self, requests):
        await self.unary(b"")
        self.requests = [request async for request in requests]
        return b""

    async def chat(self, stream):
        await stream.send_message(b"hello")
        await self.unary(b"")
        async for request in stream:
            await stream.send_message(request)
            self.requests.append(request)


class Passing:
    async def intercept(self, continuation, details, request):
        return await continuation(details, request)

    def __getattr__(self, name):
        return self.intercept


class Wrapping(Passing):
    """Keeps its call, as interceptors for tracing do."""

    async def intercept(self, continuation, details, request):
        call = await continuation(details, request)
        call.add_done_callback(lambda _: None)
        return (response async for response in call) if hasattr(call, "read") else await call


@asynccontextmanager
async def connected(interceptor=None):
    service = Endless()
    with anyio.fail_after(HANG):
        async with running(service) as (server, native, _), aio.insecure_channel(native.target) as channel:
            for kind in KINDS if interceptor else ():
                getattr(channel, f"_{kind}_interceptors").append(interceptor())
            yield service, channel
            await until(lambda: not channel._calls)
            await assert_no_leaks(server)


intercepted = pytest.mark.parametrize("interceptor", [None, Passing, Wrapping])


@intercepted
@pytest.mark.parametrize("how", ["cancel", "drop", "drop in a thread"])
@pytest.mark.parametrize("kind", ["unary_stream", "stream_unary", "stream_stream"])
async def test_unfinished_aio_call_ends_when_it_is_let_go(interceptor, kind, how):
    async with connected(interceptor) as (service, channel):
        calls = [getattr(channel, kind)(KINDS[kind])(b"a" if kind == "unary_stream" else None)]
        await until(lambda: service.started)
        if how == "cancel":
            assert calls[0].cancel()
        elif how == "drop":
            calls.clear()
        else:
            await anyio.to_thread.run_sync(calls.clear)
    assert not service.finished


@pytest.mark.parametrize(
    ("interceptor", "requests"), [(None, "one"), (Passing, "one"), (Wrapping, "one"), (None, "half-closed")]
)
async def test_leaving_an_aio_iteration_ends_the_call(interceptor, requests):
    async with connected(interceptor) as (service, channel):
        if requests == "one":
            call = channel.unary_stream(COUNT)(b"a")
        else:
            call = channel.stream_stream(CHAT)()
            await call.done_writing()
        async for _ in call:
            break
        del call
    assert not service.finished


@intercepted
async def test_aio_call_dropped_before_its_channel_has_connected_ends(interceptor):
    async with connected(interceptor) as (service, channel):
        channel.unary_stream(COUNT)(b"a")
        channel.stream_stream(CHAT)()
        channel.stream_unary(SUM)()
    assert not service.finished


@intercepted
@pytest.mark.parametrize("written", [False, True], ids=["iterator", "written"])
@pytest.mark.parametrize("kind", ["stream_unary", "stream_stream"])
async def test_dropped_aio_call_that_was_never_read_delivers_its_requests(interceptor, kind, written):
    requests = [b"a", b"b"] if written else [bytes(100_000)] * 12
    async with connected(interceptor) as (service, channel):
        call = getattr(channel, kind)(KINDS[kind])(None if written else requests)
        if written:
            for request in requests:
                await call.write(request)
            await call.done_writing()
        del call
        await until(lambda: service.started)
        service.gate.set()
    assert service.requests == requests


@intercepted
async def test_dropped_aio_unary_call_is_processed(interceptor):
    async with connected(interceptor) as (service, channel):
        channel.unary_unary(UNARY)(b"a")
        await until(lambda: service.started)
        service.gate.set()
    assert service.finished == 1


@intercepted
async def test_aio_call_that_is_dropped_after_a_read_continues_with_its_iterator(interceptor, monkeypatch):
    monkeypatch.setattr(_call, "MAX_SILENCE", 0)

    async def requests():
        yield b"a"
        await service.gate.wait()
        yield b"b"

    async with connected(interceptor) as (service, channel):
        await channel.stream_stream(CHAT)(requests()).read()
        await turns(20)
        service.gate.set()
    assert service.requests == [b"a", b"b"]


@intercepted
@pytest.mark.parametrize("has_deadline", [False, True])
async def test_aio_upload_that_is_dropped_unfinished_gets_a_limited_time(
    interceptor, has_deadline, monkeypatch, caplog
):
    monkeypatch.setattr(_call, "MAX_SILENCE", 0)
    async with connected(interceptor) as (service, channel):
        call = channel.stream_unary(SUM)(timeout=10 * HANG if has_deadline else None)
        await call.write(b"a")
        await until(lambda: service.started)
        del call
        if has_deadline:
            await turns(20)
            service.gate.set()
            await until(lambda: service.finished)
            await channel.close()
    assert ("without done_writing()" in caplog.text) is not has_deadline


@intercepted
async def test_dropped_aio_call_with_an_endless_response_is_cancelled(interceptor, monkeypatch):
    async def chat(self, stream):
        self.started += 1
        while True:
            await stream.send_message(bytes(100_000))

    monkeypatch.setattr(Endless, "chat", chat)
    monkeypatch.setattr(_call, "DiscardLimit", lambda now: DiscardLimit(now - 10))
    async with connected(interceptor) as (service, channel):
        channel.stream_stream(CHAT)([b"a"])
        await until(lambda: service.started)
        await until(lambda: not channel._calls)


@intercepted
async def test_write_to_a_peer_that_does_not_read_waits_and_can_be_cancelled(interceptor):
    """As in grpcio, that cancels the call unless it has interceptors."""
    async with connected(interceptor) as (service, channel):
        call, written = channel.stream_unary(SUM)(), 0
        await until(lambda: service.started)
        with anyio.move_on_after(0.05):
            while True:
                await call.write(bytes(100_000))
                written += 1
        assert written < 50
        assert call.cancelled() is (interceptor is None)
        if interceptor is not None:
            service.gate.set()
            await call.done_writing()
            await call
            assert len(service.requests) == written


@pytest.mark.parametrize("where", ["interceptor", "iterator"])
async def test_graceful_close_of_an_aio_channel_does_not_wait_for_the_call_that_makes_it(where):

    class Closing(Passing):
        async def intercept(self, continuation, details, request):
            await channel.close(10 * HANG)
            return await continuation(details, request)

    async def requests():
        if where == "iterator":
            await channel.close(10 * HANG)
        yield b"a"

    async with connected(Closing if where == "interceptor" else None) as (service, channel):
        service.gate.set()
        assert await channel.stream_unary(SUM)(requests()) == b""
        await until(lambda: channel._closed and not channel._native._owner._tasks)
    assert service.requests == [b"a"]


class BlockingPassing(
    grpc.UnaryUnaryClientInterceptor,
    grpc.UnaryStreamClientInterceptor,
    grpc.StreamUnaryClientInterceptor,
    grpc.StreamStreamClientInterceptor,
):
    def intercept_unary_unary(self, continuation, details, request):
        return continuation(details, request)

    intercept_unary_stream = intercept_stream_unary = intercept_stream_stream = intercept_unary_unary


@pytest.mark.parametrize("how", ["cancel", "drop"])
@pytest.mark.parametrize(
    ("api", "kind"),
    [*itertools.product(["plain", "intercepted"], KINDS), ("stub", "count"), ("stub", "chat"), ("stub", "iterator")],
)
async def test_blocking_call_ends_when_it_is_let_go(api, kind, how):
    service, release = Endless(), threading.Event()

    def requests():
        yield b"a"
        release.wait(HANG)

    def start():
        if api == "stub":
            stub = BlockingEchoStub(channel)
            call = stub.count(b"a") if kind == "count" else stub.chat(requests() if kind == "iterator" else None)
        else:
            through = channel if api == "plain" else grpc.intercept_channel(channel, BlockingPassing())
            method, request = getattr(through, kind)(KINDS[kind]), b"a" if kind.startswith("unary") else requests()
            if kind.endswith("unary"):
                return [method.future(request)]
            call = method(request)
        next(call)
        return [call]

    async with running(service) as (server, native, _):
        channel = (
            sync.Channel(native.target, codec=RawCodec()) if api == "stub" else grpc.insecure_channel(native.target)
        )
        try:
            calls = await anyio.to_thread.run_sync(start)
            await until(lambda: service.started)
            calls[0].cancel() if how == "cancel" else calls.clear()
            await assert_no_leaks(server)
        finally:
            release.set()
            await anyio.to_thread.run_sync(channel.close)
    assert not service.finished
