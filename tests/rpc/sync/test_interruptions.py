"""Blocking calls work wherever Python can run code, and whatever happens on a caller's stack hurts only that caller."""

import asyncio
import signal
import socket
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from orbit_net import grpcio, sync
from orbit_net._base.aio.user_errors import is_from_signal_handler
from orbit_net._rpc.sync import loop_bound
from orbit_net._rpc.sync.loops import MAIN, numbered
from orbit_net.errors import ConfigurationError
from support.blocking import BlockingEchoStub, serving
from support.echo import Echo, RawCodec
from support.programs import output_of
from support.timeouts import HANG

needs_alarms = pytest.mark.skipif(not hasattr(signal, "setitimer"), reason="not applicable: no alarms here")


@pytest.fixture
def target():
    """The address of a server that does not run on the main loop."""
    handlers = {"Unary": grpcio.unary_unary_rpc_method_handler(lambda request, context: request)}
    with ThreadPoolExecutor(2) as threads:
        server = grpcio.server(threads, [grpcio.method_handlers_generic_handler("test.Echo", handlers)])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        yield f"127.0.0.1:{port}"
        server.stop(None).wait()


def on_main_loop(function):
    async def run():
        return function()

    return numbered(MAIN).run(run)


def test_blocking_calls_work_from_inside_the_loop_thread(target):
    with sync.Channel(target, codec=RawCodec()) as native, grpcio.insecure_channel(target) as adapted:
        method = adapted.unary_unary("/test.Echo/Unary")
        for call in (BlockingEchoStub(native).unary, method, lambda request: method.future(request).result()):
            assert call(b"first") == b"first"
            assert on_main_loop(partial(call, b"nested")) == b"nested"
        on_main_loop(native.close)
        with pytest.raises(ConfigurationError, match="the channel is closed"):
            BlockingEchoStub(native).unary(b"")


def test_doubly_nested_blocking_calls_from_event_loop_threads_do_not_deadlock(target):
    async def interceptor(call, proceed):
        assert BlockingEchoStub(inner).unary(b"inner") == b"inner"
        await proceed(call)

    with (
        sync.Channel(target, codec=RawCodec()) as inner,
        sync.Channel(target, codec=RawCodec(), interceptors=[interceptor]) as outer,
    ):
        assert on_main_loop(lambda: BlockingEchoStub(outer).unary(b"outer")) == b"outer"


def test_blocking_call_works_from_inside_its_own_dns_lookup(target, monkeypatch):
    look_up, responses = socket.getaddrinfo, []

    def interrupted(*arguments):
        if not responses:
            responses.append(None)
            responses.append(stub.unary(b"finalizer", timeout=HANG))
        return look_up(*arguments)

    monkeypatch.setattr(socket, "getaddrinfo", interrupted)
    with sync.Channel(target.replace("127.0.0.1", "localhost"), codec=RawCodec()) as channel:
        stub = BlockingEchoStub(channel)
        assert stub.unary(b"first", timeout=HANG) == b"first"
    assert responses == [None, b"finalizer"]


@pytest.mark.private_names
def test_blocking_call_works_in_a_thread_that_the_event_loop_is_still_starting(target, monkeypatch):
    monkeypatch.setattr(loop_bound, "_check_target", lambda *_: None)  # as if the server were in another process

    class Interrupted(threading.Thread):
        def _set_native_id(self):
            super()._set_native_id()
            self.response = BlockingEchoStub(channel).unary(b"finalizer")

    with sync.Channel(target, codec=RawCodec()) as channel:
        thread = Interrupted()
        on_main_loop(thread.start)
    assert thread.response == b"finalizer"


def test_blocking_calls_that_would_deadlock_the_event_loop_are_rejected():
    class Nested(Echo):
        async def unary(self, request):
            with pytest.raises(ConfigurationError, match="runs its server"):
                stub.unary(request)
            with pytest.raises(ConfigurationError, match="cannot be waited for"):
                stream.recv_message()
            return b"rejected"

    with serving(Nested()) as stub, stub.chat() as stream:
        assert stub.unary(b"") == b"rejected"


