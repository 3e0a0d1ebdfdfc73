"""A handler runs once for each call, and not at all for a call that has ended with an error."""

import asyncio
import threading
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from types import SimpleNamespace

import anyio
import pytest
import sniffio
import trio

from orbit_net._rpc.server.blocking import _NO_LOOP
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.server import Server, blocking, current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio
every_protocol = pytest.mark.parametrize("protocol", ["grpc", "connect", "grpc-web"])


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """The clock by which the server finds that a handler blocks."""
    clock = SimpleNamespace(now=0)
    monkeypatch.setattr("orbit_net._rpc.server.blocking.perf_counter", lambda: clock.now)
    return clock


@asynccontextmanager
async def serving(*services, protocol="grpc", **options):
    async with Server(services, codec=RawCodec(), web=True, **options) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec(), protocol=protocol) as channel:
            yield EchoStub(channel)
        await server.drain(HANG)


class Counting(Echo):
    runs = 0

    async def unary(self, request):
        self.runs += 1
        return request

    async def count(self, request):
        self.runs += 1
        yield request


async def deny(call):
    await call.send_trailing_metadata(status=Status.PERMISSION_DENIED)


async def deny_and_continue(call, proceed):
    await deny(call)
    await proceed(call)


async def deny_in_a_hook(call, proceed):
    async def check(message):
        await deny(call)
        return message

    call.on_receive(check)
    await proceed(call)


@every_protocol
@pytest.mark.parametrize("guard", [deny_and_continue, deny_in_a_hook])
async def test_denied_call_does_not_start_its_handler(protocol, guard, caplog):
    service = Counting()
    async with serving(service, protocol=protocol, interceptors=[guard]) as stub:
        with pytest.raises(RpcError, match="PERMISSION_DENIED"):
            await stub.unary(b"")
        with pytest.raises(RpcError, match="PERMISSION_DENIED"):
            await anext(stub.count(b""))
    assert (service.runs, caplog.messages) == (0, [])


async def test_call_that_its_router_denies_does_not_start_its_handler():
    service = Counting()

    async def router(call):
        await deny(call)
        return service.__mapping__()[call.method]

    async with serving(router=router) as stub:
        with pytest.raises(RpcError, match="PERMISSION_DENIED"):
            await stub.unary(b"")
    assert service.runs == 0


async def test_interceptor_that_answers_ok_first_still_runs_the_handler():
    async def acknowledge(call, proceed):
        await until(lambda: call._call_state.stream.ended)  # an earlier status would cut off the request
        await call.send_message(b"accepted")
        await call.send_trailing_metadata()
        await proceed(call)

    service = Counting()
    async with serving(service, interceptors=[acknowledge]) as stub:
        assert await stub.unary(b"") == b"accepted"
    assert service.runs == 1


@every_protocol
@pytest.mark.parametrize("is_intended", [False, True])
async def test_empty_stream_from_an_interceptor_is_logged_unless_it_sends_the_status(protocol, is_intended, caplog):
    async def interceptor(call, proceed):
        if is_intended:
            await call.send_trailing_metadata()

    async with serving(Echo(), protocol=protocol, interceptors=[interceptor]) as stub:
        assert [reply async for reply in stub.count(b"1")] == []
    assert ("await next(call)" in caplog.text) != is_intended


class Charging(Echo):
    charged = b""

    def unary(self, request):
        self.charged += request
        anyio.current_time()
        return request


class HeldExecutor(ThreadPoolExecutor):
    """Has one thread, which starts no work until :meth:`release`."""

    def __init__(self):
        super().__init__(1)
        self._held = []

    def submit(self, *work):
        self._held.append(work)

    async def release(self, count):
        await until(lambda: len(self._held) == count)
        for work in self._held:
            super().submit(*work)


@every_protocol
async def test_handler_that_needs_the_loop_repeats_only_its_first_call_and_warns(protocol, caplog):
    service = Charging()
    async with serving(service, protocol=protocol) as stub:
        for order in (b"a", b"b", b"c"):
            assert await stub.unary(order) == order
    assert service.charged == b"aabc"
    [warning] = caplog.messages
    assert "@blocking" in warning


async def test_calls_that_wait_for_a_thread_are_not_repeated():
    service = Charging()
    with HeldExecutor() as executor:
        async with serving(service, executor=executor) as stub, anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(stub.unary, b"a")
            await executor.release(3)
    assert service.charged == b"aaaa"


async def test_call_that_is_denied_while_it_waits_for_a_thread_does_not_start():
    async def guard(call, proceed):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(proceed, call)
            await until(lambda: executor._held)
            await deny(call)
            await executor.release(1)

    service = Charging()
    with HeldExecutor() as executor:
        async with serving(service, executor=executor, interceptors=[guard]) as stub:
            with pytest.raises(RpcError, match="PERMISSION_DENIED"):
                await stub.unary(b"a")
    assert service.charged == b""


@pytest.mark.parametrize("is_marked", [False, True])
async def test_handler_with_both_kinds_of_result_stays_where_it_is(is_marked, caplog):
    on_loop = []
    loop_thread = threading.current_thread()

    def unary(self, request) -> Awaitable[bytes] | bytes:
        on_loop.append(threading.current_thread() is loop_thread)
        return Echo.unary(self, request) if request else request

    service = type("Service", (Echo,), {"unary": blocking(unary) if is_marked else unary})
    async with serving(service()) as stub:
        for request in (b"a", b"", b"b"):
            assert await stub.unary(request) == request
    assert (on_loop, caplog.messages) == ([not is_marked] * 3, [])


