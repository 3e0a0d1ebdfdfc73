"""The limit of ``ConcurrencyLimit()``, in seeded simulations without an event loop."""

from heapq import heappop, heappush, heapreplace
from math import inf
from random import Random

import pytest

from orbit_net._rpc.overload.adaptive_limit import AdaptiveLimit

seeds = pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 4))])


def arrivals(random, rate, seconds):
    now = 0.0
    while (now := now + random.expovariate(rate)) < seconds:
        yield now


def limit_calls(times, duration, slots, timeout):
    """Return ``(arrival, latency)`` of each call to a pool of ``slots``. That of a rejected one is infinite."""
    limit, running, free, results = AdaptiveLimit(), [], [0.0] * slots, []
    timeout = timeout or inf
    for number, now in enumerate(times):
        while running and running[0][0] <= now:
            ended, call, latency, concurrency = heappop(running)
            limit.leave(call)
            limit.observe(ended, latency, concurrency, timeout, is_cancelled=latency == timeout)
        latency = inf
        if concurrency := limit.enter(number, None, now):
            latency = 0.001
            if seconds := duration(now):  # not a cache hit
                latency = min(max(0, free[0] - now) + seconds, timeout)
                if seconds < inf:  # otherwise it hangs somewhere else
                    heapreplace(free, max(free[0], now + latency))
            heappush(running, (now + latency, number, latency, concurrency))
        results.append((now, latency))
    return results


def rejections(results):
    return [at for at, latency in results if latency == inf]


@pytest.mark.slow
@seeds
@pytest.mark.parametrize("timeout", [1, None])
@pytest.mark.parametrize(("load", "hits"), [(1.3, 0), (2, 0), (5, 0), (2, 0.7)])
def test_adaptive_limit_keeps_a_pool_busy_and_its_calls_in_time(seed, load, hits, timeout):
    random = Random(seed)
    times = arrivals(random, 100 * load / (1 - hits), 20)
    results = limit_calls(times, lambda _: (random.random() >= hits) * random.expovariate(25), 4, timeout)
    settled = 5 if timeout else 9  # calls without a deadline do not expire, so the backlog of the onset takes longer
    assert sum(at > settled and 0.001 < latency < 1 for at, latency in results) > 0.9 * 100 * (20 - settled)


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
        (lambda random: random.expovariate(0.1), 1_000, 5),
        (lambda random: 10 if random.random() < 0.02 else 0.05, 1_000, 1),
        (lambda random: random.choice([0.1, 10]), 1_000, 1),
    ],
    ids=["below capacity", "slow", "long tail", "cache", "long poll", "poll with events", "few hang", "half hang"],
)
def test_adaptive_limit_sheds_nothing_without_a_queue(seed, duration, slots, timeout):
    random = Random(seed)
    assert rejections(limit_calls(arrivals(random, 80, 30), lambda _: duration(random), slots, timeout)) == []


@pytest.mark.slow
@seeds
@pytest.mark.parametrize("later", [0.04, 0.8])
@pytest.mark.parametrize("slow", [0.8, 10])
def test_adaptive_limit_recovers_after_its_backend_has_become_slow(seed, slow, later):
    def duration(now):
        return 0.04 if now < 5 else slow if now < 15 else later

    results = limit_calls(arrivals(Random(seed), 80, 60), duration, 1_000, 1)
    assert max((at for at, latency in results if latency == inf), default=0) < (18 if later < 0.1 else 30)


@seeds
@pytest.mark.parametrize(("slow", "timeout"), [(0.7, 1), (0.7, None), (3, None), (10, 1)])
def test_unlimited_backend_that_suddenly_slows_gets_no_limit(seed, slow, timeout):
    results = limit_calls(arrivals(Random(seed), 80, 20), lambda now: 0.05 if now < 5 else slow, 1_000, timeout)
    assert rejections(results) == []


@seeds
@pytest.mark.parametrize(("slow", "timeout", "seconds"), [(3, None, 12), (1.5, 1, 25)])
def test_limit_that_does_not_lower_the_latency_ends_and_does_not_return(seed, slow, timeout, seconds):
    """A backend that slows gradually looks like a queue, until fewer calls turn out to be no faster."""
    results = limit_calls(arrivals(Random(seed), 80, 60), lambda now: min(0.05 + now / 4, slow), 1_000, timeout)
    rejected = rejections(results)
    assert rejected
    assert rejected[-1] - rejected[0] < seconds


@seeds
def test_steady_calls_that_are_often_late_get_no_limit(seed):
    """Few calls run at a time, so that chance makes long runs of slow ones."""
    random = Random(seed)
    results = limit_calls((n / 10 for n in range(3_000)), lambda _: random.uniform(0.4, 1.6), 1_000, 1)
    assert rejections(results) == []


@seeds
def test_calls_that_never_end_do_not_keep_a_method_shut(seed):
    random = Random(seed)
    times = [*arrivals(random, 300, 8), *(at + 8 for at in arrivals(random, 5, 20))]
    results = limit_calls(times, lambda now: inf if now > 7 and now < 8 else 0.04, 4, None)
    assert max(at for at in rejections(results) if not 7 < at < 8) < 12


@seeds
def test_limit_holds_while_the_database_of_an_overloaded_method_hangs(seed):
    results = limit_calls(arrivals(Random(seed), 200, 30), lambda now: 0.04 if now < 10 else 1e6, 4, None)
    admitted = [at for at, latency in results if at > 10 and latency < inf]
    assert len(admitted) < 0.15 * 20 * 200


@seeds
def test_limit_grows_back_when_an_overloaded_pool_has_recovered(seed):
    results = limit_calls(arrivals(Random(seed), 400, 28), lambda now: 0.95 if 6 < now < 10 else 0.1, 20, 1)
    assert sum(at > 20 and latency < 1 for at, latency in results) > 0.9 * 200 * 8


@seeds
def test_pool_of_slow_calls_without_a_deadline_is_limited_too(seed):
    results = limit_calls(arrivals(Random(seed), 40, 90), lambda _: 2, 40, None)
    served = [latency for at, latency in results if at > 40 and latency < inf]
    assert len(served) > 0.9 * 20 * 50
    assert max(served) < 8


@seeds
@pytest.mark.parametrize("later", [0.1, 0.2, 0.3, 0.45])
def test_unlimited_backend_that_settles_below_the_timeout_is_soon_served_in_full(seed, later):
    def duration(now):
        return 0.02 if now < 2 else min(0.6, (now - 1.9) / 2) if now < 5 else later

    assert max(rejections(limit_calls(arrivals(Random(seed), 100, 20), duration, 1_000, 0.5)), default=0) < 15


@seeds
def test_bursts_to_an_unlimited_backend_get_no_limit(seed):
    random = Random(seed)
    times = [burst * 1.5 + call / 10_000 for burst in range(20) for call in range(200)]
    assert rejections(limit_calls(times, lambda _: random.uniform(0.3, 1.2), 1_000, 1)) == []


@seeds
@pytest.mark.parametrize(
    ("rate", "fastest", "slowest", "timeout"),
    [(100, 0.3, 0.55, 0.5), (100, 0.3, 0.51, 0.5), (30, 1.3, 2.05, 2), (60, 0.95, 1.01, 1), (60, 0.6, 1.1, 1)],
)
def test_unlimited_backend_that_slows_to_about_the_timeout_gets_no_limit(seed, rate, fastest, slowest, timeout):
    random = Random(seed)

    def duration(now):
        return 0.02 if now < 1 else random.uniform(fastest, slowest)

    assert rejections(limit_calls(arrivals(random, rate, 20), duration, 1_000, timeout)) == []