def test_blocking_calls_nested_more_than_8_deep_are_rejected(target):
    async def interceptor(call, proceed):
        BlockingEchoStub(channel).unary(b"")

    with sync.Channel(target, codec=RawCodec(), interceptors=[interceptor]) as channel:
        with pytest.raises(ConfigurationError, match="nested more than 8 deep"):
            BlockingEchoStub(channel).unary(b"")


def test_blocking_channel_still_works_after_its_finalizer_has_run(target):
    with sync.Channel(target, codec=RawCodec()) as channel:
        assert BlockingEchoStub(channel).unary(b"first") == b"first"
        channel._bound._opened.__del__()  # as the collector may, if both are in one cycle
        assert BlockingEchoStub(channel).unary(b"release") == b"release"


def test_each_blocking_api_operation_runs_in_its_own_asyncio_task():
    seen = weakref.WeakSet()

    async def is_new():
        task = asyncio.current_task()
        assert task not in seen
        seen.add(task)
        return task

    for _ in range(5):
        numbered(MAIN).call_soon(numbered(MAIN).run(is_new).cancel)


@needs_alarms
@pytest.mark.parametrize("serializers", [("request_serializer",), ("response_deserializer",)])
def test_signal_handler_exception_during_serialization_reaches_the_blocking_caller_unchanged(target, serializers):
    def handler(*_):
        raise TimeoutError

    def interrupted(data):
        signal.raise_signal(signal.SIGUSR1)
        return data

    before = signal.signal(signal.SIGUSR1, handler)
    try:
        with grpcio.insecure_channel(target) as channel, pytest.raises(TimeoutError):
            channel.unary_unary("/test.Echo/Unary", **dict.fromkeys(serializers, interrupted))(b"")
    finally:
        signal.signal(signal.SIGUSR1, before)
    with pytest.raises(TimeoutError) as raised:
        handler(1, None)
    assert not is_from_signal_handler(raised.value)


@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    [
        "BlockingEchoStub(sync.Channel(target, codec=RawCodec())).unary",
        "grpcio.insecure_channel(target).unary_unary('/test.Echo/Unary')",
    ],
)
def test_blocking_call_imports_no_module_on_the_event_loop_thread(target, call):
    """It would wait for ever for an import that a calling finalizer has interrupted."""
    program = f"""
import sys, threading
from orbit_net import grpcio, sync
from support.blocking import BlockingEchoStub, RawCodec

target = {target.replace("127.0.0.1", "localhost")!r}
call = {call}
sys.addaudithook(lambda event, arguments: event == "import" and print(arguments[0]))
call(b"", timeout=60, metadata=[("key", "value")])
"""
    assert output_of(program) == []


@pytest.mark.release
@needs_alarms
@pytest.mark.parametrize("api", ["native", "grpcio"])
def test_no_call_hangs_and_no_exception_is_lost_under_stress(api):
    with sync.Server([Echo()], codec=RawCodec()) as server:
        [target] = server.listen("127.0.0.1:0")
        assert output_of(f"from support.interrupted_calls import main; main({api!r}, {target!r}, 1, 300)") == []


@pytest.mark.release
@pytest.mark.skipif(sys.implementation.name != "cpython", reason="not applicable: another collector")
@pytest.mark.skipif("t" in getattr(sys, "abiflags", ""), reason="not applicable: the free-threaded collector")
def test_gc_finalizers_run_in_the_thread_of_the_only_blocking_caller(target):
    program = f"""
import threading
from orbit_net import grpcio

call = grpcio.insecure_channel({target!r}).unary_unary("/test.Echo/Unary")
blocked = []

class Session:
    def __init__(self):
        self.cycle = self

    def __del__(self):
        blocked.append(threading.current_thread() is not threading.main_thread())

call(b"")
for _ in range(2_000):
    Session()
    call(b"")
print(bool(blocked), any(blocked))
"""
    assert output_of(program) == ["True", "False"]


def test_grpcio_shim_call_times_out_even_while_the_event_loop_is_blocked(target, monkeypatch):
    monkeypatch.setattr("orbit_net.grpcio._channel._LOOP_DELAY", 0)
    lock = threading.Lock()
    with grpcio.insecure_channel(target) as channel:
        call = channel.unary_unary("/test.Echo/Unary")
        call(b"")
        with lock:
            numbered(MAIN).call_soon(lock.acquire)
            with pytest.raises(grpcio.RpcError, match="the event loop was blocked"):
                call(b"", timeout=0.01)
