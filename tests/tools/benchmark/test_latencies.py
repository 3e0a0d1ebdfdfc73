"""Durations in little memory: what is kept of them is right to half a percent."""

from random import Random

import pytest

from orbit_net.benchmark import Latencies

SHARES = [0.0, 0.1, 0.5, 0.9, 0.99, 0.999, 1.0]


def latencies_of(durations):
    found = Latencies()
    for seconds in durations:
        found.add(seconds)
    return found


@pytest.mark.parametrize("seed", range(5))
def test_quantiles_are_right_to_half_a_percent(seed):
    """Whatever the durations are, from microseconds to minutes."""
    chance = Random(seed)
    durations = [chance.lognormvariate(-5, 3) + 1e-6 for _ in range(5_000)]
    exact = sorted(durations)
    for share, found in zip(SHARES, latencies_of(durations).quantiles(SHARES), strict=True):
        assert found == pytest.approx(exact[int(share * 4_999)], rel=0.00501)


def test_the_ends_and_the_mean_are_exact():
    """They are not made of buckets."""
    found = latencies_of([0.25, 0.5, 3.0])
    assert (found.shortest, found.longest, found.average, found.count) == (0.25, 3.0, 1.25, 3)
    assert found.quantiles([0.0, 1.0]) == [pytest.approx(0.25, rel=0.005), pytest.approx(3.0, rel=0.005)]
    assert all(0.25 <= seconds <= 3.0 for seconds in found.quantiles(SHARES))


def test_nothing_has_no_quantiles():
    """And no bars, and a mean that can be printed."""
    assert (Latencies().quantiles(SHARES), Latencies().bars(10), Latencies().average) == ([], [], 0.0)


def test_others_can_be_added():
    """The sum of two is that of all their durations."""
    chance = Random(7)
    first, second = ([chance.expovariate(100) for _ in range(500)] for _ in range(2))
    both = latencies_of(first)
    both.update(latencies_of(second))
    assert both.quantiles(SHARES) == latencies_of(first + second).quantiles(SHARES)
    assert (both.count, both.shortest, both.longest) == (1_000, min(first + second), max(first + second))


@pytest.mark.parametrize("most", [1, 3, 10, 1_000])
def test_bars_hold_every_duration_once(most):
    """Each has those up to its limit and above the limit before."""
    chance = Random(most)
    durations = [chance.lognormvariate(-6, 1) for _ in range(2_000)]
    bars = latencies_of(durations).bars(most)
    assert len(bars) <= most
    below = 0.0
    for bar in bars:
        assert bar.count == sum(below < seconds <= bar.limit * (1 + 1e-9) for seconds in durations)
        below = bar.limit * (1 + 1e-9)
    assert bars[-1].limit == max(durations)


def test_one_slow_call_hides_nothing():
    """Bars of equal width would put all others into one."""
    chance = Random(1)
    bars = latencies_of([*(chance.uniform(0.001, 0.005) for _ in range(1_000)), 10.0]).bars(12)
    assert sum(bar.count > 20 for bar in bars) >= 2


def test_memory_does_not_grow_with_the_calls():
    """From nothing to an hour there are some 2,200 lengths."""
    found = latencies_of([0.0, *(1e-7 * 1.001**power for power in range(24_500))])
    assert found.longest > 3_600
    assert len(found._buckets) < 2_300
