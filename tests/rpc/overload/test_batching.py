"""Spacing detects calls that share their work, and its probes cost other methods little."""

from contextlib import asynccontextmanager
from functools import partial
from itertools import cycle
from math import inf

import anyio
import pytest

from orbit_net._rpc.transport.fair_queue import current_fair_queue
from orbit_net.model import NodeId
from orbit_net.raft import GrpcRaftTransport, RaftConsensus
from orbit_net.server import ServerSettings
from orbit_net.status import Status
from support.batching_handlers import HANDLERS, data_loader, group_commit, long_window, rotating_shards, single_flight
from support.echo import Echo
from support.load import burst, compute, offer
from support.memory import in_memory

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.usefixtures("repeatable", "virtual_time")]

COST = 0.06


class Delegating(Echo):
    def __init__(self, handle):
        self.handle = handle

    async def unary(self, request):
        compute(0.0001)  # calls that start together do not resume at the same instant
        await self.handle()
        return b""


@asynccontextmanager
async def warmed_up(new_handler, cost=COST):
    """Yield the service and a function that calls it, once single calls have shown what a call costs."""
    settings = ServerSettings(max_concurrent_streams=10_000)
    async with anyio.create_task_group() as tasks:
        service = Delegating(new_handler(cost, tasks))
        async with in_memory(service, settings=settings, hang=1_000) as (_, _, stub):
            for _ in range(10):
                await stub.unary(b"")
            yield service, partial(stub.unary, b"")


@asynccontextmanager
async def raft_member(others=("absent",)):
    """Enter this before any timeout: virtual time jumps to the next timer while a thread loads the log."""
    node = NodeId("local")
    async with RaftConsensus(node, [node, *map(NodeId, others)]) as consensus:
        await consensus.start(GrpcRaftTransport(node, {}))
        await anyio.sleep(1)  # virtual; its driver has then started
        yield consensus


def unshared(cost, tasks, *, misses=(True,)):
    is_miss = cycle(misses)

    async def handle():
        await anyio.sleep(0.005)
        if next(is_miss):
            compute(cost)

    return handle


async def seconds_of_burst(call, calls):
    began = anyio.current_time()
    assert await burst(call, calls) == {Status.OK: calls}
    return anyio.current_time() - began


async def stalls_during(load):
    stalls = []

    async def tick():
        while True:
            due = anyio.current_time() + 0.01
            await anyio.sleep_until(due)
            stalls.append(anyio.current_time() - due)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(tick)
        await load
        tasks.cancel_scope.cancel()
    return stalls


@pytest.mark.parametrize("handler", HANDLERS)
@pytest.mark.parametrize(("rate", "timeout"), [(50, 3), (100, 1)])
async def test_batching_handler_keeps_up_with_a_steady_load(handler, rate, timeout):
    async with warmed_up(handler) as (_, call):
        assert set(await offer(partial(call, timeout=timeout), rate, 150 / rate)) == {Status.OK}


@pytest.mark.parametrize("handler", [group_commit, data_loader, single_flight])
@pytest.mark.parametrize(("cost", "rate", "timeout"), [(0.02, 200, 0.5), (0.2, 30, 3)])
async def test_cheap_and_costly_batches_keep_up(handler, cost, rate, timeout):
    async with warmed_up(handler, cost) as (_, call):
        assert set(await offer(partial(call, timeout=timeout), rate, 200 / rate)) == {Status.OK}


@pytest.mark.parametrize("handler", [group_commit, long_window, single_flight])
async def test_first_burst_needs_few_batches_and_a_later_one_is_not_split(handler):
    async with warmed_up(handler) as (_, call):
        alone = await seconds_of_burst(call, 1)
        assert await seconds_of_burst(call, 60) < 5.5 * alone
        for _ in range(40):
            await call()
        assert await seconds_of_burst(call, 60) < 1.5 * alone


@pytest.mark.parametrize("handler", [group_commit, long_window, single_flight])
async def test_first_burst_of_costly_batches_meets_a_timeout_of_five_batches(handler):
    async with warmed_up(handler, 0.2) as (_, call):
        assert await burst(partial(call, timeout=1), 80) == {Status.OK: 80}


async def test_failed_probe_is_followed_by_a_wider_one_without_any_deadline():
    async with warmed_up(rotating_shards) as (_, call):
        assert await seconds_of_burst(call, 200) < 0.5 * 200 * COST


async def test_failed_probes_of_a_light_load_do_not_prevent_one_for_calls_that_would_expire():
    async with warmed_up(unshared) as (service, call):
        await burst(call, 5)
        await anyio.sleep(5)
        await burst(call, 8)
        service.handle = single_flight(COST, None)
        assert await burst(partial(call, timeout=1.5), 90) == {Status.OK: 90}


