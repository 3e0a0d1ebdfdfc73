"""Service methods that are plain functions and generators, and run in a thread pool."""

import functools
import threading
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net import sync
from orbit_net._rpc.sync.operation import _seconds_left
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.server import Server, blocking, current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec

pytestmark = pytest.mark.anyio


class Blocking(Echo):
    def unary(self, request):
        if request == b"abort":
            current_call().abort(Status.NOT_FOUND, "no such thing", metadata={"why": "gone"})
        return threading.current_thread().name.encode()

    def count(self, request):
        yield from (b"%d" % number for number in range(int(request)))

    def sum(self, requests):
        return b"%d" % sum(map(int, requests))

    def chat(self, stream):
        for message in stream:
            yield message.upper()


@asynccontextmanager
async def serving(service, **options):
    async with Server([service], codec=RawCodec(), **options) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec()) as channel:
            yield EchoStub(channel)


async def reached(event):
    assert await anyio.to_thread.run_sync(event.wait, 5)


async def test_blocking_handlers_of_all_call_types_run_in_the_given_executor():
    with ThreadPoolExecutor(1, "mine") as executor:
        async with serving(Blocking(), executor=executor) as stub:
            assert await stub.unary(b"") == b"mine_0"
            assert [reply async for reply in stub.count(b"3")] == [b"0", b"1", b"2"]
            assert await stub.sum([b"1", b"2"]) == b"3"
            assert [reply async for reply in stub.chat([b"a", b"b"])] == [b"A", b"B"]
            with pytest.raises(RpcError) as failure:
                await stub.unary(b"abort")
            assert (failure.value.status, failure.value.message) == (Status.NOT_FOUND, "no such thing")


async def test_executor_that_was_shut_down_gives_unavailable():
    executor = ThreadPoolExecutor(1)
    executor.shutdown()
    async with serving(Blocking(), executor=executor) as stub:
        with pytest.raises(RpcError, match="thread pool accepts no more calls"):
            await stub.unary(b"")


async def test_sync_handler_thread_sees_and_inherits_the_call_deadline():
    class Timed(Echo):
        def unary(self, request):
            return b"%d %d" % (round(current_call().deadline.time_remaining(), -2), round(_seconds_left(), -2))

    async with serving(Timed()) as stub:
        assert await stub.unary(b"", timeout=1_000) == b"1000 1000"


async def test_deadline_ends_a_stuck_call_and_skips_the_queued_one():
    started, release, seen = threading.Event(), threading.Event(), []

    class Stuck(Echo):
        def unary(self, request):
            seen.append(request)
            started.set()
            release.wait(5)
            return request

    ended = anyio.Event()

    async def note_end(call, next):  # noqa: A002
        call.on_end(lambda status, _: status is not Status.OK and ended.set())
        await next(call)

    with ThreadPoolExecutor(1) as executor:
        async with serving(Stuck(), executor=executor, interceptors=[note_end]) as stub:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(stub.unary, b"first")
                await reached(started)
                with pytest.raises(RpcError) as failure:
                    await stub.unary(b"queued", timeout=0.03)
                await ended.wait()
                release.set()
            await stub.unary(b"last")
    assert failure.value.status is Status.DEADLINE_EXCEEDED
    assert seen == [b"first", b"last"]


@pytest.mark.parametrize("waits_for", ["request", "cancellation"])
async def test_cancellation_wakes_a_waiting_thread(waits_for, caplog):
    woken = threading.Event()

    class Waiting(Echo):
        def chat(self, stream):
            yield b"ready"
            if waits_for == "request":
                with pytest.raises(GRPCError):
                    next(stream)
            else:
                assert stream.wait_cancelled(5)
            if stream.cancelled:
                woken.set()

    async with serving(Waiting()) as stub:
        async with stub.chat() as call:
            assert await call.recv_message() == b"ready"
            await call.cancel()
        await reached(woken)
    assert not caplog.records


async def test_generator_is_held_back_by_a_slow_client_and_closed_in_its_thread():
    closed, threads, sent = threading.Event(), set(), []

    class Endless(Echo):
        def count(self, request):
            try:
                while True:
                    threads.add(threading.get_ident())
                    sent.append(1)
                    yield bytes(100_000)
            finally:
                threads.add(threading.get_ident())
                closed.set()

    async with serving(Endless()) as stub:
        async with stub.count(b"") as replies:
            await anext(replies)
            for _ in range(50):
                await stub.unary(b"")
        await reached(closed)
    assert len(sent) < 10
    assert len(threads) == 1


async def test_one_thread_sends_while_another_waits_for_a_request():
    class Both(Echo):
        def chat(self, stream):
            with ThreadPoolExecutor(1) as reader:
                request = reader.submit(next, stream)
                yield b"first"
                yield request.result()

    async with serving(Both()) as stub, stub.chat() as call:
        assert await call.recv_message() == b"first"
        await call.send_message(b"second", end=True)
        assert await call.recv_message() == b"second"


