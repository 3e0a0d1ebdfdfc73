"""An overloaded server keeps serving, starts nothing that has expired, and sheds only what would time out."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import anyio
import pytest
from grpclib.const import Cardinality, Handler

from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net._rpc.overload.shedding import SHED_STATUSES
from orbit_net.client import Channel, ConnectionPool
from orbit_net.interceptors import ConcurrencyLimit
from orbit_net.server import Server, ServerSettings, current_call
from orbit_net.status import Status
from orbit_net.telemetry import Metrics
from support.echo import Echo, EchoStub, RawCodec
from support.load import burst, compute, offer, status_of
from support.memory import MemoryConnector, in_memory
from support.metric_values import counted
from support.settle import assert_no_leaks, until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio
virtual = pytest.mark.usefixtures("repeatable", "virtual_time")

COST = 0.04
CAPACITY = 1 / COST
CHECK = "/grpc.health.v1.Health/Check"
WIDE = {"settings": ServerSettings(max_concurrent_streams=10_000), "hang": 1_000}


class Busy(Echo):
    """The request names the kind of work. Each kind has a capacity of 25 calls per second."""

    def __init__(self):
        self.pool, self.started = anyio.Semaphore(2), []

    async def unary(self, request):
        deadline = current_call()._call_state.deadline
        assert deadline is None or anyio.current_time() < deadline
        self.started.append(request)
        if request == b"pool":
            async with self.pool:
                await anyio.sleep(2 * COST)
            return request
        if request == b"await first":
            await anyio.sleep(0.05)
        compute(0 if request == b"patient" else COST)
        if request == b"await last":
            await anyio.sleep(0.3)
        return request

    async def count(self, request):
        for _ in range(30):
            compute(COST)
            yield b""

    async def sum(self, requests):
        async for _ in requests:
            compute(COST)
        return b""

    def __mapping__(self):
        check = Handler(self._unary_unary(Echo().unary), Cardinality.UNARY_UNARY, bytes, bytes)
        return {**super().__mapping__(), CHECK: check}


async def check_health(stub):
    while True:
        await stub._unary_unary(CHECK, b"", bytes, timeout=1)
        await anyio.sleep(0.3)


def leaves_gaps(work, backend):
    """trio may start a spaced call after the computation of its pass. The loop is then idle during its await."""
    return work == b"await first" and backend == "trio"


@pytest.mark.release
@virtual
@pytest.mark.parametrize("load", [2, pytest.param(5, marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    "work",
    [b"compute", *(pytest.param(one, marks=pytest.mark.slow) for one in (b"await first", b"await last", b"pool"))],
)
async def test_goodput_stays_near_the_capacity_and_service_recovers(work, load, caplog, anyio_backend):
    interceptors = [ConcurrencyLimit()] if work == b"pool" else []
    async with in_memory(Busy(), server_interceptors=interceptors, **WIDE) as (server, channel, stub):
        call = partial(stub.unary, work, timeout=1)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(check_health, stub)
            statuses = await offer(call, load * CAPACITY, 10, warm_up=4)
            tasks.cancel_scope.cancel()
        assert statuses[Status.OK] > (0.7 if leaves_gaps(work, anyio_backend) else 0.85) * 6 * CAPACITY
        assert statuses[Status.RESOURCE_EXHAUSTED] > 5 * statuses[Status.DEADLINE_EXCEEDED]
        await anyio.sleep(1)
        assert set(await offer(call, 0.3 * CAPACITY, 2)) == {Status.OK}
        await assert_no_leaks(server, channel)
    assert caplog.text.count("overloaded") == 1


@pytest.mark.slow
@virtual
@pytest.mark.parametrize("timeout", [None, 2.4])
@pytest.mark.parametrize("work", [b"compute", b"await first", b"await last"])
async def test_bursts_that_fit_their_deadline_succeed(work, timeout, anyio_backend):
    if timeout and leaves_gaps(work, anyio_backend):
        timeout = 3
    async with in_memory(Busy(), **WIDE) as (_, _, stub):
        for _ in range(2):
            assert await burst(partial(stub.unary, work, timeout=timeout), 50) == {Status.OK: 50}


@pytest.mark.slow
@virtual
async def test_expired_calls_are_not_executed_and_calls_without_a_deadline_wait():
    service = Busy()
    async with in_memory(service, **WIDE) as (_, _, stub), anyio.create_task_group() as tasks:

        async def patient():
            await anyio.sleep(0.5)
            await stub.unary(b"patient")

        tasks.start_soon(patient)
        statuses = await burst(partial(stub.unary, b"", timeout=0.98), 80)
    assert statuses == {Status.OK: 24, Status.DEADLINE_EXCEEDED: 56}
    assert service.started == [b""] * 25 + [b"patient"]  # the last one started in time, and ended late
    assert current_pacer().shed == 55


@virtual
async def test_queue_delay_and_shed_calls_are_reported():
    with Metrics() as metrics:
        async with in_memory(Busy(), **WIDE) as (_, _, stub):
            await burst(partial(stub.unary, b"", timeout=0.98), 30)
        assert counted(metrics, "orbit.server.shed") == {(): 5}
        assert counted(metrics, "orbit.server.queue.delay")[()][0] in range(20, 24)
    assert "5 shed" in current_pacer().warnings()[0]
    await anyio.sleep(6)
    assert current_pacer().warnings() == []


@virtual
async def test_handler_does_not_start_if_an_interceptor_has_used_up_the_deadline(caplog):
    async def slow(call, proceed):
        compute(2)
        await proceed(call)

    async with in_memory(service := Busy(), server_interceptors=[slow]) as (_, _, stub):
        assert await status_of(partial(stub.unary, b"", timeout=1)) is Status.DEADLINE_EXCEEDED
    assert service.started == []
    assert [record.getMessage().partition(";")[0] for record in caplog.records if record.levelno >= 30] == [
        "/test.Echo/Unary blocked the event loop for 2.0 s"
    ]


@virtual
@pytest.mark.parametrize("busy", ["sending handler", "receiving handler", "request iterator", "reader"])
async def test_stream_that_computes_between_messages_yields_by_time(busy):
    def requests():
        for _ in range(30):
            compute(COST)
            yield b"1"

    async def tick():
        while True:
            ticks.append(anyio.current_time())
            await anyio.sleep(0.001)

    ticks = []
    async with in_memory(Busy() if "handler" in busy else Echo()) as (_, _, stub), anyio.create_task_group() as tasks:
        tasks.start_soon(tick)
        if busy in ("sending handler", "reader"):
            async for _ in stub.count(b"30"):
                compute(COST * (busy == "reader"))
        else:
            await stub.sum(requests() if busy == "request iterator" else [b"1"] * 30)
        tasks.cancel_scope.cancel()
    assert len(ticks) >= 6


@virtual
@pytest.mark.parametrize("limit", [None, 2])
async def test_open_streams_cost_no_health_check_and_no_call_under_an_adaptive_limit(limit):
    async with in_memory(Busy(), server_interceptors=[ConcurrencyLimit(limit)]) as (_, _, stub):
        async with stub.chat() as one, stub.chat() as two:
            for stream in (one, two):
                await stream.recv_initial_metadata()
            await stub._unary_unary(CHECK, b"", bytes)
            assert await status_of(partial(stub.unary, b"")) is (Status.RESOURCE_EXHAUSTED if limit else Status.OK)


@pytest.mark.slow
@virtual
@pytest.mark.parametrize("status", SHED_STATUSES)
async def test_pool_retries_few_of_the_calls_that_were_shed(status):
    attempts = []

    class Shedding(Echo):
        async def unary(self, request):
            attempts.append(request)
            raise current_call()._call_state.shed_error("other words", status)

    async with Server([Shedding()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
        connect = MemoryConnector(tasks, server.serve_stream)
        async with ConnectionPool(codec=RawCodec(), connector=lambda _: connect()) as pool:
            stub = EchoStub(await pool.get_connection("server:1"))
            assert await burst(partial(stub.unary, b"", retry=True), 50) == {status: 50}
    assert 50 < len(attempts) < 65


@pytest.mark.parametrize("cause", ["overload", "fixed limit"])
async def test_a_trailer_that_is_no_metadata_tells_overload_from_a_fixed_limit(cause):
    class Shedding(Echo):
        async def unary(self, request):
            raise current_call()._call_state.shed_error()

    limits = [ConcurrencyLimit(1)] if cause == "fixed limit" else []
    async with in_memory(Shedding(), server_interceptors=limits) as (_, channel, stub), stub.chat() as holder:
        await holder.recv_initial_metadata()
        async with channel.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes) as call:
            await call.send_message(b"")
            assert await status_of(call.recv_message) is Status.RESOURCE_EXHAUSTED
            trailers = call._call.stream.trailers
        assert trailers.get(b"orbit-overloaded") == (b"1" if cause == "overload" else b"0")
        assert "orbit-overloaded" not in call.trailing_metadata


@virtual
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_queued_calls_start_in_order_and_the_pacer_has_no_task_that_a_program_could_cancel():
    async with in_memory(service := Busy()) as (_, _, stub):
        requests = [b"%d" % number for number in range(20)]
        calls = asyncio.gather(*map(stub.unary, requests))
        await anyio.sleep(0.2)
        assert not [task for task in asyncio.all_tasks() if "acer" in task.get_name()]
        assert await calls == service.started == requests


async def test_call_that_expires_in_the_executor_does_not_start_while_the_loop_is_blocked(monkeypatch):
    started, release, now = [], threading.Event(), [0]

    class Blocking(Echo):
        def unary(self, request):
            started.append(request)
            return request

    monkeypatch.setattr("orbit_net._rpc.server.threads.time", type("Time", (), {"monotonic": lambda: now[0]}))
    with ThreadPoolExecutor(1) as pool:
        async with Server([Blocking()], codec=RawCodec(), executor=pool) as server, anyio.create_task_group() as tasks:

            async def expire():
                await until(pool._work_queue.qsize)
                now[0] += 2 * HANG
                release.set()

            await until(pool.submit(release.wait, HANG).running)
            tasks.start_soon(expire)
            async with Channel(*await server.listen("127.0.0.1:0"), codec=RawCodec()) as channel:
                assert await status_of(partial(EchoStub(channel).unary, b"", timeout=HANG)) is Status.DEADLINE_EXCEEDED
    assert started == []
