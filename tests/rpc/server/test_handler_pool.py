"""Each handler runs in a task, a context and a cancel scope of its own."""

import asyncio
import gc
from contextvars import ContextVar
from math import inf
from types import MethodType, SimpleNamespace

import anyio
import anyio.lowlevel
import pytest

from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._rpc.server.handler_pool import HandlerPool
from orbit_net.errors import LocalProtocolError, RpcError
from orbit_net.server import current_call
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory
from support.settle import assert_no_leaks, turns, until

pytestmark = pytest.mark.anyio
asyncio_only = pytest.mark.parametrize("anyio_backend", ["asyncio"])

variable = ContextVar("variable", default="unset")


class Job:
    """A call that records what happens to it, and is its own runner."""

    def __init__(self, work=None):
        self._call_state = SimpleNamespace(runner=self)
        self.scope = None
        self.cancelled = False
        self.closed = 0
        self.started = False
        self.work = work

    async def start(self, call, task, pacer):
        self.started = True
        if self.work is not None:
            await self.work()

    def end(self, call):
        self.closed += 1


@pytest.fixture
async def handlers():
    async with TaskOwner("a server") as tasks:
        yield HandlerPool(tasks)


async def test_cancelling_a_scope_closes_only_its_call(handlers):
    first, second = jobs = Job(anyio.sleep_forever), Job(anyio.sleep_forever)
    for job in jobs:
        handlers.submit(job)
    await until(lambda: first.started and second.started)
    assert handlers.busy == 2
    first.scope.cancel()
    await until(lambda: first.closed)
    assert (first.closed, second.closed, handlers.busy) == (1, 0, 1)


@pytest.mark.parametrize("anyio_backend", ["trio"])
@pytest.mark.parametrize("has_one_scope", [True, False])
@pytest.mark.parametrize("cause", ["call is cancelled", "server closes"])
async def test_handler_is_cancelled_alike_with_one_scope_and_with_two(has_one_scope, cause, caplog):
    steps = []

    async def work():
        steps.append((job.scope is job.outer, tasks.caller().is_direct, anyio.get_current_task().name))
        try:
            await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=True):
                await turns(5)
            steps.append(anyio.current_effective_deadline())

    job, deadlines = Job(work), []
    job.end = lambda call: deadlines.append(anyio.current_effective_deadline())
    async with TaskOwner("a server") as tasks:
        handlers = HandlerPool(tasks)
        assert handlers._has_one_scope
        handlers._has_one_scope = has_one_scope
        handlers.submit(job)
        await until(lambda: steps)
        if cause == "call is cancelled":
            job.scope.cancel()
            await until(lambda: deadlines)
            assert deadlines == [inf]  # the call's callbacks run outside the cancelled scope
    assert steps == [(has_one_scope, True, "orbit_net.handler"), -inf]
    assert (len(deadlines), handlers.busy, caplog.records) == (1, 0, [])


async def test_call_that_is_reset_before_it_starts_is_closed_and_never_run(handlers):
    job = Job()
    handlers.submit(job)
    job.cancelled = True
    await until(lambda: job.closed)
    assert not job.started


@pytest.mark.slow
@pytest.mark.cpython
async def test_queued_calls_keep_no_bound_methods_for_the_garbage_collector():
    async with TaskOwner("a server") as tasks:
        handlers = HandlerPool(tasks)
        for _ in range(50):
            handlers.submit(Job())
        assert sum(type(each) is MethodType for each in gc.get_referrers(handlers, tasks)) < 10


async def test_closing_the_server_closes_a_call_that_has_not_started():
    job = Job(anyio.sleep_forever)
    async with TaskOwner("a server") as tasks:
        handlers = HandlerPool(tasks)
        handlers.submit(job)
    assert (job.closed, handlers.busy) == (1, 0)


@asyncio_only
async def test_call_whose_task_is_cancelled_before_it_runs_is_closed():
    async with TaskOwner("a server") as tasks:
        tasks.start_soon(anyio.sleep_forever)
        handlers, job, before = HandlerPool(tasks), Job(), asyncio.all_tasks()
        handlers.submit(job)
        [task] = asyncio.all_tasks() - before
        task.cancel()
        await until(lambda: job.closed)
        assert (job.started, job.closed, handlers.busy) == (False, 1, 0)


