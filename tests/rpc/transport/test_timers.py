"""The timer heap that serves all deadlines from one task."""

from random import Random

import anyio
import pytest

from orbit_net._rpc.transport.timers import Timers
from orbit_net.testing import virtual_time
from support.settle import turns, until

pytestmark = pytest.mark.anyio


class Target:
    """Notes in ``fired`` that it expired."""

    def __init__(self, fired, name="", also=None):
        self.fired = fired
        self.name = name
        self.also = also

    def expire(self):
        self.fired.append(self.name)
        if self.also is not None:
            self.also()


@pytest.fixture
async def timers():
    """Timers whose task runs."""
    timers = Timers()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(timers.run)
        await turns(2)
        yield timers
        tasks.cancel_scope.cancel()


@pytest.fixture
async def jumping(timers):
    """The same in virtual time."""
    async with virtual_time():
        yield timers


async def test_timer_queue_clock_follows_the_event_loop_clock():
    timers = Timers()
    for running in (False, True, False):
        async with anyio.create_task_group() as tasks:
            if running:
                tasks.start_soon(timers.run)
                await turns(2)
            for seconds in (0, 1_000):
                async with virtual_time():
                    await anyio.sleep(seconds)
                    assert timers.now() == anyio.current_time()
            assert anyio.current_time() <= timers.now() <= anyio.current_time()
            tasks.cancel_scope.cancel()


async def test_timers_fire_by_time_then_by_insertion_order(timers):
    fired = []
    now = anyio.current_time()
    for name, when in [("late", now + 0.02), ("first", now - 1), ("second", now - 1), ("earliest", now - 2)]:
        timers.add(when, Target(fired, name))
    assert len(timers) == 4
    await until(lambda: not len(timers))
    assert fired == ["earliest", "first", "second", "late"]


async def test_adding_an_earlier_timer_wakes_the_sleeping_timer_task(timers):
    """A timer that is due before the one being waited for fires in its own time."""
    fired = []
    timers.add(anyio.current_time() + 3600, Target(fired, "far"))
    await turns(3)
    timers.add(anyio.current_time(), Target(fired, "near"))
    await until(lambda: fired == ["near"])
    assert len(timers) == 1


async def test_a_cancelled_timer_does_not_fire(timers):
    """After cancel the target is forgotten; cancelling twice, or after firing, changes nothing."""
    fired = []
    now = anyio.current_time()
    gone = timers.add(now + 0.01, Target(fired, "gone"))
    timers.cancel(gone)
    timers.cancel(gone)
    kept = timers.add(now + 0.02, Target(fired, "kept"))
    await until(lambda: fired == ["kept"])
    timers.cancel(kept)
    assert len(timers) == 0


async def test_timer_callback_may_add_and_cancel_other_timers(timers):
    fired = []
    now = anyio.current_time()
    others = [timers.add(now + 3600, Target(fired)) for _ in range(300)]

    def meddle():
        for timer in others:
            timers.cancel(timer)
        timers.add(now, Target(fired, "added"))

    timers.add(now, Target(fired, "meddler", meddle))
    timers.add(now, Target(fired, "next"))
    await until(lambda: len(fired) == 3)
    assert sorted(fired) == ["added", "meddler", "next"]
    assert len(timers) == 0


@pytest.mark.slow
async def test_cancelled_timers_do_not_accumulate_in_the_heap(timers):
    random = Random(7)
    now = anyio.current_time()
    live = [timers.add(now + 1000 + random.random(), Target([])) for _ in range(100)]
    for _ in range(10_000):
        timers.cancel(timers.add(now + 1000 * random.random() + 10, Target([])))
    assert len(timers) == 100
    assert len(timers._heap) < 400
    for timer in live:
        timers.cancel(timer)
    assert len(timers) == 0


@pytest.mark.parametrize("early", [0.0005, 0.01, 0.049, 0.051, 5.0])
async def test_timer_due_just_before_the_next_scheduled_one_fires_on_time(early, jumping):
    """However close before the one that is slept for, it does not wait for that."""
    fired = []
    when = anyio.current_time() + 10
    jumping.add(when, Target(fired, "slept for"))
    await turns(5)
    jumping.add(when - early, Target(fired, "earlier", lambda: fired.append(anyio.current_time())))
    await turns(5)
    assert jumping._sleeping_until == when - early
    await anyio.sleep_until(when + 1)
    assert fired[0] == "earlier"
    assert fired[1] >= when - early


async def test_any_timers_fire_at_their_times_and_in_order(jumping):
    """Added and cancelled in any order while others are slept for, hundreds at once or none for long."""
    random = Random(11)
    fired, timers = [], {}
    for number in range(400):
        when = anyio.current_time() + random.choice((0.001, 0.03, 0.5, 7, 100)) * random.random()
        target = Target(fired, (when, number), lambda: fired.append(anyio.current_time()))
        timers[when, number] = jumping.add(when, target)
        if random.random() < 0.6:
            jumping.cancel(timers.pop(random.choice(list(timers))))
        if random.random() < 0.1:
            await anyio.sleep(random.choice((0.0, 0.001, 0.2)))
    await anyio.sleep(101)
    names, times = fired[::2], fired[1::2]
    assert [name[0] for name in names] == sorted(name[0] for name in names)
    assert set(timers) <= set(names)
    assert all(name[0] <= time < name[0] + 0.1 for name, time in zip(names, times, strict=True))
    assert len(jumping) == 0


async def test_timers_fire_in_order_after_the_heap_is_compacted(jumping):
    random = Random(5)
    fired = []
    now = anyio.current_time()
    timers = [jumping.add(now + 1 + random.random() * 100, Target(fired, number)) for number in range(1_000)]
    kept = random.sample(timers, 60)
    for timer in timers:
        if timer not in kept:
            jumping.cancel(timer)
    assert len(jumping) == 60
    assert len(jumping._heap) <= 2 * 60 + 64
    await anyio.sleep(102)
    assert fired == [timers.index(timer) for timer in sorted(kept)]
