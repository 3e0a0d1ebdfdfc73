"""The library's blocking work neither uses up the application's threads, nor waits for them."""

import asyncio
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial

import anyio
import pytest
from anyio import from_thread, to_thread

from orbit_net._base.aio import threads
from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.threads import run_cleanup, run_provider, run_to_completion
from orbit_net._rpc.transport.sockets import binding
from orbit_net.client import CallCredentials
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.server import Server
from support.echo import Echo
from support.memory import in_memory
from support.settle import turns, until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

RUNNERS = {"provider": lambda function: run_provider(function, function), "files": run_to_completion}
runners = pytest.mark.parametrize("run", RUNNERS.values(), ids=RUNNERS)


class TokenService:
    """Responds only once ``responds`` is set."""

    def __init__(self):
        self.requests = []
        self.responds = threading.Event()

    def fetch(self, *_):
        self.requests.append(None)
        self.responds.wait(HANG)


@pytest.fixture
def service():
    made = TokenService()
    yield made
    made.responds.set()


@pytest.fixture
async def limiter(monkeypatch):
    """The application's limiter, as if its default were two tokens."""
    monkeypatch.setattr(threads, "_DEFAULT_THREADS", 2)
    default = to_thread.current_default_thread_limiter()
    before = default.total_tokens
    default.total_tokens = 2
    yield default
    default.total_tokens = before


@asynccontextmanager
async def application_is_busy(limiter):
    """Take all of the application's threads for the block, which must not hang."""
    release, jobs = threading.Event(), range(limiter.total_tokens)
    with pytest.MonkeyPatch.context() as patch, ThreadPoolExecutor(1) as executor:
        executor.submit(release.wait)
        if current_backend().asyncio_task is not None:
            patch.setattr(asyncio.get_running_loop(), "_default_executor", executor)
        for job in jobs:
            limiter.acquire_on_behalf_of_nowait(job)
        try:
            with anyio.fail_after(HANG):
                yield
        finally:
            release.set()
            for job in jobs:
                limiter.release_on_behalf_of(job)


async def abandon(calls, started):
    """Start the calls, and cancel them once ``started()`` is true and no other can start."""
    async with anyio.create_task_group() as tasks:
        for call in calls:
            tasks.start_soon(call)
        await until(started)
        await anyio.wait_all_tasks_blocked()
        tasks.cancel_scope.cancel()


def signed(stub, provider):
    return lambda: stub.unary(b"x", credentials=CallCredentials(provider, allow_plaintext=True))


@pytest.mark.slow
async def test_stalled_credentials_leave_threads_to_the_application_other_credentials_and_files(service, limiter):
    async with in_memory(Echo()) as (_, _, stub):
        for _ in range(3):
            await abandon([signed(stub, service.fetch) for _ in range(20)], lambda: len(service.requests) >= 2)
        assert limiter.borrowed_tokens == 0
        with anyio.fail_after(HANG):
            assert await to_thread.run_sync(int) == await run_to_completion(int) == 0
            assert await signed(stub, lambda _: None)() == b"x"
            assert len(service.requests) == 2
            service.responds.set()
            assert await signed(stub, service.fetch)() == b"x"
        assert len(service.requests) == 3


@pytest.mark.slow
async def test_threads_are_bounded_if_each_call_has_a_new_function(service, limiter):
    bound = limiter.total_tokens * threads._MAX_STALLED_PROVIDERS
    for _ in range(2):
        calls = [lambda: run_provider(object(), service.fetch)] * 2 * bound
        await abandon(calls, lambda: len(service.requests) >= bound)
    assert len(service.requests) == bound
    service.responds.set()
    limits = threads._current_limits()
    await until(lambda: limits.all_providers.borrowed_tokens == 0)


@pytest.mark.slow
@runners
async def test_raised_default_limit_lets_that_many_functions_run_concurrently(run, limiter):
    limiter.total_tokens = 50
    wait = threading.Barrier(50, timeout=HANG).wait
    async with anyio.create_task_group() as tasks:
        for _ in range(50):
            tasks.start_soon(run, wait)


async def test_signed_calls_from_all_of_the_applications_threads_finish(limiter):
    all_are_taken = threading.Barrier(limiter.total_tokens, timeout=HANG)

    def job():
        all_are_taken.wait()
        assert from_thread.run(signed(stub, lambda _: None)) == b"x"

    with anyio.fail_after(HANG):
        async with in_memory(Echo()) as (_, _, stub), anyio.create_task_group() as tasks:
            for _ in range(limiter.total_tokens):
                tasks.start_soon(to_thread.run_sync, job)


@pytest.mark.slow
async def test_node_opens_and_closes_its_logs_while_the_application_is_busy(limiter, tmp_path):
    config = NodeConfig.load(
        environment={}, node={"name": "a", "listen": "127.0.0.1:0", "data": tmp_path, "raft": True}
    )
    async with application_is_busy(limiter), OrbitNode(config) as node:
        await node.wait_ready()


