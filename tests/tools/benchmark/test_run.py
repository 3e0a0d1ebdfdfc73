"""Runs of a benchmark in virtual time, against servers that are as slow as a test says."""

import anyio
import pytest

from orbit_net._base.aio.backend import clock
from orbit_net.benchmark import LoadSettings, Run
from orbit_net.errors import RpcError
from orbit_net.status import Status
from orbit_net.testing import virtual_time

pytestmark = pytest.mark.anyio


def taking(seconds):
    """Return calls that take so long."""

    async def call(caller, number):
        await anyio.sleep(seconds)

    return call


async def test_a_closed_loop_asks_when_it_has_the_answer():
    """Four callers whose calls take 0.1 s make forty in a second."""
    async with virtual_time():
        run = Run(LoadSettings(concurrency=4, duration=0.95), taking(0.1))
        await run.run()
    assert run.results.count == 40
    assert run.elapsed == pytest.approx(1.0)
    latencies = run.results.latencies[Status.OK]
    assert (latencies.shortest, latencies.longest) == (pytest.approx(0.1), pytest.approx(0.1))


async def test_each_call_has_a_number_of_its_own():
    """There are as many as were asked for, and no more callers than calls."""
    calls = []

    async def call(caller, number):
        calls.append((caller, number))
        await anyio.sleep(0.1)

    async with virtual_time():
        await Run(LoadSettings(concurrency=3, total=7), call).run()
        await Run(LoadSettings(concurrency=9, total=2), call).run()
    assert sorted(number for _, number in calls[:7]) == list(range(7))
    assert {caller for caller, _ in calls[:7]} == {0, 1, 2}
    assert sorted(calls[7:]) == [(0, 0), (1, 1)]


async def test_an_open_loop_keeps_its_rate():
    """However fast the server is."""
    async with virtual_time():
        run = Run(LoadSettings(concurrency=5, total=100, rate=50), taking(0.001))
        await run.run()
    assert run.elapsed == pytest.approx(99 / 50 + 0.001)
    assert run.never_made == 0
    assert run.results.latencies[Status.OK].longest == pytest.approx(0.001)


def standing_still(begin, end):
    """Return calls of a server that answers at once, but for a while in which it answers nobody."""
    now = clock()
    start = now()

    async def call(caller, number):
        elapsed = now() - start
        await anyio.sleep(end - elapsed if begin <= elapsed < end else 0.001)

    return call


async def test_a_server_that_stands_still_is_not_flattered():
    """A second of silence is a second for those who came at its begin, and half of one for those in its middle.

    The callers were all waiting, so they could not ask; counted from when they ask, ten calls would have been slow.
    """
    async with virtual_time():
        run = Run(LoadSettings(concurrency=10, duration=3, rate=100), standing_still(1.0, 2.0))
        await run.run()
    latencies = run.results.latencies[Status.OK]
    assert latencies.count == 300
    assert latencies.longest == pytest.approx(1.0, abs=0.02)
    # A hundred of the three hundred, their latencies evenly between 0 and 1 s.
    found = latencies.quantiles([0.5, 0.7, 0.8, 0.9])
    assert found[0] < 0.02
    assert found[1:] == [pytest.approx(expected, abs=0.03) for expected in (0.1, 0.4, 0.7)]


@pytest.mark.slow
async def test_a_closed_loop_says_less_about_it():
    """What the open one is for: the same server, and hardly one call in a hundred is slow."""
    async with virtual_time():
        run = Run(LoadSettings(concurrency=10, duration=3), standing_still(1.0, 2.0))
        await run.run()
    assert run.results.latencies[Status.OK].quantiles([0.99])[0] < 0.02


async def test_what_was_never_asked_is_told():
    """A server that answers no more leaves calls that were due and had no caller."""
    async with virtual_time():
        run = Run(LoadSettings(concurrency=10, duration=2, rate=100), standing_still(1.0, 5.0))
        await run.run()
    assert run.results.count == 110
    assert run.never_made == 90
    assert run.elapsed == pytest.approx(5.0)


async def test_a_run_that_is_ended_keeps_what_it_has():
    """The calls under way are told, with how long they are."""
    async with virtual_time():
        run = Run(LoadSettings(concurrency=10, duration=60, rate=100), standing_still(1.0, 50.0))
        with anyio.move_on_after(2.0):
            await run.run()
        await anyio.sleep(5)
    assert run.results.count == 100
    assert run.elapsed == pytest.approx(2.0)
    assert sorted(run.waiting) == [pytest.approx(1 - place / 100, abs=1e-6) for place in reversed(range(10))]
    assert run.never_made == pytest.approx(90, abs=1)


async def test_idle_callers_have_left_nothing_out():
    """A call whose time has not come is not missing when the run is ended."""
    async with virtual_time():
        run = Run(LoadSettings(concurrency=10, rate=3, total=100), taking(0.01))
        with anyio.move_on_after(1.5):
            await run.run()
    assert (run.results.count, run.never_made, run.waiting) == (5, 0, [])


async def test_errors_are_counted_by_status_and_text():
    """With their latency, in a place of their own; texts that are all different do not fill the memory."""

    async def call(caller, number):
        await anyio.sleep(0.01)
        if number % 2:
            raise RpcError(Status.NOT_FOUND, f"no {number if number > 100 else 'such thing'}")

    async with virtual_time():
        run = Run(LoadSettings(concurrency=1, total=400), call)
        await run.run()
    results = run.results
    assert {status: latencies.count for status, latencies in results.latencies.items()} == {
        Status.OK: 200,
        Status.NOT_FOUND: 200,
    }
    assert results.errors[Status.NOT_FOUND, "no such thing"] == 50
    assert len(results.errors) == 51
    assert results.errors.total() == 200
    assert results.latencies_of(errors=False).count == 200
    assert results.latencies_of(errors=True).count == 400


async def test_calls_that_fail_at_once_leave_others_their_turns():
    """Without a connection nothing waits, and still the run can be ended."""

    async def call(caller, number):
        raise RpcError(Status.UNAVAILABLE, "no connection")

    run = Run(LoadSettings(concurrency=2, total=10**9), call)
    with anyio.CancelScope() as scope:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(run.run)
            while run.results.count < 10:
                await anyio.lowlevel.checkpoint()
            scope.cancel()
    assert run.results.count < 1_000


async def test_what_is_no_answer_ends_the_run():
    """A mistake of the program comes out as itself."""

    async def call(caller, number):
        raise ZeroDivisionError(str(number))

    with pytest.raises(ZeroDivisionError, match="0"):
        await Run(LoadSettings(concurrency=2), call).run()


async def test_the_course_of_a_run():
    """The parts of the timeline double when the run becomes long, and lose nothing."""
    async with virtual_time():
        run = Run(LoadSettings(concurrency=1, total=500), taking(1.0))
        await run.run()
    timeline = run.results.timeline
    assert 60 <= len(timeline.parts) <= 120
    assert timeline.width == pytest.approx(6.4)
    assert sum(part.calls for part in timeline.parts) == 500
    assert {part.calls for part in timeline.parts[1:-1]} <= {6, 7}
    assert all(part.longest == pytest.approx(1.0) for part in timeline.parts)
