"""The start queue and the adaptive limit, in seeded simulations without an event loop."""

from collections import deque
from heapq import heappop, heappush, heapreplace
from math import inf
from random import Random

import pytest

from orbit_net._rpc.interceptors.adaptive_limit import AdaptiveLimit
from orbit_net._rpc.overload import StartQueue

seeds = pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 4))])


def arrivals(random, rate, seconds):
    now = 0.0
    while (now := now + random.expovariate(rate)) < seconds:
        yield now


def serve(calls):
    """Run ``(arrival, cost, timeout)`` through a start queue. Return each call that ran, with its latency."""
    queue, calls, now, served = StartQueue(), deque(calls), 0.0, []
    while calls or queue.waiting:
        now = now if queue.waiting else max(now, calls[0][0])
        while calls and calls[0][0] <= now:
            arrival, _, timeout = call = calls.popleft()
            if ticket := queue.add("method", arrival, timeout):
                ticket.waiter = call
        for ticket in queue.next_round(0):
            if queue.take(ticket, now):
                arrival, cost, timeout = ticket.waiter
                assert now - arrival < timeout
                now, queue.starting = now + cost, queue.starting + cost
                ticket.profile.note_done(cost)
                if now - arrival > timeout:
                    ticket.profile.note_late(now, ticket.waited, timeout)
                served.append((*ticket.waiter, now - arrival))
    return served


@pytest.mark.slow
@seeds
@pytest.mark.parametrize("load", [1.3, 2, 5])
def test_overloaded_queue_serves_in_order_and_leaves_time_for_the_network(seed, load):
    random = Random(seed)
    times = arrivals(random, 100 * load, 20)
    calls = [(at, random.expovariate(100), inf if random.random() < 0.02 else 1) for at in times]
    served = serve(calls)
    assert served == sorted(served)
    assert sum(call[2] == inf for call in served) == sum(call[2] == inf for call in calls)
    assert sum(cost for at, cost, timeout, latency in served if at > 8 and latency + 0.1 < timeout) > 0.9 * 12


@seeds
def test_burst_that_fits_is_served_whatever_the_order_of_its_costs(seed):
    random = Random(seed)
    costs = sorted((random.expovariate(100) for _ in range(500)), reverse=seed % 2)
    assert len(serve([(0, cost, 1.01 * sum(costs)) for cost in costs])) == 500


def test_calls_with_a_short_timeout_do_not_get_a_patient_burst_shed():
    hasty = [(at / 20, 0.01, 0.2) for at in range(1, 200)]
    assert sum(call[2] == 11 for call in serve([(0, 0.01, 11)] * 1_000 + hasty)) == 1_000


def limit_calls(times, duration, slots, timeout):
    """Return ``(arrival, latency)`` of each call to a pool of ``slots``. That of a rejected one is infinite."""
    limit, running, free, results = AdaptiveLimit(), [], [0.0] * slots, []
    for now in times:
        while running and running[0][0] <= now:
            limit.active -= 1
            limit.record(*heappop(running), timeout)
        latency = inf
        if concurrency := limit.enter(now):
            latency = 0.001
            if seconds := duration(now):  # not a cache hit
                latency = min(max(0, free[0] - now) + seconds, timeout or inf)
                heapreplace(free, max(free[0], now + latency))
            heappush(running, (now + latency, latency, concurrency))
        results.append((now, latency))
    return results


@pytest.mark.slow
@seeds
@pytest.mark.parametrize("timeout", [1, None])
@pytest.mark.parametrize(("load", "hits"), [(1.3, 0), (2, 0), (5, 0), (2, 0.7)])
def test_adaptive_limit_keeps_a_pool_busy_and_its_calls_in_time(seed, load, hits, timeout):
    random = Random(seed)
    times = arrivals(random, 100 * load / (1 - hits), 20)
    results = limit_calls(times, lambda _: (random.random() >= hits) * random.expovariate(25), 4, timeout)
    assert sum(at > 5 and 0.001 < latency < 1 for at, latency in results) > 0.9 * 1_500


@pytest.mark.slow
@seeds
@pytest.mark.parametrize(
    ("duration", "slots", "timeout"),
    [
        (lambda _: 0.04, 4, 1),
        (lambda random: random.uniform(0.7, 0.9), 1_000, 1),
        (lambda random: random.expovariate(0.5), 1_000, None),
        (lambda random: random.choice([0, 0.8]), 1_000, 1),
        (lambda _: 10, 1_000, 5),
    ],
    ids=["below capacity", "slow", "long tail", "cache", "long poll"],
)
def test_adaptive_limit_sheds_nothing_without_a_queue(seed, duration, slots, timeout):
    random = Random(seed)
    assert (
        max(one[1] for one in limit_calls(arrivals(random, 80, 30), lambda _: duration(random), slots, timeout)) < inf
    )


@pytest.mark.slow
@seeds
@pytest.mark.parametrize("later", [0.04, 0.8])
@pytest.mark.parametrize("slow", [0.8, 10])
def test_adaptive_limit_recovers_after_its_backend_has_become_slow(seed, slow, later):
    def duration(now):
        return 0.04 if now < 5 else slow if now < 15 else later

    results = limit_calls(arrivals(Random(seed), 80, 60), duration, 1_000, 1)
    assert max((at for at, latency in results if latency == inf), default=0) < (18 if later < 0.1 else 30)
