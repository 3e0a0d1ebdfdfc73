"""The latency histogram, which is accurate to half a percent."""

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
def test_latency_histogram_quantiles_are_accurate_to_half_a_percent(seed):
    """Whatever the durations are, from microseconds to minutes."""
    chance = Random(seed)
    durations = [chance.lognormvariate(-5, 3) + 1e-6 for _ in range(5_000)]
    exact = sorted(durations)
    for share, found in zip(SHARES, latencies_of(durations).quantiles(SHARES), strict=True):
        assert found == pytest.approx(exact[int(share * 4_999)], rel=0.00501)


def test_minimum_maximum_and_mean_latency_are_exact():
    found = latencies_of([0.25, 0.5, 3.0])
    assert (found.shortest, found.longest, found.average, found.count) == (0.25, 3.0, 1.25, 3)
    assert found.quantiles([0.0, 1.0]) == [pytest.approx(0.25, rel=0.005), pytest.approx(3.0, rel=0.005)]
    assert all(0.25 <= seconds <= 3.0 for seconds in found.quantiles(SHARES))


def test_empty_latency_histogram_has_no_quantiles_or_bars():
    assert (Latencies().quantiles(SHARES), Latencies().bars(10), Latencies().average) == ([], [], 0.0)


def test_merged_latency_histograms_equal_one_of_all_durations():
    chance = Random(7)
    first, second = ([chance.expovariate(100) for _ in range(500)] for _ in range(2))
    both = latencies_of(first)
    both.update(latencies_of(second))
    assert both.quantiles(SHARES) == latencies_of(first + second).quantiles(SHARES)
    assert (both.count, both.shortest, both.longest) == (1_000, min(first + second), max(first + second))


@pytest.mark.slow
@pytest.mark.parametrize("most", [1, 3, 10, 1_000])
def test_histogram_bars_count_every_duration_once(most):
    chance = Random(most)
    durations = [chance.lognormvariate(-6, 1) for _ in range(2_000)]
    bars = latencies_of(durations).bars(most)
    assert len(bars) <= most
    below = 0.0
    for bar in bars:
        assert bar.count == sum(below < seconds <= bar.limit * (1 + 1e-9) for seconds in durations)
        below = bar.limit * (1 + 1e-9)
    assert bars[-1].limit == max(durations)


def test_one_outlier_does_not_collapse_the_histogram_into_one_bar():
    chance = Random(1)
    bars = latencies_of([*(chance.uniform(0.001, 0.005) for _ in range(1_000)), 10.0]).bars(12)
    assert sum(bar.count > 20 for bar in bars) >= 2


def test_latency_histogram_has_a_bounded_number_of_buckets():
    found = latencies_of([0.0, *(1e-7 * 1.001**power for power in range(24_500))])
    assert found.longest > 3_600
    assert len(found._buckets) < 2_300