@pytest.mark.parametrize("address", ["localhost:0", "*:0", "[::]:0", "unix:socket", "api.test:0"])
async def test_server_listens_while_the_application_is_busy(address, limiter, tmp_path, monkeypatch):
    resolve = socket.getaddrinfo
    if address == "api.test:0":
        monkeypatch.setattr(socket, "getaddrinfo", lambda _, *others: resolve("127.0.0.1", *others))
    if address.startswith("unix:") and not hasattr(socket, "AF_UNIX"):
        pytest.skip("not applicable: no Unix sockets")
    monkeypatch.chdir(tmp_path)
    async with application_is_busy(limiter), Server([]) as server:
        assert await server.listen(address)


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_server_listens_through_a_resolver_that_is_installed_in_the_event_loop(anyio_backend, monkeypatch):
    async def getaddrinfo(*_, **__):
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 0))]

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: [])
    async with Server([]) as server:
        assert await server.listen("api.test:0")


@runners
async def test_function_reaches_the_event_loop_without_a_token_and_sees_context_variables(run, anyio_backend_name):
    variable = ContextVar("variable")
    variable.set("the caller's")

    def function():
        from_thread.check_cancelled()
        from_thread.run(anyio.lowlevel.checkpoint)
        if anyio_backend_name == "trio":
            pytest.importorskip("trio").from_thread.run(anyio.lowlevel.checkpoint)
        return variable.get(), from_thread.run_sync(threading.get_ident)

    assert await run(function) == ("the caller's", threading.get_ident())


@runners
async def test_function_that_polls_sees_the_callers_cancellation(run):
    stopped, test_ended = [], threading.Event()

    def poll():
        from_thread.run_sync(scope.cancel)
        try:
            while not test_ended.wait(0.001):
                from_thread.check_cancelled()
        finally:
            stopped.append(True)

    try:
        with anyio.CancelScope() as scope:
            await run(poll)
        await until(lambda: stopped)
    finally:
        test_ended.set()
    assert scope.cancelled_caught


async def test_cancelled_scope_lets_a_write_return_its_result():
    def write():
        from_thread.run_sync(scope.cancel)
        return "written"

    with anyio.CancelScope() as scope:
        result = await run_to_completion(write)
    assert result == "written"


@runners
async def test_threads_are_reused(run):
    used = {await run(threading.current_thread) for _ in range(20)}
    assert len(used) < 10


async def test_provider_need_not_be_hashable():
    @dataclass
    class Provider:
        def __call__(self, _):
            return None

    async with in_memory(Echo()) as (_, _, stub):
        assert await signed(stub, Provider())() == b"x"


async def test_provider_runs_on_the_event_loop_if_no_thread_can_start(monkeypatch):
    async def fail(*_, **__):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(to_thread, "run_sync", fail)
    assert await run_provider(fail, threading.get_ident) == threading.get_ident()
    assert threads._current_limits().all_providers.borrowed_tokens == 0


async def test_provider_that_is_cancelled_before_its_thread_starts_returns_its_tokens(service):
    with anyio.CancelScope() as scope:
        scope.cancel()
        await run_provider(service, service.fetch)
    assert (service.requests, threads._current_limits().all_providers.borrowed_tokens) == ([], 0)


async def test_lowered_default_limit_applies_to_all_providers_together(service, limiter):
    limiter.total_tokens = 1
    for _ in range(2):
        await abandon([lambda: run_provider(object(), service.fetch)] * 10, lambda: service.requests)
    assert threads._current_limits().all_providers.borrowed_tokens == len(service.requests) == 1
    service.responds.set()
    await run_provider(object(), service.fetch)
    assert len(service.requests) == 2


async def test_plain_provider_may_return_a_coroutine():
    methods = []

    async def sign(context):
        methods.append(context.method)

    async with in_memory(Echo()) as (_, _, stub):
        assert await signed(stub, lambda context: sign(context))() == b"x"
    assert methods == ["/test.Echo/Unary"]


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", None])
async def test_local_address_is_resolved_without_a_thread_which_virtual_time_would_not_wait_for(host, monkeypatch):
    def getaddrinfo(*_):
        return [threading.get_ident()]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    assert await binding.address_info(host, 0) == [threading.get_ident()]


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_repeated_asyncio_cancellation_still_waits_for_a_write(service, anyio_backend):
    task = asyncio.create_task(run_to_completion(service.fetch))
    await until(lambda: service.requests)
    for _ in range(3):
        task.cancel()
        await turns(10)
        assert not task.done()
    service.responds.set()
    with pytest.raises(asyncio.CancelledError):
        await task


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_cleanup_runs_once_whenever_asyncio_cancels_it(anyio_backend):
    for delay in range(1, 10):
        closed = []
        task = asyncio.create_task(run_cleanup(partial(closed.append, delay)))
        await turns(delay)
        task.cancel()
        await asyncio.wait([task])
        assert closed == [delay]
