"""Undocumented behaviour of grpcio that programs rely on. Tests that take ``grpc`` also run on real grpcio."""

import asyncio
import json
import queue
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager
from contextvars import Context, ContextVar
from importlib import import_module
from types import ModuleType
from unittest.mock import AsyncMock, MagicMock, Mock

import anyio
import pytest

from orbit_net import grpcio as adapter

pytestmark = pytest.mark.anyio

VARIABLE = ContextVar("variable", default="unset")
HANG = 20


@pytest.fixture(params=["orbit_net.grpcio", pytest.param("grpc", marks=[pytest.mark.slow, pytest.mark.once])])
def grpc(request):
    return import_module(request.param)


@pytest.fixture
async def aio(grpc, anyio_backend_name):
    if grpc is not adapter and anyio_backend_name == "trio":
        pytest.skip("not applicable: grpcio does not run on trio")
    if grpc is not adapter:
        ignore_events_of_closed_loops(asyncio.get_running_loop())
    return grpc.aio


def ignore_events_of_closed_loops(loop):
    """grpcio has one completion queue per process, so this loop may receive a late event of an earlier test."""
    previous = loop.get_exception_handler()

    def handle(loop, context):
        is_from_poller = "_handle_events" in context["message"]
        if not (is_from_poller and str(context.get("exception")) == "Event loop is closed"):
            previous(loop, context)

    loop.set_exception_handler(handle)


def handlers(grpc, unary):
    async def count(request, context):
        yield b"1"
        await anyio.sleep_forever()

    methods = {"U": grpc.unary_unary_rpc_method_handler(unary), "S": grpc.unary_stream_rpc_method_handler(count)}
    return [grpc.method_handlers_generic_handler("t", methods)]


@contextmanager
def serving(grpc, unary=lambda request, context: request, port=0):
    with ThreadPoolExecutor(2) as pool:
        server = grpc.server(pool, handlers(grpc, unary))
        port = server.add_insecure_port(f"127.0.0.1:{port}")
        server.start()
        try:
            yield server, f"127.0.0.1:{port}"
        finally:
            server.stop(None).wait()


async def hang(request, context):
    await anyio.sleep_forever()


@asynccontextmanager
async def serving_aio(grpc, unary=hang, interceptors=None):
    server = grpc.aio.server(handlers=handlers(grpc, unary))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", interceptors=interceptors) as channel:
            with anyio.fail_after(HANG):
                yield server, channel, port
    finally:
        await server.stop(None)


def call(grpc, target, options=()):
    with grpc.insecure_channel(target, options) as channel:
        return channel.unary_unary("/t/U")(b"x", timeout=HANG)


# --- handlers ---


class Echoing:
    """A callable that is false, and has every attribute."""

    def __call__(self, request, context):
        return b"x"

    def __bool__(self):
        return False

    def __getattr__(self, name):
        return self


def through_callback(request, context, send):
    send(b"x")
    send(None)


async def responses(grpc, is_aio, kind, behavior):
    """Call ``behavior`` as a method of one kind, and return its responses."""
    generic = grpc.method_handlers_generic_handler("t", {"M": getattr(grpc, f"{kind}_rpc_method_handler")(behavior)})
    with ThreadPoolExecutor(1) as pool:
        server = (grpc.aio if is_aio else grpc).server(pool, [generic])
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start() if is_aio else server.start()
        try:
            async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
                made = getattr(channel, kind)("/t/M")(iter([b"r"]) if kind.startswith("stream") else b"r", timeout=HANG)
                return [each async for each in made] if kind.endswith("stream") else [await made]
        finally:
            await server.stop(None) if is_aio else server.stop(None).wait()


@pytest.mark.usefixtures("aio")
@pytest.mark.parametrize(
    ("is_aio", "kind", "make"),
    [
        (False, "unary_unary", lambda: Mock(return_value=b"x")),
        (False, "stream_unary", lambda: MagicMock(return_value=b"x")),
        (False, "unary_stream", lambda: MagicMock(side_effect=through_callback)),
        (False, "unary_unary", Echoing),
        (True, "unary_unary", lambda: Mock(return_value=b"x")),
        (True, "stream_unary", lambda: AsyncMock(return_value=b"x")),
        (True, "stream_stream", lambda: Mock(side_effect=lambda requests, context: iter([b"x"]))),
        (True, "unary_unary", Echoing),
    ],
)
async def test_any_callable_is_a_handler(grpc, is_aio, kind, make):
    assert await responses(grpc, is_aio, kind, make()) == [b"x"]