async def test_each_call_has_its_own_task():
    tasks = []

    class Recording(Echo):
        async def unary(self, request):
            tasks.append(anyio.get_current_task().coro)
            return request

    async with in_memory(Recording()) as (_, _, stub):
        for _ in range(3):
            await stub.unary(b"")
    assert len(set(tasks)) == 3


@asyncio_only
@pytest.mark.parametrize("finished", [True, False])
async def test_cancelling_a_handler_task_does_not_affect_another_call(finished):
    tasks, gates = {}, {b"first": asyncio.Event(), b"second": asyncio.Event()}

    class Sessions(Echo):
        async def unary(self, request):
            tasks[request] = asyncio.current_task()
            await gates[request].wait()
            return request

    async with in_memory(Sessions()) as (server, channel, stub):
        first = asyncio.create_task(stub.unary(b"first"))
        if finished:
            gates[b"first"].set()
            await first
        second = asyncio.create_task(stub.unary(b"second"))
        await until(lambda: len(tasks) == 2)
        assert tasks[b"first"].cancel() is not finished
        if not finished:
            with pytest.raises(RpcError):
                await first
        gates[b"second"].set()
        assert await second == b"second"
        await assert_no_leaks(server, channel)


class Contextual(Echo):
    """Sets a context variable and says what it was before."""

    async def unary(self, request):
        before = variable.get()
        variable.set(request.decode())
        await anyio.lowlevel.checkpoint()
        assert variable.get() == request.decode()
        return before.encode()


async def test_context_variable_set_by_a_handler_is_invisible_to_the_next():
    async with in_memory(Contextual()) as (_, _, stub):
        for number in range(5):
            assert await stub.unary(b"%d" % number) == b"unset"


async def test_interleaved_handlers_keep_their_own_context_variables():
    class Alternating(Echo):
        async def chat(self, stream):
            async for message in stream:
                before = variable.get()
                variable.set(message.decode())
                await stream.send_message(before.encode())

    async with in_memory(Alternating()) as (_, _, stub), stub.chat() as one, stub.chat() as two:
        for call, message, before in [
            (one, b"a", b"unset"),
            (two, b"b", b"unset"),
            (one, b"c", b"a"),
            (two, b"d", b"b"),
        ]:
            await call.send_message(message)
            assert await call.recv_message() == before
        await one.end()
        await two.end()


async def test_current_call_works_in_handler_tasks_and_raises_elsewhere():
    seen = []

    class Looking(Echo):
        async def chat(self, stream):
            async def look():
                seen.append(current_call() is stream)

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(look)
            seen.append(current_call() is stream)
            call = current_call()
            seen.append((call.method, call.metadata["x-key"], call.deadline is None, call.user_agent[:21]))

    with pytest.raises(LocalProtocolError, match="outside a handler"):
        current_call()
    async with in_memory(Looking()) as (server, channel, stub):
        async with stub.chat(metadata={"x-key": "1"}) as call:
            await call.send_request(end=True)
            assert await call.recv_message() is None
        await assert_no_leaks(server, channel)
    assert seen == [True, True, ("/test.Echo/Chat", "1", True, "grpc-python-orbit-net")]


async def test_trailing_metadata_of_current_call_is_sent_on_success_and_error():
    class Trailing(Echo):
        async def unary(self, request):
            current_call().trailing_metadata = {"x-trailer": request.decode()}
            if request == b"bad":
                current_call().abort(Status.ABORTED, "as asked")
            return request

    async with in_memory(Trailing()) as (_, channel, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"bad")
        assert dict(raised.value.trailing_metadata) == {"x-trailer": "bad"}
        from grpclib.const import Cardinality

        async with channel.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes) as call:
            await call.send_message(b"good")
            assert await call.recv_message() == b"good"
            await call.recv_trailing_metadata()
            assert dict(call.trailing_metadata) == {"x-trailer": "good"}
