"""The pool's choice of a connection, and its counters."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from orbit_net._rpc.client.pool.endpoint import MAX_AGE, Endpoint
from orbit_net._rpc.client.pool.traffic import ByteCount, EndpointTraffic
from orbit_net.client import CallTally, TransportConfig
from orbit_net.status import Status


def one(active, capacity=2, created=0.0, last_used=0.0):
    return Mock(active=active, capacity=lambda: capacity, created=created, tally=CallTally(last_used))


def endpoint_of(connections, now, limit=3):
    config = TransportConfig(max_connections_per_endpoint=limit)
    endpoint = Endpoint("a:1", SimpleNamespace(clock=lambda: now, breaker=None, config=config))
    endpoint.members, endpoint._open = list(connections), lambda: "new"
    return endpoint


@pytest.mark.parametrize(
    ("active", "expected"),
    [
        ([], "new"),
        ([0], 0),
        ([1], 0),
        ([2], "new"),
        ([2, 1], 1),
        ([1, 0], 0),
        ([2, 2], "new"),
        ([2, 3, 2], 0),
        ([4, 3, 5], 1),
    ],
)
def test_call_gets_the_first_free_connection_then_a_new_one_then_the_least_loaded(active, expected):
    connections = [one(count) for count in active]
    assert endpoint_of(connections, 1.0).take() == (expected if expected == "new" else connections[expected])


def test_connection_without_capacity_is_skipped():
    assert endpoint_of([one(0, capacity=0)], 1.0).take() == "new"


def test_new_connection_is_assumed_to_have_the_stream_limit_of_the_previous_one():
    assert endpoint_of([one(2), one(2, capacity=None)], 1.0).take() == "new"
    only = one(2, capacity=None)
    assert endpoint_of([only], 1.0).take() is only


def test_expired_connection_takes_no_calls_and_is_closed_once_idle():
    idle, busy, young = connections = [one(0), one(1), one(0, created=10.0)]
    assert endpoint_of(connections, MAX_AGE - 1, limit=1).take() is idle
    endpoint = endpoint_of(connections, MAX_AGE, limit=1)
    assert (endpoint.take(), endpoint.members) == (young, [busy, young])
    assert [member.close.call_count for member in connections] == [1, 0, 0]
    assert endpoint_of([busy], MAX_AGE, limit=1).take() == "new"


@pytest.mark.parametrize(("max_idle", "closed"), [(10.0, [1, 0, 0]), (0.0, [1, 0, 1])])
def test_cleanup_closes_only_idle_connections(max_idle, closed):
    connections = [one(0, last_used=5.0), one(1, last_used=0.0), one(0, last_used=6.0)]
    assert endpoint_of(connections, 15.0).clean_up(max_idle) == sum(closed)
    assert [member.close.call_count for member in connections] == closed


def test_the_moving_average():
    """The first sample is the average, each further one counts a tenth."""
    tally = CallTally()
    assert tally.latency == 0
    for seconds in (1.0, 2.0, None, 0.0):
        tally.begun(1.0)
        tally.ended(Status.UNAVAILABLE if seconds is None else Status.OK, 2.0, seconds)
    assert tally.latency == pytest.approx((1.0 * 0.9 + 2.0 * 0.1) * 0.9)
    assert (tally.started, tally.errors, tally.last_used) == (4, 1, 2.0)


def test_callers_who_left():
    """They are no errors of the server's, and their calls have not succeeded."""
    tally = CallTally()
    for status in (None, Status.CANCELLED, Status.INTERNAL, Status.OK):
        tally.begun()
        tally.ended(status)
    assert (tally.started, tally.succeeded, tally.failed, tally.left, tally.errors) == (4, 1, 3, 2, 1)


def test_the_error_rate():
    """It is that of the last minute, in steps of ten seconds."""
    traffic, size = EndpointTraffic(), ByteCount()
    assert traffic.error_rate(5.0) == 0
    for now, failed in ((0.0, True), (12.0, False), (31.0, True), (39.0, False)):
        traffic.count(size, now, failed=failed)
    assert [traffic.error_rate(now) for now in (39.0, 59.0, 60.0, 70.0, 89.0, 90.0)] == [0.5, 0.5, 1 / 3, 0.5, 0.5, 0]
    for now in range(1_000, 100_000, 10):
        traffic.count(size, now, failed=False)
    assert traffic.error_rate(100_000.0) == 0
