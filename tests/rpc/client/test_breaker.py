"""The circuit breaker, in virtual time."""

import pytest

from orbit_net._rpc.client.pool.breaker import CircuitBreaker
from orbit_net.client import BreakerPolicy, BreakerState
from orbit_net.errors import ConfigurationError

POLICY = BreakerPolicy(failures=3, isolation=10.0, max_isolation=35.0, probes=4)


def opened(now=0.0, policy=POLICY):
    """Return a breaker that has just opened."""
    breaker = CircuitBreaker(policy)
    for _ in range(policy.failures):
        breaker.failed(breaker.begin(now), now)
    assert breaker.state is BreakerState.OPEN
    return breaker


def test_circuit_breaker_opens_only_after_consecutive_failures():
    breaker = CircuitBreaker(POLICY)
    for outcome in ("failed", "failed", "succeeded", "failed", "failed"):
        ticket = breaker.begin(0.0)
        breaker.failed(ticket, 0.0) if outcome == "failed" else breaker.succeeded(ticket)
    assert breaker.state is BreakerState.CLOSED
    assert "2 failures" in repr(breaker)
    breaker.failed(breaker.begin(0.0), 0.0)
    assert breaker.state is BreakerState.OPEN


def test_open_circuit_breaker_rejects_calls_then_admits_one_probe_after_its_timeout():
    breaker = opened()
    assert breaker.refuses(9.9)
    assert breaker.begin(9.9) is None
    assert not breaker.refuses(10.0)
    assert breaker.begin(10.0) is not None
    assert breaker.state is BreakerState.HALF_OPEN
    assert breaker.begin(10.0) is None
    assert "1 of 1 probes" in repr(breaker)


def test_half_open_circuit_breaker_doubles_allowed_probes_with_each_success():
    breaker = opened()
    sizes = []
    while breaker.state is not BreakerState.CLOSED:
        tickets = []
        while (ticket := breaker.begin(10.0)) is not None:
            tickets.append(ticket)
        sizes.append(len(tickets))
        breaker.succeeded(tickets[0])
        for ticket in tickets[1:]:
            breaker.abandoned(ticket)
    assert sizes == [1, 2, 4]
    assert all(breaker.begin(10.0) is not None for _ in range(100))


def test_failed_probe_doubles_the_circuit_breaker_open_period_up_to_the_maximum():
    breaker, now, lengths = opened(), 0.0, []
    for _ in range(4):
        length = 0.0
        while breaker.refuses(now + length):
            length += 1.0
        lengths.append(length)
        now += length
        breaker.failed(breaker.begin(now), now)
    assert lengths == [10.0, 20.0, 35.0, 35.0]


def test_circuit_breaker_open_period_is_constant_by_default():
    """By default every one is as long as the first: what comes back is found as soon after a day as after a minute."""
    policy = BreakerPolicy()
    assert (policy.isolation, policy.max_isolation) == (5.0, None)
    breaker, now = opened(policy=policy), 0.0
    for _ in range(100):
        assert breaker.isolated(now) == policy.isolation
        now += policy.isolation
        breaker.failed(breaker.begin(now), now)
    assert breaker.isolated(now + 9) == 0.0


def test_circuit_breaker_recovery_resets_the_open_period():
    breaker = opened()
    now = 10.0
    breaker.failed(breaker.begin(now), now)
    now = 30.0
    while breaker.state is not BreakerState.CLOSED:
        breaker.succeeded(breaker.begin(now))
    for _ in range(3):
        breaker.failed(breaker.begin(now), now)
    assert breaker.refuses(now + 9.9)
    assert not breaker.refuses(now + 10.0)


def test_circuit_breaker_ignores_results_of_calls_started_before_a_state_change():
    breaker = CircuitBreaker(POLICY)
    late = [breaker.begin(0.0) for _ in range(6)]
    for ticket in late[:3]:
        breaker.failed(ticket, 0.0)
    breaker.failed(late[3], 5.0)
    assert not breaker.refuses(10.0)
    probe = breaker.begin(10.0)
    breaker.failed(late[4], 10.0)
    breaker.succeeded(late[5])
    assert "1 of 1 probes" in repr(breaker)
    breaker.succeeded(probe)
    assert "0 of 2 probes" in repr(breaker)


def test_abandoned_circuit_breaker_probe_frees_its_slot():
    breaker = opened()
    breaker.abandoned(breaker.begin(10.0))
    assert breaker.begin(10.0) is not None


def test_circuit_breaker_allows_a_new_probe_when_one_hangs_for_a_full_open_period():
    breaker = opened()
    assert breaker.begin(10.0) is not None
    assert breaker.begin(19.9) is None
    assert breaker.begin(20.0) is not None


@pytest.mark.parametrize(
    "wrong",
    [
        {"failures": 0},
        {"probes": 0},
        {"isolation": 0.0},
        {"isolation": 9.0, "max_isolation": 8.0},
        {"max_isolation": 1.0},
    ],
)
def test_invalid_circuit_breaker_policy_is_rejected(wrong):
    with pytest.raises(ConfigurationError, match="BreakerPolicy"):
        BreakerPolicy(**wrong)
