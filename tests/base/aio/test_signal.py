"""The one way to wait until something may have changed."""

import anyio
import pytest

from orbit_net._base.aio.backend import LoneSignal
from orbit_net._base.aio.tasks import Signal
from support.settle import turns, until

pytestmark = pytest.mark.anyio


async def test_all_that_wait_are_woken_once():
    """One setting wakes everybody who waits then, and nobody who waits afterwards."""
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
async def test_what_nobody_waits_for_leaves_nothing_behind(kind):
    """Whoever comes later has looked, and waits for the next change."""
    signal = kind()
    signal.set()
    with anyio.move_on_after(0) as scope:
        await signal.wait()
    assert scope.cancelled_caught


@pytest.mark.parametrize("kind", [Signal, LoneSignal])
async def test_looking_first_misses_nothing(kind):
    """A consumer that looks before it waits takes everything, however setting and waiting interleave."""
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


async def test_one_that_was_cancelled_is_not_missed():
    """A wait that was cancelled takes nothing from the others, and the signal works on."""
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


def test_it_is_made_anywhere():
    """Making and setting one needs no running loop, and it says whether it is awaited."""
    signal = Signal()
    signal.set()
    assert repr(signal) == "<Signal>"


async def test_it_says_that_it_is_awaited():
    """Its repr tells an awaited one from others."""
    signal = Signal()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(signal.wait)
        await until(lambda: signal.awaited)
        assert repr(signal) == "<Signal, awaited>"
        signal.set()


async def test_a_wait_that_was_cancelled_harms_no_other():
    """The one task may give up, be told all the same, and wait again."""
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
