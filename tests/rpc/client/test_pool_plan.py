"""The pool's decision, from a picture of its connections."""

import pytest

from orbit_net._rpc.client.pool.plan import ConnectionLoad, Plan, plan
from orbit_net._rpc.client.pool.traffic import ByteCount, EndpointTraffic
from orbit_net.client import CallTally
from orbit_net.status import Status

HOUR = 3_600.0


def one(active, capacity=2, created=0.0, last_used=0.0):
    """Return a connection."""
    return ConnectionLoad(active, capacity, created, last_used)


@pytest.mark.parametrize(
    ("connections", "expected"),
    [
        ([], Plan((), 0)),
        ([one(0)], Plan((), 0)),
        ([one(1)], Plan((), 0)),
        ([one(2)], Plan((), 1)),
        ([one(2), one(1)], Plan((), 1)),
        ([one(1), one(0)], Plan((), 0)),
        ([one(2), one(2)], Plan((), 2)),
        ([one(2), one(3), one(2)], Plan((), 0)),
        ([one(4), one(3), one(5)], Plan((), 1)),
        ([one(0, capacity=0)], Plan((), 1)),
    ],
)
def test_a_call(connections, expected):
    """It goes to the first connection with room, else to a new one, else, at the limit, to the least busy."""
    assert plan(connections, 1.0, limit=3, max_age=HOUR, call=True) == expected


def test_age():
    """A connection over its age is closed when idle, and otherwise takes no more calls; the limit is for others."""
    connections = [one(0), one(1), one(0, created=10.0)]
    assert plan(connections, HOUR, limit=1, max_age=HOUR, call=True) == Plan((0,), 2)
    assert plan(connections[:2], HOUR, limit=1, max_age=HOUR, call=True) == Plan((0,), 2)
    assert plan(connections, HOUR - 1, limit=1, max_age=HOUR) == Plan(())


def test_idleness():
    """What has had no calls for long enough is closed, what has calls is not."""
    connections = [one(0, last_used=5.0), one(1, last_used=0.0), one(0, last_used=6.0)]
    assert plan(connections, 15.0, limit=3, max_age=HOUR, max_idle=10.0) == Plan((0,))
    assert plan(connections, 15.0, limit=3, max_age=HOUR, max_idle=0.0) == Plan((0, 2))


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
