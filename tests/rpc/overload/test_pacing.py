"""The order and the pace in which work gets a busy event loop."""

from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import cycle
from math import inf
from random import Random
from statistics import median

import anyio
import anyio.lowlevel
import pytest

from orbit_net._base.observe.topics import stopwatch
from orbit_net._rpc.overload.limits import kind_of
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net.client import Channel
from orbit_net.interceptors import ConcurrencyLimit
from orbit_net.server import Server, ServerSettings
from orbit_net.status import Status
from orbit_net.testing import MemoryConnector, VirtualClock
from support.echo import Echo, EchoStub, RawCodec
from support.load import burst, compute, offer, status_of
from support.seeding import FIXED_SEED

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.usefixtures("repeatable", "virtual_time")]

COST = 0.02


class Functions(Echo):
    """Runs the coroutine function that a request names. All are calls of one gRPC method."""

    def __init__(self):
        self.functions = []

    async def unary(self, request):
        await self.functions[int(request)]()
        return b""


@asynccontextmanager
async def callers(connections, *interceptors, streams=10_000):
    """Yield a function for each connection, with which ``call(function, timeout=...)`` runs that on the server."""
    service = Functions()

    async def call(channel, function, **options):
        service.functions.append(function)
        await EchoStub(channel).unary(b"%d" % (len(service.functions) - 1), **options)

    settings = ServerSettings(max_concurrent_streams=streams)
    async with (
        anyio.create_task_group() as tasks,
        Server([service], codec=RawCodec(), settings=settings, interceptors=interceptors) as server,
        AsyncExitStack() as stack,
    ):
        options = {"codec": RawCodec(), "connector": MemoryConnector(tasks, server.serve_stream)}
        channels = [Channel("server:1", random=Random(FIXED_SEED), **options) for _ in range(connections)]
        yield [partial(call, await stack.enter_async_context(channel)) for channel in channels]


async def nothing():
    pass


async def before_await(seconds=COST):
    compute(seconds)


async def after_await(seconds=COST):
    compute(0.0003)  # starting a handler is cheap, but not free
    await anyio.sleep(0.005)
    compute(seconds)


async def cooperative(slices=10, each=0.002):
    for _ in range(slices):
        await anyio.lowlevel.checkpoint()
        compute(each)


async def repeat(call, *arguments, **options):
    while True:
        await status_of(partial(call, *arguments, **options))


async def seconds_of(call):
    began = anyio.current_time()
    await call()
    return anyio.current_time() - began


# --- connections take turns ---


@pytest.mark.parametrize("work", [before_await, after_await])
async def test_batch_client_without_deadlines_does_not_starve_another_connection(work):
    async with callers(2) as (batch, other), anyio.create_task_group() as tasks:
        for _ in range(100):
            tasks.start_soon(repeat, batch, work)
        await anyio.sleep(3)
        assert max([await seconds_of(partial(other, work)) for _ in range(20)]) < 0.5
        tasks.cancel_scope.cancel()


