"""Rate limiting of repeated log messages."""

import logging

from orbit_net._base.log.rate_limit import KeyedLogRateLimiter, LogRateLimiter


def test_log_rate_limiter_allows_one_line_per_interval_and_counts_the_rest():
    gate = LogRateLimiter(10.0)
    assert [gate.count(now) for now in (0.0, 1.0, 9.9, 10.0, 11.0)] == [1, 0, 0, 3, 0]
    assert " 1 suppressed" in repr(gate)
    gate.reset()
    assert [gate.count(now) for now in (12.0, 13.0)] == [1, 0]


def test_log_rate_limiter_delays_the_first_line_by_its_grace_period():
    gate = LogRateLimiter(10.0, patience=2.0)
    assert [gate.count(now) for now in (5.0, 6.0, 7.0, 8.0, 17.0)] == [0, 0, 3, 0, 2]
    gate.reset()
    assert [gate.level(now) for now in (18.0, 20.0, 21.0)] == [logging.DEBUG, logging.WARNING, logging.DEBUG]


def test_keyed_log_rate_limiter_limits_each_peer_and_tracks_at_most_1024():
    gates = KeyedLogRateLimiter(10.0)
    assert [gates.count(peer, now) for peer, now in (("a", 0.0), ("b", 1.0), ("a", 2.0), ("a", 10.0))] == [1, 1, 0, 2]
    gates.reset("a")
    assert [gates.level(peer, 11.0) for peer in "ab"] == [logging.WARNING, logging.WARNING]
    for number in range(2_000):
        gates.count(number, 12.0)
    assert " 1024 peers" in repr(gates)
