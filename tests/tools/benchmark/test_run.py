"""Load settings, and load runs in virtual time."""

import anyio
import pytest

from orbit_net._base.aio.backend import clock
from orbit_net.benchmark import LoadSettings, Run
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.status import Status
from orbit_net.testing import virtual_time

pytestmark = pytest.mark.anyio


def taking(seconds):
    """Return calls that take so long."""

    async def call(caller, number):
        await anyio.sleep(seconds)

    return call


async def test_closed_loop_load_sends_the_next_call_after_each_response():
    async with virtual_time():
        run = Run(LoadSettings(concurrency=4, duration=0.95), taking(0.1))
        await run.run()
    assert run.results.count == 40
    assert run.elapsed == pytest.approx(1.0)
    latencies = run.results.latencies[Status.OK]
    assert (latencies.shortest, latencies.longest) == (pytest.approx(0.1), pytest.approx(0.1))


async def test_load_run_numbers_its_calls_and_starts_no_more_callers_than_calls():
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


async def test_open_loop_load_keeps_its_rate():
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


async def test_open_loop_latency_includes_queueing_during_a_server_stall():
    """Latency counts from when a call was due, which avoids coordinated omission."""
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


@pytest.mark.release
async def test_closed_loop_p99_hides_a_server_stall():
    async with virtual_time():
        run = Run(LoadSettings(concurrency=10, duration=3), standing_still(1.0, 2.0))
        await run.run()
    assert run.results.latencies[Status.OK].quantiles([0.99])[0] < 0.02


async def test_load_generator_counts_scheduled_calls_that_were_never_made():
    async with virtual_time():
        run = Run(LoadSettings(concurrency=10, duration=2, rate=100), standing_still(1.0, 5.0))
        await run.run()
    assert run.results.count == 110
    assert run.never_made == 90
    assert run.elapsed == pytest.approx(5.0)


async def test_cancelled_load_run_keeps_results_and_ages_of_calls_in_flight():
    async with virtual_time():
        run = Run(LoadSettings(concurrency=10, duration=60, rate=100), standing_still(1.0, 50.0))
        with anyio.move_on_after(2.0):
            await run.run()
        await anyio.sleep(5)
    assert run.results.count == 100
    assert run.elapsed == pytest.approx(2.0)
    assert sorted(run.waiting) == [pytest.approx(1 - place / 100, abs=1e-6) for place in reversed(range(10))]
    assert run.never_made == pytest.approx(90, abs=1)


async def test_cancelled_load_run_does_not_count_future_calls_as_missed():
    async with virtual_time():
        run = Run(LoadSettings(concurrency=10, rate=3, total=100), taking(0.01))
        with anyio.move_on_after(1.5):
            await run.run()
    assert (run.results.count, run.never_made, run.waiting) == (5, 0, [])


async def test_load_generator_counts_errors_by_status_and_message():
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


async def test_load_run_yields_to_other_tasks_when_calls_fail_immediately():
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


async def test_exception_other_than_an_rpc_error_ends_the_load_run():
    async def call(caller, number):
        raise ZeroDivisionError(str(number))

    with pytest.raises(ZeroDivisionError, match="0"):
        await Run(LoadSettings(concurrency=2), call).run()


async def test_timeline_of_a_long_run_widens_its_buckets_and_loses_no_call():
    async with virtual_time():
        run = Run(LoadSettings(concurrency=1, total=500), taking(1.0))
        await run.run()
    timeline = run.results.timeline
    assert 60 <= len(timeline.parts) <= 120
    assert timeline.width == pytest.approx(6.4)
    assert sum(part.calls for part in timeline.parts) == 500
    assert {part.calls for part in timeline.parts[1:-1]} <= {6, 7}
    assert all(part.longest == pytest.approx(1.0) for part in timeline.parts)


def test_load_generator_defaults_to_200_calls_unless_a_duration_is_given():
    assert LoadSettings().most == 200
    assert LoadSettings(duration=1.0).most == float("inf")
    assert LoadSettings(duration=1.0, total=5).most == 5


@pytest.mark.parametrize("rate", [0.3, 1, 3, 7, 10, 49.9, 1_000])
@pytest.mark.parametrize("elapsed", [0.0, 0.1, 0.3, 1 / 3, 0.7, 1.0, 2.9])
def test_load_generator_count_of_scheduled_calls_matches_their_start_times(rate, elapsed):
    load = LoadSettings(rate=rate, total=5_000)
    assert load.due_before(elapsed) == sum(load.due_at(call) < elapsed for call in range(5_000))


def test_load_generator_caps_scheduled_calls_by_total_and_duration():
    assert LoadSettings(rate=100, total=30).due_before(10) == 30
    assert LoadSettings(rate=100, duration=0.5).due_before(10) == 50
    assert LoadSettings(duration=0.5).due_before(10) == 0


@pytest.mark.parametrize(
    "options",
    [{"concurrency": 0}, {"total": 0}, {"duration": 0}, {"duration": -1}, {"rate": 0}, {"rate": float("nan")}],
)
def test_invalid_load_setting_is_rejected_with_its_field_name(options):
    [name] = options
    with pytest.raises(ConfigurationError, match=f"LoadSettings.{name} is "):
        LoadSettings(**options)