async def test_callables_that_grpcio_cannot_run_are_handlers_too():
    class Yielding:
        async def __call__(self, request, context):
            yield b"x"

    assert await responses(adapter, False, "unary_stream", Mock(return_value=[b"x", b"y"])) == [b"x", b"y"]
    assert await responses(adapter, True, "unary_unary", Mock(spec=lambda *_: None, return_value=b"x")) == [b"x"]
    assert await responses(adapter, True, "unary_stream", Yielding()) == [b"x"]


# --- private names ---


def test_the_classes_of_handlers_have_their_private_names(grpc):
    utilities = import_module(f"{grpc.__name__}._utilities")
    made = grpc.unary_stream_rpc_method_handler(print, len, str)
    assert type(made) is utilities.RpcMethodHandler
    assert made == utilities.RpcMethodHandler(False, True, len, str, None, print, None, None)
    assert type(grpc.method_handlers_generic_handler("t", {})) is utilities.DictionaryGenericHandler


def test_commonly_used_private_attributes_of_grpcio_work(grpc):
    with serving(grpc) as (server, target), grpc.insecure_channel(target) as channel:
        states = grpc._common.CYGRPC_CONNECTIVITY_STATE_TO_CHANNEL_CONNECTIVITY
        assert states[channel._channel.check_connectivity_state(True)] is grpc.ChannelConnectivity.IDLE
        grpc.channel_ready_future(channel).result(HANG)
        assert states[channel._channel.check_connectivity_state(False)] is grpc.ChannelConnectivity.READY
        assert channel._channel.target() == channel.unary_unary("/t/U")._channel.target() == f"dns:///{target}".encode()
        assert isinstance(server._state.thread_pool, ThreadPoolExecutor)
        assert [handler.service_name() for handler in server._state.generic_handlers] == ["t"]


async def test_aio_server_can_be_subclassed_as_in_ray_serve(grpc, aio):
    class Server(aio._server.Server):
        def add_generic_rpc_handlers(self, generic_rpc_handlers):
            assert generic_rpc_handlers
            super().add_generic_rpc_handlers(generic_rpc_handlers)

    async def unary(request, context):
        return b"%d" % isinstance(context, grpc._cython.cygrpc._ServicerContext)

    server = Server(
        thread_pool=None,
        generic_handlers=(),
        interceptors=(),
        options=[],
        maximum_concurrent_rpcs=None,
        compression=None,
    )
    server.add_generic_rpc_handlers(handlers(grpc, unary))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        assert await channel.unary_unary("/t/U")(b"") == b"1"
        assert channel._channel.check_connectivity_state(False) == grpc.ChannelConnectivity.READY.value[0]
    await server.stop(None)


def test_new_relic_agent_causes_one_warning(monkeypatch, caplog):
    adapter._common._log_new_relic.cache_clear()
    adapter.server(None)
    assert not caplog.records
    monkeypatch.setitem(sys.modules, "newrelic.config", ModuleType("newrelic.config"))
    adapter.server(None)
    adapter.insecure_channel("127.0.0.1:1").close()
    assert ["New Relic" in message for message in caplog.messages] == [True]


# --- channels ---

RETRY = {
    "maxAttempts": 3,
    "initialBackoff": "0.1s",
    "maxBackoff": "1s",
    "backoffMultiplier": 2,
    "retryableStatusCodes": ["UNAVAILABLE"],
}


def for_all_methods(**fields):
    return {"methodConfig": [{"name": [{}], **fields}]}


@pytest.mark.parametrize(
    "config",
    [
        for_all_methods(timeout="0s"),
        for_all_methods(retryPolicy=RETRY, hedgingPolicy={"maxAttempts": 2}),
        for_all_methods(hedgingPolicy={}),
        {"methodConfig": [{"name": [{"service": "/t"}, {"service": "t", "method": "/t/U"}], "timeout": "0.000001s"}]},
        {"retryThrottling": {"maxTokens": 10_000, "tokenRatio": 0.1}},
        {"loadBalancingPolicy": "grpclb"},
        {"loadBalancingConfig": [{"grpclb": {"childPolicy": [{"pick_first": {}}]}}]},
    ],
)
def test_lenient_service_config_is_accepted(grpc, config):
    with serving(grpc) as (_, target):
        assert call(grpc, target, [("grpc.service_config", json.dumps(config))]) == b"x"


@pytest.mark.parametrize(
    "config", [[], {"methodConfig": [1]}, for_all_methods(timeout="1"), {"retryThrottling": {}}, {"methodConfig": 1}]
)
def test_invalid_service_config_fails_the_calls(grpc, config):
    with serving(grpc) as (_, target), pytest.raises(grpc.RpcError) as caught:
        call(grpc, target, [("grpc.service_config", json.dumps(config))])
    assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT


def test_subdomain_of_localhost_is_loopback_where_the_system_does_not_resolve_it(monkeypatch):
    def resolve(host, *arguments, system=socket.getaddrinfo, **options):
        if host in ("a.localhost", b"a.localhost"):
            raise socket.gaierror(socket.EAI_NONAME, "unknown name")
        return system(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    with serving(adapter) as (_, target):
        assert call(adapter, target.replace("127.0.0.1", "a.localhost"), [("grpc.enable_http_proxy", 0)]) == b"x"


def test_user_agent_may_be_non_ascii(grpc):
    with serving(grpc, lambda _, context: dict(context.invocation_metadata())["user-agent"].encode()) as (_, target):
        agent = call(grpc, target, [("grpc.primary_user_agent", "café/1")]).decode()
    assert agent.startswith("caf%C3%A9/1 " if grpc is adapter else "café/1 ")


def test_unused_channel_becomes_ready_when_its_server_returns(grpc):
    with serving(grpc) as (_, target):
        pass
    states = queue.SimpleQueue()
    options = [("grpc.initial_reconnect_backoff_ms", 20 if grpc is adapter else 100)]
    with grpc.insecure_channel(target, options) as channel:
        with pytest.raises(grpc.RpcError):
            channel.unary_unary("/t/U")(b"")
        channel.subscribe(states.put)
        with serving(grpc, port=target.partition(":")[2]):
            while states.get(timeout=HANG) is not grpc.ChannelConnectivity.READY:
                pass
        channel.unsubscribe(states.put)


def test_unused_channel_stops_reconnecting_after_the_idle_timeout():
    with serving(adapter) as (_, target):
        pass
    options = [("grpc.initial_reconnect_backoff_ms", 10), ("grpc.client_idle_timeout_ms", 30)]
    with adapter.insecure_channel(target, options) as channel:
        with pytest.raises(adapter.RpcError):
            channel.unary_unary("/t/U")(b"")
        states = queue.SimpleQueue()
        channel.subscribe(states.put)
        deadline = time.monotonic() + HANG
        while states.get(timeout=HANG) is not adapter.ChannelConnectivity.IDLE:
            assert time.monotonic() < deadline


# --- calls ---


@pytest.mark.parametrize("details", [None, 5, ValueError("x")])
def test_abort_keeps_its_code_if_the_details_are_not_text(grpc, details):
    with (
        serving(grpc, lambda _, context: context.abort(grpc.StatusCode.NOT_FOUND, details)) as (_, target),
        pytest.raises(grpc.RpcError) as caught,
    ):
        call(grpc, target)
    assert caught.value.code() is grpc.StatusCode.NOT_FOUND


def test_done_callback_sees_the_context_variables_of_the_call(grpc):
    added, seen = threading.Event(), queue.SimpleQueue()
    with serving(grpc, lambda *_: b"%d" % added.wait(HANG)) as (_, target), grpc.insecure_channel(target) as channel:
        token = VARIABLE.set("call")
        future = channel.unary_unary("/t/U").future(b"")
        VARIABLE.reset(token)
        future.add_done_callback(lambda _: seen.put(VARIABLE.get()))
        added.set()
        assert seen.get(timeout=HANG) == "call"


async def test_aio_done_callback_sees_the_context_variables_of_the_call(grpc, aio):
    async def unary(request, context):
        return request

    seen = []
    async with serving_aio(grpc, unary) as (_, channel, _):
        await channel.channel_ready()
        token = VARIABLE.set("call")
        pending = channel.unary_unary("/t/U")(b"")
        VARIABLE.reset(token)
        pending.add_done_callback(lambda _: seen.append(VARIABLE.get()))
        await pending
    assert seen == ["call"]


@pytest.mark.parametrize("intercepted", [False, True])
async def test_aclose_ends_the_iteration_but_not_the_call(grpc, aio, intercepted):
    class Passing(aio.UnaryStreamClientInterceptor):
        async def intercept_unary_stream(self, continuation, details, request):
            return await continuation(details, request)

    async with serving_aio(grpc, interceptors=[Passing()] if intercepted else None) as (_, channel, _):
        stream = channel.unary_stream("/t/S")(b"")
        responses = aiter(stream)
        assert await anext(responses) == b"1"
        await responses.aclose()
        assert [response async for response in stream] == []
        assert stream.cancel()


@pytest.mark.parametrize("intercepted", [False, True])
async def test_cancel_from_another_thread_wakes_the_caller(intercepted):
    class Stuck(adapter.aio.UnaryUnaryClientInterceptor):
        async def intercept_unary_unary(self, continuation, details, request):
            await stuck(request, None)

    async def stuck(request, context):
        thread.start()
        await anyio.sleep_forever()

    async with serving_aio(adapter, stuck, [Stuck()] if intercepted else None) as (_, channel, _):
        pending = channel.unary_unary("/t/U")(b"")
        thread, threads = threading.Timer(0.02, pending.cancel), []  # by then the loop sleeps
        pending.add_done_callback(lambda _: threads.append(threading.current_thread()))
        with pytest.raises(asyncio.CancelledError):
            await pending
        thread.join()
        assert pending.cancelled()
    assert threads == [threading.current_thread()]


# --- stopping ---


async def test_handler_can_stop_its_own_server():
    # No control: in grpcio, the handler's cancellation sometimes reaches wait_for_termination().
    async def stop(request, context):
        await server.stop(None)

    async with serving_aio(adapter, stop) as (server, channel, _):
        assert await channel.unary_unary("/t/U")(b"").code() is adapter.StatusCode.UNAVAILABLE
        assert not await server.wait_for_termination()


async def test_wait_for_termination_returns_before_stop_does(grpc, aio):
    async def wait():
        results.append(await server.wait_for_termination())

    results = []
    async with serving_aio(grpc) as (server, _, _), anyio.create_task_group() as tasks:
        tasks.start_soon(wait)
        await anyio.wait_all_tasks_blocked()
        await server.stop(None)
        assert results == [False]


async def test_cancelling_stop_does_not_end_the_grace_period(grpc, aio):
    async def unary(request, context):
        started.set()
        await finish.wait()
        return b"done"

    started, finish = anyio.Event(), anyio.Event()
    async with serving_aio(grpc, unary) as (server, channel, _):
        pending = channel.unary_unary("/t/U")(b"")
        await started.wait()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(server.stop, HANG)
            await anyio.wait_all_tasks_blocked()
            tasks.cancel_scope.cancel()
        finish.set()
        assert await pending == b"done"


@pytest.mark.slow
async def test_stop_does_not_wait_for_a_slow_cleanup(grpc, aio):
    async def unary(request, context):
        try:
            started.set()
            await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=True):
                await stopped.wait()
            cleaned.set()

    started, stopped, cleaned = anyio.Event(), anyio.Event(), anyio.Event()
    async with serving_aio(grpc, unary) as (server, channel, _):
        pending = channel.unary_unary("/t/U")(b"")
        await started.wait()
        await server.stop(None)
        stopped.set()
        await cleaned.wait()
        assert await pending.code() is grpc.StatusCode.UNAVAILABLE
        await anyio.wait_all_tasks_blocked()