async def test_costly_shards_are_probed_before_their_calls_expire():
    async with warmed_up(rotating_shards, 0.2) as (_, call):
        assert await burst(partial(call, timeout=5), 60) == {Status.OK: 60}


async def test_method_that_stops_sharing_work_is_spaced_again():
    async with warmed_up(group_commit) as (service, call):
        await burst(call, 10)
        service.handle = unshared(COST, None)
        await burst(call, 60)
        await anyio.sleep(1)
        assert max(await stalls_during(burst(call, 30))) < 0.6


@pytest.mark.parametrize(
    ("cost", "calls", "misses", "longest"),
    [(0.02, 100, [True], 0.15), (0.25, 12, [True], 0.8), (0.04, 100, [True, False], 0.25)],
)
async def test_burst_that_shares_nothing_stays_spaced(cost, calls, misses, longest):
    async with warmed_up(partial(unshared, misses=misses), cost) as (_, call):
        assert max(await stalls_during(burst(call, calls))) < longest


async def test_spaced_calls_keep_their_share_beside_a_host_that_polls():
    async def poll():
        while True:
            compute(0.1)
            await anyio.sleep(0)

    async with warmed_up(unshared, 0.02) as (_, call), anyio.create_task_group() as tasks:
        tasks.start_soon(poll)
        alone = await seconds_of_burst(call, 1)
        assert await seconds_of_burst(call, 100) < 1.8 * (alone + 100 * 0.02)
        tasks.cancel_scope.cancel()


@pytest.mark.release
async def test_probes_are_rare_and_short_under_overload():
    async with warmed_up(unshared, 0.04) as (_, call):
        stalls = await stalls_during(offer(partial(call, timeout=1), 50, 10))
    assert max(stalls) < 0.6
    assert sum(stall > 0.2 for stall in stalls) <= 2


async def test_narrower_burst_that_shares_nothing_ends_the_wide_groups():
    async with warmed_up(group_commit) as (service, call):
        await burst(call, 100)
        service.handle = unshared(COST, None)
        await burst(call, 30)
        assert max(await stalls_during(burst(call, 30))) < 0.6


async def test_cache_that_has_warmed_up_is_spaced_after_a_flush():
    async with warmed_up(unshared) as (service, call):
        service.handle = unshared(COST, None, misses=[number in {0, 3, 12, 50} for number in range(100)])
        await burst(call, 95)
        for _ in range(4):  # hits
            await call()
        service.handle = unshared(COST, None)
        for _ in range(32):
            await call()
        assert max(await stalls_during(burst(call, 30))) < 0.6


async def test_impatient_call_behind_a_patient_batch_causes_no_wide_probe():
    async with warmed_up(unshared, 0.25) as (_, call), anyio.create_task_group() as tasks:

        async def call_later():
            await anyio.sleep(1.2)
            await burst(partial(call, timeout=4), 1)

        tasks.start_soon(call_later)
        assert max(await stalls_during(burst(call, 30))) < 0.8


async def test_burst_that_just_fits_its_deadline_causes_no_wide_probe():
    async with warmed_up(unshared) as (_, call):
        assert max(await stalls_during(seconds_of_burst(partial(call, timeout=1), 12))) < 4 * COST


async def test_last_resort_does_not_grow_with_the_timeout():
    async with warmed_up(unshared, 0.9) as (_, call):
        assert max(await stalls_during(burst(partial(call, timeout=20), 30))) < 3


async def test_burst_that_spacing_serves_in_time_delays_no_raft_heartbeat_for_an_election_timeout():
    async with raft_member() as consensus, warmed_up(unshared, 0.02) as (_, call):
        stalls = await stalls_during(burst(partial(call, timeout=3), 100))
        assert max(stalls) < min(consensus.config.election_timeout)


@pytest.mark.parametrize("handler", [group_commit, rotating_shards])
async def test_batching_handler_keeps_up_beside_a_raft_member(handler):
    async with raft_member(), warmed_up(handler, 0.03) as (_, call):
        assert set(await offer(partial(call, timeout=1), 100, 2)) == {Status.OK}


async def test_sole_raft_voter_limits_no_stall():
    async with raft_member(others=()):
        assert [limit() for limit in current_fair_queue().stall_limits] == [inf]


async def test_costly_batches_widen_in_time_for_a_short_timeout():
    async with warmed_up(group_commit, 0.2) as (_, call):
        assert await burst(partial(call, timeout=0.75), 25) == {Status.OK: 25}
