"""``Signal`` and ``LoneSignal``: waiting for a change."""

import anyio
import pytest

from orbit_net._base.aio.backend import LoneSignal
from orbit_net._base.aio.tasks import Signal
from support.settle import turns, until

pytestmark = pytest.mark.anyio


async def test_wakeup_event_wakes_all_current_waiters_and_no_later_ones():
    signal, woken = Signal(), []

    async def wait(number):
        await signal.wait()
        woken.append(number)

    async with anyio.create_task_group() as tasks:
        for number in range(3):
            tasks.start_soon(wait, number)
        await until(lambda: signal.awaited)
        await turns(3)
        signal.set()
        tasks.start_soon(wait, 3)
        await until(lambda: len(woken) == 3)
        await turns(10)
        assert sorted(woken) == [0, 1, 2]
        signal.set()
    assert woken[-1] == 3


@pytest.mark.parametrize("kind", [Signal, LoneSignal])
async def test_wakeup_event_set_without_waiters_does_not_wake_a_later_waiter(kind):
    signal = kind()
    signal.set()
    with anyio.move_on_after(0) as scope:
        await signal.wait()
    assert scope.cancelled_caught


@pytest.mark.parametrize("kind", [Signal, LoneSignal])
async def test_consumer_that_checks_before_waiting_on_a_wakeup_event_misses_no_item(kind):
    signal, queue, taken = kind(), [], []

    async def consume():
        while len(taken) < 30:
            while not queue:
                await signal.wait()
            taken.append(queue.pop(0))

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(consume)
        for number in range(30):
            queue.append(number)
            signal.set()
            await turns(number % 3)
    assert taken == list(range(30))


async def test_cancelled_waiter_does_not_keep_a_wakeup_event_from_waking_others():
    signal, woken = Signal(), []

    async def wait():
        await signal.wait()
        woken.append(True)

    async with anyio.create_task_group() as tasks:
        with anyio.CancelScope() as scope:
            tasks.start_soon(wait)
            scope.cancel()
            await signal.wait()
        assert scope.cancelled_caught
        await turns(3)
        signal.set()
    assert woken == [True]
    assert not signal.awaited


def test_wakeup_event_can_be_created_and_set_without_an_event_loop():
    signal = Signal()
    signal.set()
    assert "awaited" not in repr(signal)


async def test_wakeup_event_repr_shows_that_it_is_awaited():
    signal = Signal()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(signal.wait)
        await until(lambda: signal.awaited)
        assert "awaited" in repr(signal)
        signal.set()


async def test_single_waiter_wakeup_event_can_be_awaited_again_after_a_cancelled_wait():
    signal, woken = LoneSignal(), []
    with anyio.move_on_after(0):
        await signal.wait()
    signal.set()

    async def wait():
        await signal.wait()
        woken.append(True)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(wait)
        await turns(3)
        assert not woken
        signal.set()
    assert woken