async def test_handler_that_fails_on_the_loop_too_stays_in_a_thread():
    class Service(Echo):
        def unary(self, request):
            if request:
                loop = asyncio.get_running_loop()
                loop.run_until_complete(loop.create_future())
            return threading.current_thread().name.encode()

    async with serving(Service()) as stub:
        with pytest.raises(RpcError):
            await stub.unary(b"rare")
        assert b"orbit_net.handler" in await stub.unary(b"")


async def test_handler_that_has_read_requests_is_not_repeated():
    class Service(Counting):
        def sum(self, requests):
            self.runs += 1
            next(requests)
            anyio.current_time()

    service = Service()
    async with serving(service) as stub:
        with pytest.raises(RpcError):
            await stub.sum([b"1"])
    assert service.runs == 1


@pytest.mark.parametrize(
    "needs_loop",
    [
        asyncio.get_event_loop,
        asyncio.get_running_loop,
        anyio.current_time,
        trio.current_time,
        sniffio.current_async_library,
    ],
)
def test_error_text_for_a_missing_event_loop_is_recognised(needs_loop):
    with ThreadPoolExecutor(1) as executor:
        assert _NO_LOOP(str(executor.submit(needs_loop).exception()))


@pytest.mark.parametrize(
    ("requests", "places"),
    [
        ([b"loop block", b"block", b"block"], ["thread loop", "thread", "thread"]),
        ([b"loop", b"block", b"block"], ["thread loop", "loop", "thread"]),
        ([b"loop", b"", b"", b"loop"], ["thread loop", "loop", "loop", "loop"]),
        ([b"block loop"] * 3, ["thread loop", "loop", "loop"]),
        ([b"loop block", b"", b"loop block", b"loop block"], ["thread loop", "thread", "thread loop", "loop"]),
    ],
)
async def test_handler_that_blocks_the_loop_returns_to_threads_once(requests, places, clock):
    runs = []
    loop_thread = threading.current_thread()

    class Service(Echo):
        def unary(self, request):
            runs.append("loop" if threading.current_thread() is loop_thread else "thread")
            for step in request.split():
                if step == b"loop":
                    anyio.current_time()
                else:
                    clock.now += 1
            return request

    async with serving(Service()) as stub:
        for request, expected in zip(requests, places, strict=True):
            runs.clear()
            await stub.unary(request)
            assert runs == expected.split()


async def test_stall_that_ends_in_an_error_returns_the_handler_to_threads(clock):
    loop_thread = threading.current_thread()

    class Service(Echo):
        def unary(self, request):
            if request == b"first":
                anyio.current_time()
            elif threading.current_thread() is loop_thread:
                clock.now += 1
                raise TimeoutError
            return request

    async with serving(Service()) as stub:
        await stub.unary(b"first")
        with pytest.raises(RpcError):
            await stub.unary(b"second")
        assert await stub.unary(b"third") == b"third"


async def test_slow_error_does_not_move_a_handler_that_returns_awaitables(clock):
    threads = set()

    class Service(Echo):
        def unary(self, request) -> Awaitable[bytes]:
            threads.add(threading.current_thread())
            if request == b"bad":
                clock.now += 1
                current_call().abort(Status.UNAUTHENTICATED)
            return super().unary(request)

    async with serving(Service()) as stub:
        await stub.unary(b"")
        with pytest.raises(RpcError, match="UNAUTHENTICATED"):
            await stub.unary(b"bad")
        await stub.unary(b"")
    assert threads == {threading.current_thread()}


async def test_late_one_of_two_first_calls_does_not_end_the_trial_in_threads(clock):
    loop_thread = threading.current_thread()
    entered, released = threading.Event(), threading.Event()

    class Service(Echo):
        def unary(self, request):
            if request == b"late":
                entered.set()
                released.wait(HANG)
            if request != b"ordinary":
                anyio.current_time()
            clock.now += 1
            return b"loop" if threading.current_thread() is loop_thread else b"thread"

    async def late():
        await stub.unary(b"late")

    async with serving(Service()) as stub:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(late)
            await anyio.to_thread.run_sync(entered.wait, HANG)
            await stub.unary(b"first")
            released.set()
        assert await stub.unary(b"ordinary") == b"thread"


async def test_handler_reads_its_request_through_a_hook_after_sending_an_error():
    audited = []

    async def unchanged(message):
        return message

    class Service(Echo):
        async def sum(self, requests):
            call = current_call()
            await until(lambda: call._call_state.stream.ended)
            await deny(call)
            audited.extend([request async for request in requests])
            call.abort(Status.PERMISSION_DENIED)

    async def watch(call, proceed):
        call.on_receive(unchanged)
        await proceed(call)

    async with serving(Service(), interceptors=[watch]) as stub:
        with pytest.raises(RpcError, match="PERMISSION_DENIED"):
            await stub.sum([b"1", b"2"])
    assert audited == [b"1", b"2"]


@pytest.mark.parametrize(
    ("returns", "on_loop"),
    [
        ("AsyncGenerateResponse", False),
        ("shop.AsyncIterationsReply", False),
        ("AwaitableReply", True),
        (asyncio.Future, True),
        ("types.CoroutineType", True),
        ("AsyncGenerator", True),
        ("AsyncGenOf[bytes]", True),
    ],
)
async def test_reply_type_that_only_starts_like_an_async_type_runs_in_a_thread(returns, on_loop):
    threads = []

    def unary(self, request):
        threads.append(threading.current_thread())
        return Echo.unary(self, request) if on_loop else request

    unary.__annotations__["return"] = returns
    async with serving(type("Service", (Echo,), {"unary": unary})()) as stub:
        assert await stub.unary(b"a") == b"a"
    assert (threads == [threading.current_thread()]) is on_loop
