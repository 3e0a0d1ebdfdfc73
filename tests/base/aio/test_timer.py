"""Timers. The tests use virtual minutes, so that computing time is negligible."""

from itertools import pairwise

import anyio
import pytest

from orbit_net._base.aio.alarm import Alarm, PeriodicAlarm
from orbit_net.testing import virtual_time
from support.settle import turns, until

pytestmark = pytest.mark.anyio

MINUTE = 60.0


def minutes(number):
    """What is as many minutes."""
    return pytest.approx(number * MINUTE, abs=MINUTE / 3)


async def test_timer_fires_at_each_due_time_in_order():
    async with virtual_time(), anyio.create_task_group() as tasks:
        start = anyio.current_time()
        due, rung = [start, start + MINUTE, start + 5 * MINUTE], []

        def act():
            due.pop(0)
            rung.append(anyio.current_time() - start)

        tasks.start_soon(Alarm(lambda: min(due, default=None), act).run)
        await anyio.sleep(4 * MINUTE)
        assert rung == [minutes(0), minutes(1)]
        await anyio.sleep(2 * MINUTE)
        assert rung == [minutes(0), minutes(1), minutes(5)]
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize("first", [None, 60])
async def test_timer_rescheduled_to_an_earlier_time_fires_at_that_time(first):
    async with virtual_time(), anyio.create_task_group() as tasks:
        start = anyio.current_time()
        due, rung = [] if first is None else [start + first * MINUTE], []

        def act():
            due.clear()
            rung.append(anyio.current_time() - start)

        alarm = Alarm(lambda: min(due, default=None), act)
        alarm.nudge()  # nobody keeps the time yet
        tasks.start_soon(alarm.run)
        await anyio.sleep(MINUTE)
        due.append(start + 3 * MINUTE)
        alarm.nudge()
        await anyio.sleep(10 * MINUTE)
        assert rung == [minutes(3)]
        tasks.cancel_scope.cancel()


async def test_timer_that_is_always_due_yields_to_other_tasks():
    rung = []
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(Alarm(anyio.current_time, lambda: rung.append(True)).run)
        await until(lambda: len(rung) > 10)
        tasks.cancel_scope.cancel()


async def test_periodic_timer_keeps_its_period_despite_frequent_wakeups():
    async with virtual_time(), anyio.create_task_group() as tasks:
        done = []
        alarm = PeriodicAlarm(lambda: {done.append: 5 * MINUTE})
        tasks.start_soon(alarm.run)
        while len(done) < 3:
            alarm.nudge()
            await anyio.sleep(MINUTE)
        assert all(later - earlier == minutes(5) for earlier, later in pairwise(done))
        tasks.cancel_scope.cancel()


async def test_periodic_timer_applies_changed_and_removed_periods_when_notified():
    async with virtual_time(), anyio.create_task_group() as tasks:
        start, done = anyio.current_time(), []
        periods = {}
        alarm = PeriodicAlarm(lambda: dict(periods))

        def first(now):
            done.append(("first", now - start))
            periods.pop(second, None)
            alarm.nudge()

        def second(now):
            done.append(("second", now - start))

        tasks.start_soon(alarm.run)
        await turns(3)
        periods.update({first: 60 * MINUTE, second: 60 * MINUTE})
        alarm.nudge()
        await anyio.sleep(MINUTE)
        periods.update({first: 2 * MINUTE, second: 2 * MINUTE})
        alarm.nudge()
        await anyio.sleep(2.5 * MINUTE)
        assert done == [("first", minutes(3))]
        await anyio.sleep(2 * MINUTE)
        assert done[1:] == [("first", minutes(5))]
        tasks.cancel_scope.cancel()
