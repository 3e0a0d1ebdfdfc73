"""Load control does not harm a healthy program: workloads run with its switch off and on, in virtual time.

``TEST_ORBIT_NET_WORKLOADS=500`` tries more of the seeded ones.
"""

import os
from dataclasses import replace
from math import inf
from random import Random

import anyio
import pytest

from orbit_net.status import Status
from support.embedded import HOSTS, PROGRAMS, Conversations, PeriodicHost, Uploads, run_embedded
from support.load_control import load_control
from support.seeding import SEED
from support.workloads import REFUSED, SECONDS, THREADS, Script, Stream, draw, serving

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.usefixtures("repeatable", "virtual_time")]

WORKLOADS = int(os.environ.get("TEST_ORBIT_NET_WORKLOADS", "12"))
SLACK = 2.5
MAX_SLOWDOWN = 1.5
MAX_INTERRUPTED_SLOWDOWN = 1.7
"""On trio a host may block in the middle of a round of input, which then counts that time as its own."""
seeds = pytest.mark.parametrize("number", range(WORKLOADS))


async def healthy_workload(number):
    """Return a workload whose timeouts are ``SLACK`` times the worst latency of each stream without control."""
    workload = draw(f"{SEED} {number}")
    with load_control(False), pytest.MonkeyPatch.context() as patch:
        # The switch leaves the protection of leases on, which must be harmless too.
        patch.setattr("orbit_net._orbit_node.hosting.leased_work._STALL", inf)
        async with serving(replace(workload, is_limited=False)) as harness:
            results = await harness.run(workload)
    assert failures(results) == []
    worst = dict.fromkeys((stream.name for stream in workload.streams), 0.0)
    for result in results:
        worst[result.stream.name] = max(worst[result.stream.name], result.ended - result.due)
    # Any change of order can put a call behind one more step of another, or behind a pause of the host.
    longest = max(max(result.script.first, result.script.each) for result in results)
    longest = max([longest, *(seconds for _, seconds in workload.pauses)])
    return workload.with_timeouts({name: SLACK * max(latency, longest) for name, latency in worst.items()})


def failures(results):
    return [result for result in results if result.status is not Status.OK]


def flood(stream, load):
    """Return a stream that calls the method of another, with the same timeout, at a multiple of its capacity."""
    if stream.place == "thread":
        script = Script(wait=stream.timeout / 4)
        interval = script.wait / THREADS / load
    else:
        cost = stream.timeout / 10
        script = Script(first=cost) if stream.connection else Script(wait=cost, slices=1, each=cost)
        interval = cost / load
    count = int(4 * stream.timeout / interval)
    return replace(stream, calls=[(number * interval, script) for number in range(count)])


@pytest.mark.parametrize("host", HOSTS)
@pytest.mark.parametrize("program", PROGRAMS)
async def test_embedded_program_gives_the_same_results_in_about_the_same_time(anyio_backend_name, program, host):
    with load_control(False):
        expected, plain_seconds = await run_embedded(program, HOSTS[host])
    assert not any(isinstance(result, Status) for result in expected.values())
    with load_control(True):
        results, seconds = await run_embedded(program, HOSTS[host])
    assert results == expected
    is_round_interrupted = (anyio_backend_name, program) == ("trio", Uploads) and host in ("polls", "threads")
    assert seconds <= (MAX_INTERRUPTED_SLOWDOWN if is_round_interrupted else MAX_SLOWDOWN) * plain_seconds


async def test_uploads_get_their_share_beside_a_host_that_takes_several_passes_between_its_runs():
    with load_control(True):
        _, beside_polls = await run_embedded(Uploads, HOSTS["polls"])
        _, seconds = await run_embedded(Uploads, replace(HOSTS["polls"], passes=6))
    assert seconds <= beside_polls


@pytest.mark.parametrize(("blocks", "period"), [(0.05, 0.1), (0.06, 0.1), (0.2, 0.3)])
@pytest.mark.parametrize("program", [Uploads, Conversations])
async def test_periodic_task_of_the_host_keeps_its_rate(program, blocks, period):
    host = PeriodicHost(blocks=blocks, period=period)
    with load_control(True):
        results, seconds = await run_embedded(program, host)
    assert not any(isinstance(result, Status) for result in results.values())
    assert len(host.ticks) >= 0.9 * seconds / period


@seeds
async def test_calls_that_succeed_without_control_succeed_with_it_and_never_wait_for_an_idle_loop(number):
    healthy = await healthy_workload(number)
    async with serving(healthy) as harness:
        for _ in range(2):  # the second run meets whatever the server has learned
            assert failures(await harness.run(healthy)) == []
    assert harness.held_while_idle == []


@seeds
async def test_timeouts_with_another_cause_fail_no_other_call(number):
    """Further calls of the same methods, with the same timeouts, wait for a supplier that is too slow."""
    healthy = await healthy_workload(number)
    random = Random(number)
    hanging = [
        replace(stream, calls=[(at, Script(wait=1.5 * stream.timeout)) for at in times])
        for stream in healthy.streams
        if stream.place != "thread"  # there they would take the threads, and so be a real queue
        for times in [sorted(random.uniform(0, SECONDS) for _ in range(random.choice([2, 10, 40])))]
    ]
    async with serving(healthy) as harness:
        for _ in range(2):
            results = await harness.run(replace(healthy, streams=healthy.streams + hanging))
            assert [one for one in failures(results) if one.script.wait < one.stream.timeout] == []
            assert [one for one in results if one.status in REFUSED] == []


@seeds
async def test_no_call_is_refused_before_one_has_missed_its_deadline_and_service_returns(number):
    workload = healthy = await healthy_workload(number)
    stream = flood(healthy.streams[0], Random(number).choice([2, 5]))
    async with serving(workload) as harness:
        results = await harness.run(replace(workload, streams=[stream], pauses=[]))
        refused = [one.ended for one in results if one.status in REFUSED]
        # An actor's call that has expired in a queue may itself fail with Overloaded.
        late = [one for one in failures(results) if one.status not in REFUSED or one.ended >= one.due + stream.timeout]
        missed = [one.due + stream.timeout for one in late]
        assert missed
        assert min(missed) <= min(refused, default=inf)
        await anyio.sleep(20 * stream.timeout * (stream.place in ("actor", "nested")))  # started turns run on
        await anyio.sleep(2 * stream.timeout)
        assert failures(await harness.run(workload)) == []
    assert harness.held_while_idle == []


@pytest.mark.parametrize("place", ["loop", "thread", "actor", "nested"])
async def test_burst_is_not_refused_for_the_cost_of_the_calls_before_it(place):
    """Eight slow calls, then forty quick ones. All fit their deadline."""
    slow, quick = (Script(wait=2), Script(wait=0.001)) if place == "thread" else (Script(0.5), Script(0.001))
    stream = Stream("0", place, 0, [(0, slow)] * 8 + [(0.001, quick)] * 40, timeout=5.5)
    workload = replace(draw(0), streams=[stream], pauses=[], is_limited=False)
    async with serving(workload) as harness:
        assert failures(await harness.run(workload)) == []