@pytest.mark.release
@pytest.mark.parametrize("kind", ["before an await", "after an await", "pool"])
async def test_flooding_connection_is_shed_and_a_modest_one_is_not(kind):
    pool = anyio.Semaphore(2)

    async def wait_for_pool():
        async with pool:
            await anyio.sleep(2 * COST)

    work = {"before an await": before_await, "after an await": after_await, "pool": wait_for_pool}[kind]
    async with (
        callers(2, *[ConcurrencyLimit()] * (kind == "pool")) as (flood, modest),
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(offer, partial(flood, work, timeout=1), 3 / COST, 10)
        await anyio.sleep(5)
        statuses = await offer(partial(modest, work, timeout=1), 3, 4)
    assert set(statuses) == {Status.OK}
    assert current_pacer().shed > 500


async def test_each_connection_keeps_its_order():
    started = [[], []]

    async def note(connection, number):
        started[connection].append(number)
        compute(COST)

    async with callers(2) as calls, anyio.create_task_group() as tasks:
        tasks.start_soon(burst, partial(calls[0], before_await), 100)
        for number in range(20):
            await anyio.sleep(0.05)
            for connection in (0, 1):
                tasks.start_soon(calls[connection], partial(note, connection, number))
    assert started == [list(range(20))] * 2


async def test_burst_keeps_most_of_the_loop_when_other_connections_arrive_behind_it():
    async with callers(6) as (first, *others), anyio.create_task_group() as tasks:

        async def later():
            await anyio.sleep(0.05)
            for other in others:
                tasks.start_soon(burst, partial(other, partial(before_await, 2 * COST)), 20)

        tasks.start_soon(later)
        assert await burst(partial(first, before_await, timeout=2 * 40 * COST), 40) == {Status.OK: 40}


# --- the allowance ---


async def test_cooperative_computation_delays_no_other_call_however_often_it_has_run():
    async with callers(1) as [call]:
        for _ in range(5):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(call, partial(cooperative, 500))
                assert max([await seconds_of(partial(call, nothing)) for _ in range(10)]) < 0.05


@pytest.mark.parametrize(("each", "calls"), [(0.0002, 400), (0.01, 60)])
async def test_queue_drains_quickly_beside_long_passes_of_the_host(each, calls, anyio_backend, monkeypatch):
    async def slowdown():
        monkeypatch.setattr("orbit_net._rpc.overload.pacer._last.pacer", None)  # no trial learns from the one before
        async with callers(1) as [call], anyio.create_task_group() as tasks:
            await call(nothing)
            tasks.start_soon(cooperative, 1_000, 0.05)
            alone = await seconds_of(partial(call, nothing))
            seconds = await seconds_of(partial(burst, partial(call, partial(before_await, each)), calls))
            tasks.cancel_scope.cancel()
        return seconds / (alone + calls * each)

    if anyio_backend == "asyncio":
        assert await slowdown() < 1.9
    else:  # trio orders each pass at random
        assert median([await slowdown() for _ in range(9)]) < 2.5


async def test_no_pass_is_long_while_a_burst_runs():
    gaps = []

    async def measure():
        while True:
            gaps.append(await seconds_of(partial(anyio.sleep, 0.001)))

    async with callers(1) as [call], anyio.create_task_group() as tasks:
        tasks.start_soon(measure)
        assert await burst(partial(call, before_await), 100) == {Status.OK: 100}
        tasks.cancel_scope.cancel()
    assert max(gaps) < 0.35


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_pause_of_the_process_is_not_followed_by_a_long_pass():
    gaps, paused = [], anyio.Event()

    async def cheap():
        paused.set()

    async def host():
        await paused.wait()
        compute(2)
        while True:
            gaps.append(await seconds_of(anyio.lowlevel.checkpoint))

    async with callers(1) as [call], anyio.create_task_group() as tasks:
        tasks.start_soon(host)
        works = iter([before_await] + [cheap] * 30 + [before_await] * 100)
        assert await burst(lambda: call(next(works)), 131) == {Status.OK: 131}
        tasks.cancel_scope.cancel()
    assert max(gaps) < 0.35


async def test_sequential_calls_go_on_while_the_clock_of_the_event_loop_is_frozen(monkeypatch):
    """As under freezegun or trio's MockClock: steps take real time, and no timer ever fires."""
    real = VirtualClock()

    async def work():
        await anyio.lowlevel.checkpoint()
        real.advance(0.05)

    async with callers(1) as [call]:
        with monkeypatch.context() as patch:
            patch.setattr(stopwatch, "now", real)
            began = anyio.current_time()
            for _ in range(30):
                await call(work, timeout=1)
            assert await burst(partial(call, work, timeout=1), 50) == {Status.OK: 50}
            assert anyio.current_time() == began


async def test_idle_loop_has_no_callback_of_the_pacer():
    async with callers(1) as [call]:
        await burst(partial(call, after_await), 20)
        await anyio.sleep(0.001)
        pacer = current_pacer()
        assert (pacer.is_counting, pacer.waiting) == (False, {})


# --- steps after an await ---


@pytest.mark.parametrize("awaits", [1, 3])
async def test_timeouts_of_a_handler_do_not_fire_because_others_compute_in_a_burst(awaits):
    async def work():
        with anyio.fail_after(0.5):
            for _ in range(awaits):
                await anyio.sleep(0.01)
        compute(COST)

    async with callers(1) as [call]:
        for _ in range(2):
            assert await burst(partial(call, work), 100) == {Status.OK: 100}
            await anyio.sleep(1)


# --- shedding starts and ends on evidence ---


async def test_cooperative_handlers_keep_their_goodput():
    async with callers(1) as [call]:
        statuses = await offer(partial(call, cooperative, timeout=1), 2 / COST, 10, warm_up=4)
    assert statuses[Status.OK] > 0.8 * 6 / COST


async def test_handlers_that_poll_a_slow_supplier_on_a_busy_loop_get_no_limit():
    async def poll():
        while True:
            await anyio.lowlevel.checkpoint()
            compute(0.00001)

    async with callers(1) as [call], anyio.create_task_group() as tasks:
        tasks.start_soon(call, partial(cooperative, 600, 0.01))
        assert set(await offer(partial(call, poll, timeout=1), 10, 4)) == {Status.DEADLINE_EXCEEDED}


async def test_misses_of_impatient_calls_shed_no_patient_ones():
    async with callers(1) as [call], anyio.create_task_group() as tasks:
        tasks.start_soon(offer, partial(call, before_await, timeout=0.2), 10, 4)
        assert await burst(partial(call, before_await, timeout=5), 200) == {Status.OK: 200}


@pytest.mark.parametrize("expired", [0, -1])
async def test_call_that_has_expired_shares_no_evidence_with_others(expired):
    assert kind_of("", expired) not in {kind_of("", timeout) for timeout in (0.001, 0.5, 1, 2, inf)}


async def test_calls_that_expire_in_one_pause_of_the_host_shed_no_later_ones():
    async def pause():
        await anyio.sleep(0.2)
        tasks.start_soon(burst, partial(call, before_await, timeout=1), 30)
        await anyio.sleep(0.1)
        compute(0.95)

    async with callers(1) as [call], anyio.create_task_group() as tasks:
        tasks.start_soon(burst, partial(call, before_await), 20)
        await pause()
        statuses = await burst(partial(call, before_await, timeout=1), 40)
    assert statuses == {Status.OK: 40}


@pytest.mark.release
@pytest.mark.parametrize(("work", "number"), [(before_await, 27), (after_await, 15)])
async def test_closed_loop_whose_queue_never_empties_is_served_in_full_after_an_overload(work, number):
    """The callers wait longer than is permitted under overload, and at once replace each call that is shed."""
    failed_at = []

    async def caller():
        while True:
            if await status_of(partial(call, work, timeout=1)) is not Status.OK:
                failed_at.append(anyio.current_time())
                await anyio.sleep(0.01)

    async with callers(1) as [call], anyio.create_task_group() as tasks:
        for _ in range(number):
            tasks.start_soon(caller)
        await offer(partial(call, work, timeout=1), 2 / COST, 5)
        ended = anyio.current_time()
        await anyio.sleep(20)
        tasks.cancel_scope.cancel()
    assert ended - 5 < max(failed_at) < ended + 15


@pytest.mark.parametrize("work", [before_await, after_await, cooperative])
async def test_burst_that_fits_succeeds_soon_after_an_overload(work):
    async with callers(1) as [call]:
        await offer(partial(call, work, timeout=1), 3 / COST, 5)
        await anyio.sleep(1.5)
        assert await burst(partial(call, work, timeout=1), 45) == {Status.OK: 45}


@pytest.mark.release
async def test_goodput_holds_if_handlers_wait_for_most_of_their_timeout_after_computing():
    async def work():
        compute(COST)
        await anyio.sleep(0.55)

    async with callers(1) as [call]:
        statuses = await offer(partial(call, work, timeout=1), 2 / COST, 15, warm_up=5)
    assert statuses[Status.OK] > 0.85 * 10 / COST


@pytest.mark.release
@pytest.mark.parametrize("kind", ["loop", "pool"])
async def test_goodput_holds_if_calls_spend_their_timeout_waiting_for_a_stream_of_their_connection(kind):
    """With 100 streams the server's queue is half a second long, and the rest of the backlog is in the client."""
    pool, cost = anyio.Semaphore(4), 0.005

    async def wait_for_pool():
        async with pool:
            await anyio.sleep(4 * cost)

    work = wait_for_pool if kind == "pool" else partial(before_await, cost)
    limits = [ConcurrencyLimit()] if kind == "pool" else []
    async with callers(1, *limits, streams=100) as [call]:
        statuses = await offer(partial(call, work, timeout=1), 2 / cost, 8, warm_up=4)
    assert statuses[Status.OK] > 0.8 * 4 / cost


@pytest.mark.release
@pytest.mark.parametrize(("connections", "query", "cost"), [(4, 0.05, 0.02), (1, 0.05, 0.02), (1, 0.02, 0.005)])
async def test_goodput_holds_if_handlers_compute_after_a_longer_await(connections, query, cost):
    """The last case is the hardest: most of the backlog is in the client, so the timeouts that arrive vary widely."""

    async def work():
        compute(0.0003)
        await anyio.sleep(query)
        compute(cost)

    async with callers(connections, streams=100) as calls:
        turns = cycle(calls)
        statuses = await offer(lambda: next(turns)(work, timeout=1), 2 / cost, 16, warm_up=4)
    assert statuses[Status.OK] > 0.7 * 12 / cost


@pytest.mark.release
async def test_goodput_holds_if_clients_cancel_before_the_deadline_that_the_server_knows():
    """A client's timer has also run while its request was on the network."""
    served = []

    async def distant():
        with anyio.move_on_after(0.85):
            await call(before_await, timeout=1)
            served.append(anyio.current_time())

    async with callers(1) as [call]:
        began = anyio.current_time()
        await offer(distant, 3 / COST, 10)
    assert sum(at > began + 4 for at in served) > 0.95 * 6 / COST
    assert current_pacer().shed > 500
