"""The simulator: clocks, pauses, process termination and determinism."""

import time

import anyio
import pytest
from anyio import to_thread

from support.simulation import Clock, Conditions, InvariantViolation, World

pytestmark = pytest.mark.once


@pytest.fixture
def world():
    """A world whose processes end with the test."""
    with World(1) as world:
        yield world


def test_each_simulated_host_has_its_own_clock_offset_and_rate(world):
    """One began at another time, one runs twice as fast; a sleep takes as long as the sleeper's clock says."""
    woken = {}

    async def sleep(name):
        began = anyio.current_time()
        await anyio.sleep(10)
        woken[name] = world.now, round(anyio.current_time() - began, 6)

    for name, clock in {"a": Clock(), "b": Clock(offset=500.0), "c": Clock(rate=2.0)}.items():
        world.host(name, clock=clock).boot(sleep, name)
    world.run(20)
    assert {name: (round(when, 6), slept) for name, (when, slept) in woken.items()} == {
        "a": (10, 10),
        "b": (10, 10),
        "c": (5, 10),
    }
    assert world.now == 20


def test_simulated_pause_stops_one_process_while_clocks_keep_running(world):
    seen = []

    async def tell():
        while True:
            await anyio.sleep(1)
            seen.append((world.current.name, round(anyio.current_time())))

    for name in "ab":
        world.host(name).boot(tell)
    world.after(1.5, world.hosts["a"].pause, 4.6)
    world.run(7.2)
    assert seen[:2] == [("a", 1), ("b", 1)]
    assert [when for name, when in seen if name == "a"] == [1, 6, 7]
    assert [when for name, when in seen if name == "b"] == [1, 2, 3, 4, 5, 6, 7]


def test_simulated_wall_clock_step_does_not_move_the_monotonic_clock(world):
    told = []

    async def tell():
        while True:
            told.append((round(time.time()), time.time_ns() // 10**9, round(anyio.current_time())))
            await anyio.sleep(2)

    host = world.host("a", clock=Clock(wall=1000.0))
    host.boot(tell)
    world.after(1, host.clock.step_wall, -500)
    world.run(3)
    assert told == [(1000, 1000, 0), (502, 502, 2)]
    assert time.time() > 1_700_000_000


def test_killed_simulated_process_sends_nothing_during_cleanup(world):
    arrived = []
    a, b = world.host("a"), world.host("b")

    async def listen():
        world.network.listen(b, arrived.append)
        await anyio.sleep_forever()

    async def speak(life):
        try:
            world.network.send(a, "b", f"{life} begins")
            await anyio.sleep_forever()
        finally:
            world.network.send(a, "b", f"{life} ends")
            await anyio.sleep(1)

    b.boot(listen)
    for life, end in enumerate((a.kill, a.crash)):
        a.boot(speak, life)
        world.run(world.now + 1)
        end()
        world.run(world.now + 1)
    assert arrived == ["0 begins", "1 begins"]
    assert a.lives == 2


def test_simulated_worker_thread_takes_time_without_blocking_the_loop(world):
    order = []
    host = world.host("a")

    def work():
        order.append("worked")
        host.disk._sync()

    async def tick():
        for _ in range(3):
            await anyio.sleep(0.0004)
            order.append("tick")

    async def main():
        await to_thread.run_sync(work)
        order.append("woken")
        began = anyio.current_time()
        work()
        assert anyio.current_time() - began >= 0.001

    host.boot(main)
    host.spawn(tick)
    world.run(1)
    assert order[0] == "worked"
    assert order[1] == "tick"
    assert order.index("woken") > 2


def test_first_invariant_violation_ends_the_simulation(world):
    async def main():
        world.broke(InvariantViolation("first"))
        world.broke(InvariantViolation("second"))

    world.host("a").boot(main)
    with pytest.raises(InvariantViolation, match="first"):
        world.run(1)


def test_simulation_detects_a_busy_loop(world):
    async def main():
        while True:
            await anyio.lowlevel.checkpoint()

    world.host("a").boot(main)
    with pytest.raises(InvariantViolation, match="never becomes idle"):
        world.run(1)


def _chatter(seed):
    """Let three hosts talk and be cancelled; return everything that happened, turn by turn."""
    steps = []

    async def main(host):
        async def answer(number):
            with anyio.move_on_after(0.05):
                await anyio.sleep(world.random.random() / 10)
                world.network.send(host, world.random.choice("abc"), number + 1)

        async with anyio.create_task_group() as tasks:
            world.network.listen(host, lambda number: tasks.start_soon(answer, number))
            for number in range(20):
                tasks.start_soon(answer, number)
            await anyio.sleep(0.3)
            tasks.cancel_scope.cancel()

    with World(seed, watch=lambda host: steps.append((world.now, host.name, host.loop.now))) as world:
        world.network.conditions = Conditions(loss=0.2, repeat=0.2, spread=0.1)
        for name in "abc":
            host = world.host(name)
            host.boot(main, host)
        world.run(5)
    return steps


@pytest.mark.slow
def test_same_seed_gives_the_same_simulation_steps():
    first = _chatter(3)
    assert len(first) > 100
    assert _chatter(3) == first
    assert _chatter(4) != first