@pytest.mark.timed
async def test_teardown_does_not_wait_for_a_silent_peer(grpc, aio):
    async with serving_aio(grpc) as (server, _, port):
        with socket.create_connection(("127.0.0.1", port)), socket.create_server(("127.0.0.1", 0)) as silent:
            channel = aio.insecure_channel(f"127.0.0.1:{silent.getsockname()[1]}")
            assert await channel.unary_unary("/t/U")(b"", timeout=0.1).code() is grpc.StatusCode.DEADLINE_EXCEEDED
            started = time.monotonic()
            await channel.close()
            await server.stop(None)
            assert time.monotonic() - started < 1


async def test_channel_can_be_closed_from_another_event_loop():
    async with serving_aio(adapter) as (_, channel, _):
        await channel.channel_ready()
        pending = channel.unary_unary("/t/U")(b"")
        # On free-threaded Python a thread inherits the context, in which anyio finds this event loop.
        thread = threading.Thread(target=Context().run, args=(anyio.run, channel.close))
        thread.start()
        thread.join()
        assert await pending.code() is adapter.StatusCode.CANCELLED


async def test_repeated_user_agent_options_are_joined(grpc, aio):
    async def agent(request, context):
        return dict(context.invocation_metadata())["user-agent"].encode()

    methods = {"Call": grpc.unary_unary_rpc_method_handler(agent)}
    server = aio.server(handlers=[grpc.method_handlers_generic_handler("demo.Demo", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    options = [("grpc.primary_user_agent", value) for value in (1, "app/1", 2, b"sdk/2")]
    options += [("grpc.secondary_user_agent", value) for value in ("third", "fourth")]
    await server.start()
    try:
        async with aio.insecure_channel(f"127.0.0.1:{port}", options) as channel:
            seen = await channel.unary_unary("/demo.Demo/Call")(b"", timeout=HANG)
    finally:
        await server.stop(None)
    assert seen.startswith(b"app/1 sdk/2 grpc-python")
    assert seen.endswith(b" third fourth")