async def test_sync_handlers_that_return_awaitables_or_async_iterators_are_served():
    def wrapped(method):
        @functools.wraps(method)
        def wrapper(*arguments):
            anyio.current_time()  # fails outside the event loop
            return method(*arguments)

        return wrapper

    class Indirect(Echo):
        unary = wrapped(Echo.unary)

        def count(self, request):
            return super().count(request)

        def sum(self, requests):
            return super().sum(requests)

        def chat(self, stream):
            return super().chat(stream)

    async with serving(Indirect()) as stub:
        for _ in range(2):
            assert await stub.unary(b"a") == b"a"
            assert [reply async for reply in stub.count(b"1")] == [b"0"]
            assert await stub.sum([b"1", b"2"]) == b"3"
            assert [reply async for reply in stub.chat([b"a"])] == [b"a"]


async def test_handler_that_returns_an_iterable_runs_in_a_thread():
    def name():
        return threading.current_thread().name.rpartition("_")[0].encode()

    class Listing(Echo):
        @blocking
        def count(self, request):
            return [name()]

        def chat(self, stream):
            return (name() for _ in stream)

    async with serving(Listing()) as stub:
        assert [reply async for reply in stub.count(b"")] == [b"orbit_net.handler"]
        assert [reply async for reply in stub.chat([b""])] == [b"orbit_net.handler"]
    with pytest.raises(ConfigurationError, match=r"Echo\.unary is async"):
        blocking(Echo.unary)


async def test_sync_handler_exception_is_logged_and_its_text_is_hidden_from_the_client(caplog):
    class Broken(Echo):
        def unary(self, request):
            raise ValueError("secret")

    async with serving(Broken()) as stub:
        with pytest.raises(RpcError, match="Internal Server Error"):
            await stub.unary(b"")
    assert "ValueError: secret" in caplog.text


def test_handler_of_a_blocking_server_makes_blocking_calls():
    class Stub(sync.Stub):
        def unary(self, request):
            return self._unary_unary("/test.Echo/Unary", request, bytes)

    class Recursive(Echo):
        def unary(self, request):
            return request and b"<" + Stub(channel).unary(request[1:])

    with sync.Server([], codec=RawCodec()) as server:
        server.add_service(Recursive())
        [target] = server.listen("127.0.0.1:0")
        with sync.Channel(target, codec=RawCodec()) as channel:
            assert Stub(channel).unary(b"abc") == b"<<<"


@pytest.mark.parametrize("marked", [True, False])
async def test_handler_that_needs_the_event_loop_fails_after_one_run_and_the_log_names_the_remedy(marked, caplog):
    requests = []

    def unary(self, request):
        requests.append(request)
        anyio.current_time()
        return request

    service = type("Service", (Echo,), {"unary": blocking(unary) if marked else unary})
    async with serving(service()) as stub:
        for request in (b"a", b"b"):
            with pytest.raises(RpcError, match="UNKNOWN"):
                await stub.unary(request)
    assert requests == [b"a", b"b"]
    assert "/test.Echo/Unary runs in a thread. If it needs the event loop, make it 'async def'" in caplog.text


async def echo(request):
    return request


@pytest.mark.parametrize(
    ("kind", "is_on_loop"),
    [("wrapper", True), ("partial", True), ("around an async wrapper", True), ("marked", False), ("annotated", False)],
)
async def test_only_an_unmarked_wrapper_of_an_async_def_runs_on_the_loop(kind, is_on_loop):
    threads = set()

    def wrapper(request) -> Awaitable[bytes]:
        threads.add(threading.current_thread())
        return echo(request)

    @functools.wraps(lambda request: request)
    async def async_wrapper(request):
        return request

    if kind != "annotated":
        functools.update_wrapper(wrapper, async_wrapper if kind == "around an async wrapper" else echo)
    if kind == "marked":
        blocking(wrapper)
    service = Echo()
    service.unary = functools.partial(wrapper) if kind == "partial" else wrapper
    async with serving(service) as stub:
        assert [await stub.unary(b"a"), await stub.unary(b"b")] == [b"a", b"b"]
    assert {thread is threading.current_thread() for thread in threads} == {is_on_loop}


class Forwarding(Echo):
    def __init__(self, stub):
        self.stub = stub

    def unary(self, request):
        return self.stub.unary(request)

    def count(self, request):
        return self.stub.count(request)


async def test_plain_handler_may_return_a_call_of_an_async_stub():
    async with serving(Echo()) as backend, serving(Forwarding(backend)) as stub:
        assert await stub.unary(b"a") == b"a"
        assert [reply async for reply in stub.count(b"2")] == [b"0", b"1"]


async def test_call_that_a_plain_handler_returns_inherits_the_deadline_or_is_rejected(anyio_backend_name, caplog):
    class Timed(Echo):
        async def unary(self, request):
            return b"%d" % round(current_call().deadline.time_remaining(), -2)

    async with serving(Timed()) as backend, serving(Forwarding(backend)) as stub:
        if anyio_backend_name == "asyncio":
            assert await stub.unary(b"", timeout=1_000) == b"1000"
        else:  # trio's clock cannot be read in a thread
            with pytest.raises(RpcError, match="UNKNOWN"):
                await stub.unary(b"", timeout=1_000)
            assert "make it 'async def'" in caplog.text
