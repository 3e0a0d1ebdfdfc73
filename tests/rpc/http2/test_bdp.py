"""The estimator of the bandwidth-delay product, on a link in which a window's excess is queued."""

from statistics import median

import pytest

from orbit_net._rpc.http2.bdp import FIRST_WINDOW, MAX_ADAPTIVE_WINDOW, BandwidthEstimator


def started(delay):
    estimator = BandwidthEstimator()
    estimator.add(0, delay)
    return estimator


def run(estimator, rate, delay, rounds):
    """Return the bytes in flight during each round trip, as multiples of the link's product."""
    sizes = []
    for _ in range(rounds):
        size = max(estimator.tight, 262_144)
        estimator.add(size, max(delay, size / rate))
        sizes.append(size / rate / delay)
    return sizes


@pytest.mark.parametrize(("rate", "delay"), [(12.5e6, 0.05), (12.5e6, 0.3), (125e6, 0.1), (2.5e6, 0.3)])
def test_bdp_estimate_fills_the_link_and_does_not_creep_up(rate, delay):
    sizes = run(started(delay), rate, delay, 500)
    assert sum(1 <= size < 1.25 for size in sizes) > 450


@pytest.mark.parametrize(("rate", "delay"), [(50e6, 0.1), (6e6, 0.1), (12.5e6, 0.4), (12.5e6, 0.05)])
def test_bdp_estimate_follows_a_change_of_the_link(rate, delay):
    estimator = started(0.1)
    run(estimator, 12.5e6, 0.1, 10)
    assert 1 <= median(run(estimator, rate, delay, 60)[-9:]) < 1.4


def test_bdp_estimate_stops_at_16_mib():
    estimator = started(0.3)
    run(estimator, 1e10, 0.3, 10)
    assert estimator.tight == estimator.ample == MAX_ADAPTIVE_WINDOW


@pytest.mark.parametrize("samples", [[(40_000, 0.2)] * 100, [(262_144, 3.0)]], ids=["trickle", "one late round trip"])
def test_sender_with_little_data_does_not_lower_the_bdp_estimate(samples):
    estimator = started(0.1)
    for sample in samples:
        estimator.add(*sample)
    assert estimator.tight == FIRST_WINDOW


def test_round_trips_below_the_clock_resolution_grow_no_window():
    estimator = started(0.0)
    estimator.add(262_144, 0.0)
    estimator.add(262_144, 0.016)
    assert estimator.ample == 0
