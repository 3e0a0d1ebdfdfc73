"""What goes on and on is told now and then."""

import logging

from orbit_net._base.log.rate_limit import KeyedLogRateLimiter, LogRateLimiter


def test_one_line_in_an_interval():
    """With how many there were since the one before; what has ended and begins again is told at once."""
    gate = LogRateLimiter(10.0)
    assert [gate.count(now) for now in (0.0, 1.0, 9.9, 10.0, 11.0)] == [1, 0, 0, 3, 0]
    assert repr(gate) == "<LogRateLimiter every 10 s, 1 suppressed>"
    gate.reset()
    assert [gate.count(now) for now in (12.0, 13.0)] == [1, 0]


def test_what_is_over_soon():
    """With patience, the first line waits until it has gone on for so long, from the first event on."""
    gate = LogRateLimiter(10.0, patience=2.0)
    assert [gate.count(now) for now in (5.0, 6.0, 7.0, 8.0, 17.0)] == [0, 0, 3, 0, 2]
    gate.reset()
    assert [gate.level(now) for now in (18.0, 20.0, 21.0)] == [logging.DEBUG, logging.WARNING, logging.DEBUG]


def test_many_peers():
    """Each has a gate of its own; strangers, who may have any number of names, take the place of the oldest."""
    gates = KeyedLogRateLimiter(10.0)
    assert [gates.count(peer, now) for peer, now in (("a", 0.0), ("b", 1.0), ("a", 2.0), ("a", 10.0))] == [1, 1, 0, 2]
    gates.reset("a")
    assert [gates.level(peer, 11.0) for peer in "ab"] == [logging.WARNING, logging.WARNING]
    for number in range(2_000):
        gates.count(number, 12.0)
    assert repr(gates) == "<KeyedLogRateLimiter of 1024 peers, every 10 s>"
