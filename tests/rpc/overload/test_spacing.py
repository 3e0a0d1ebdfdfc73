"""The starts of a method that computes after an await are spaced, and that delays little else."""

from contextlib import asynccontextmanager
from functools import partial

import anyio
import pytest

from orbit_net._base.observe.topics import stopwatch
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net._rpc.overload.spacing import Spacing
from orbit_net.status import Status
from orbit_net.testing import VirtualClock
from support.echo import Echo
from support.load import burst, compute
from support.memory import in_memory

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.usefixtures("repeatable", "virtual_time")]

COST = 0.02


class Reports(Echo):
    """``unary`` queries and then renders. ``count`` is another method."""

    def __init__(self):
        self.query = partial(anyio.sleep, 0.05)
        self.render = partial(compute, COST)
        self.started = []

    async def unary(self, request):
        self.started.append(anyio.current_time())
        await self.query()
        self.render()
        return request


@asynccontextmanager
async def served():
    service = Reports()
    async with in_memory(service) as (_, _, stub):
        yield service, stub


async def warm_up(stub, calls=8):
    for _ in range(calls):
        await stub.unary(b"")
    await anyio.sleep(1)


async def spread_of_starts(service, stub, calls):
    """Return the seconds between the first and the last start of a burst."""
    service.started.clear()
    assert await burst(partial(stub.unary, b""), calls) == {Status.OK: calls}
    return service.started[-1] - service.started[0]


@pytest.mark.parametrize("query", [0.005, 0.05, 0.2])
async def test_batch_does_not_stall_the_loop(query):
    async with served() as (service, stub):
        service.query = partial(anyio.sleep, query)
        lateness = []

        async def tick():
            while True:
                due = anyio.current_time() + 0.01
                await anyio.sleep_until(due)
                lateness.append(anyio.current_time() - due)

        await warm_up(stub, 2)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(tick)
            assert await burst(partial(stub.unary, b"", timeout=4), 100) == {Status.OK: 100}
            tasks.cancel_scope.cancel()
        assert max(lateness) < 0.15 + query


async def test_timeout_inside_a_handler_does_not_fire_because_a_batch_renders():
    async with served() as (service, stub):
        lock = anyio.Lock()

        async def query():
            await anyio.sleep(0.005)
            with anyio.fail_after(1):
                async with lock:
                    pass

        service.query = query
        await warm_up(stub, 2)
        assert await burst(partial(stub.unary, b""), 90) == {Status.OK: 90}


async def test_call_of_another_method_does_not_wait_for_spaced_calls():
    async with served() as (service, stub):
        await warm_up(stub)
        service.query = partial(anyio.sleep, 0.2)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(burst, partial(stub.unary, b""), 50)
            await anyio.sleep(0.005)
            began = anyio.current_time()
            assert current_pacer().waiting
            assert [reply async for reply in stub.count(b"1")] == [b"0"]
            assert anyio.current_time() == began


async def test_long_polls_all_start_within_a_quarter_of_a_second():
    async with served() as (service, stub):
        await warm_up(stub)
        service.query = partial(anyio.sleep, 30)
        assert await spread_of_starts(service, stub, 100) == pytest.approx(0.25, abs=0.001)


async def test_polls_that_end_now_and_then_do_not_keep_a_burst_of_new_ones_waiting():
    async with served() as (service, stub):
        await warm_up(stub)
        waits = (0.1 * number for number in range(1, 101))
        service.query = lambda: anyio.sleep(next(waits))
        assert await spread_of_starts(service, stub, 100) < 0.5


async def test_one_slow_call_spaces_no_others():
    async with served() as (service, stub):
        await warm_up(stub, 1)
        service.render = int
        assert await spread_of_starts(service, stub, 100) == 0


async def test_method_that_has_stopped_computing_is_soon_forgotten():
    async with served() as (service, stub):
        await warm_up(stub)
        service.render = int
        assert await spread_of_starts(service, stub, 100) < 0.2
        assert await spread_of_starts(service, stub, 100) == 0
        assert not current_pacer().spacings


async def test_costly_cold_start_delays_no_burst_after_a_few_cheap_calls():
    async with served() as (service, stub):
        service.query = partial(anyio.sleep, 0.2)
        service.render = partial(compute, 0.3)
        await warm_up(stub, 3)
        service.render = int
        await warm_up(stub, 10)
        assert await burst(partial(stub.unary, b"", timeout=0.38), 50) == {Status.OK: 50}


async def test_calls_that_wait_for_each_other_all_start_while_the_clock_is_frozen(monkeypatch):
    """As under freezegun or trio's MockClock: steps take real time, and no timer ever fires."""
    async with served() as (service, stub):
        real, all_started = VirtualClock(), anyio.Event()

        async def meet():
            if len(service.started) == 28:
                all_started.set()
            await (anyio.sleep(0) if len(service.started) <= 8 else all_started.wait())

        service.query, service.render = meet, partial(real.advance, COST)
        with monkeypatch.context() as patch:
            patch.setattr(stopwatch, "now", real)
            began = anyio.current_time()
            for _ in range(8):
                await stub.unary(b"")
            assert await burst(partial(stub.unary, b""), 20) == {Status.OK: 20}
            assert anyio.current_time() == began


async def test_call_that_is_cut_short_returns_its_booking_and_leaves_the_cost():
    spacing = Spacing(0, 0)
    for _ in range(8):
        spacing.settle(1, 0, COST)
    booked = [spacing.book(1, 1) for _ in range(2)]
    assert spacing.room(1) == 0
    for seconds in booked:
        spacing.settle(1, seconds, None)
    assert (spacing.room(1), spacing.cost) == (2, pytest.approx(COST))
