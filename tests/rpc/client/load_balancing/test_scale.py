"""Pick time and memory with ten thousand subchannels."""

import gc
import re
from contextlib import asynccontextmanager
from random import Random

import pytest

from orbit_net._rpc.client.balancer.policies.ring_hash import Ring, RingHashPicker, RingHashPolicy
from orbit_net.client import (
    Channel,
    Connectivity,
    FailurePercentage,
    LeastRequest,
    OutlierDetection,
    Resolution,
    ResolvedEndpoint,
    RingHash,
    RoundRobin,
    WeightedRoundRobin,
)
from orbit_net.errors import ConnectError
from orbit_net.net import TcpAddress
from support.cpu_limits import Stopwatch, best, traced, within
from support.settle import stand_still

pytestmark = [pytest.mark.anyio, pytest.mark.stress]

MANY = 10_000
POLICIES = {
    "round_robin": RoundRobin(),
    "weighted_round_robin": WeightedRoundRobin(),
    "least_request": LeastRequest(),
    "ring_hash": RingHash(min_ring_size=20_000, max_ring_size=40_000),
    "outlier_detection": OutlierDetection(),
}


class Nothing:
    """A task group that runs nothing."""

    def start_soon(self, *args):
        pass


class Open:
    """A connection that has room."""

    can_open = True
    open_streams = 3


class Call:
    """A call that counts its beginnings."""

    wait_for_ready = False
    fields = ()
    stream = None
    tried = ()

    def __init__(self, key):
        self.hash_key = key
        self.begun = 0

    def begin(self, connection):
        self.begun += 1

    def refuse(self, error):
        raise error


def endpoints(count):
    """Return that many servers of several weights."""
    return [
        ResolvedEndpoint(addresses=(TcpAddress(f"10.{n >> 16}.{n >> 8 & 255}.{n & 255}", 50051),), weight=1 + n % 3)
        for n in range(count)
    ]


class Never:
    """A resolver that is not asked."""

    authority = "x"


@asynccontextmanager
async def simulated(balancing, count):
    """Give the balancer of a channel with ``count`` servers that are connected, or seem to be."""
    channel = Channel("x", resolver=Never(), balancing=balancing, random=Random(1))
    balancer = channel.transport
    balancer._tasks = Nothing()
    balancer._pool.attach(Nothing())
    balancer.on_resolution(Resolution(endpoints=endpoints(count)))
    for subchannel in balancer.subchannels:
        subchannel._queue.connections = (Open(),)
        subchannel.state = Connectivity.READY
    assert len(balancer.backends.ready) == count
    yield balancer


def cost(submit, calls):
    """Return the microseconds of one call, in the best of seven rounds."""

    def work():
        for call in calls:
            submit(call)

    return best(work, 7) / len(calls) * 1e6


@pytest.mark.parametrize("name", POLICIES)
async def test_balancer_submit_takes_under_20_microseconds_with_10000_backends(name):
    costs = {}
    for count in (10, MANY):
        async with simulated(POLICIES[name], count) as balancer:
            calls = [Call(b"user-%d" % number) for number in range(2_000)]
            balancer.submit(Call(b"the first pick looks who is ready"))
            costs[count] = cost(balancer.submit, calls)
            assert {call.begun for call in calls} == {7}
    print(name, {count: round(value, 2) for count, value in costs.items()}, "µs")
    assert within(max(costs.values()), 20), costs


@pytest.mark.cpython
async def test_idle_subchannel_uses_less_than_2_kib():
    listed = endpoints(MANY)
    channel = Channel("x", resolver=Never(), balancing=RingHash(), random=Random(1))
    channel.transport._tasks = Nothing()
    channel.transport._pool.attach(Nothing())
    channel.transport.on_resolution(Resolution(endpoints=listed[:10]))
    gc.collect()
    with traced() as memory:
        channel.transport.on_resolution(Resolution(endpoints=listed))
        gc.collect()
        size, _ = memory()
    each = size / MANY
    print(f"{each:.0f} bytes for each of {MANY} idle subchannels")
    assert len(channel.transport.subchannels) == MANY
    assert all(one.state is Connectivity.IDLE for one in channel.transport.subchannels)
    assert each < 2_048


async def test_call_is_rejected_quickly_and_briefly_when_10000_backends_fail():
    async with simulated(RingHash(min_ring_size=1_024, max_ring_size=MANY), MANY) as balancer:
        for subchannel in balancer.subchannels:
            subchannel._queue.connections = ()
            subchannel.state = Connectivity.TRANSIENT_FAILURE
        assert balancer.state is Connectivity.TRANSIENT_FAILURE
        refused = []

        class Refused(Call):
            def refuse(self, error):
                refused.append(str(error))

        with Stopwatch() as watch:
            balancer.submit(Refused(b"x"))
        assert within(watch.seconds, 0.05)
        assert re.search(r"10000 backends.*10\.0\.0\.0:50051", refused[0])
        assert len(refused[0]) < 300
        text = repr(balancer)
        assert text.endswith(" and 9984 more>")
        assert len(text) < 2_000


def idle(balancing, count):
    """Return the balancer of a channel that has not resolved anything, and what it will be told."""
    channel = Channel("x", resolver=Never(), balancing=balancing, random=Random(1))
    balancer = channel.transport
    balancer._tasks = Nothing()
    balancer._pool.attach(Nothing())
    return balancer, Resolution(endpoints=endpoints(count))


def ready(subchannel):
    """Have a connection, or seem to."""
    subchannel._queue.connections = (Open(),)
    subchannel.state = Connectivity.READY
    subchannel._serve_queue()


def counted(monkeypatch, owner, name, *, seconds=0.0):
    """Return a list that gets an item for each call of a method. Each call takes ``seconds`` of virtual time."""
    calls, method = [], getattr(owner, name)

    def counting(*args, **kwargs):
        calls.append(None)
        if seconds:
            stand_still(seconds)
        return method(*args, **kwargs)

    monkeypatch.setattr(owner, name, counting)
    return calls


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("rebuild_seconds", [0.0, 1.0])
async def test_thousands_of_queued_calls_each_start_once_as_backends_connect(monkeypatch, rebuild_seconds):
    """A backend's state change neither picks for all calls again nor rebuilds the picker, however slow a rebuild is."""
    rings = counted(monkeypatch, Ring, "of")
    rebuilds = counted(monkeypatch, RingHashPolicy, "update_state", seconds=rebuild_seconds)
    picks = counted(monkeypatch, RingHashPicker, "pick")
    balancer, resolution = idle(RingHash(max_ring_size=40_000), 3_000)
    calls = [Call(b"user-%d" % number) for number in range(3_000)]
    with Stopwatch() as watch:
        for call in calls:
            balancer.submit(call)
        assert len(balancer._pick_queue) == 3_000
        balancer.on_resolution(resolution)
        connecting = [one for one in balancer.subchannels if one.state is Connectivity.CONNECTING]
        assert 1_000 < len(connecting) < 3_000
        assert not any(call.begun for call in calls)
        balancer.on_resolution(resolution)
        for subchannel in connecting[:100]:
            ready(subchannel)
        assert 100 <= sum(call.begun for call in calls) < 3_000
        for number, subchannel in enumerate(connecting[100:200]):
            subchannel.state = Connectivity.TRANSIENT_FAILURE
            subchannel._queue.refuse(ConnectError("gone"))
            assert balancer.state is Connectivity.READY, number
        for subchannel in balancer.subchannels:
            if subchannel.state is Connectivity.CONNECTING:
                ready(subchannel)
    print(f"{watch.seconds:.2f} s, {len(picks)} picks, {len(rebuilds)} rebuilds")
    assert {call.begun for call in calls} == {1}
    assert not len(balancer._pick_queue)
    assert not len(balancer._stream_queues)
    assert len(rings) == 1
    assert len(rebuilds) < 10
    assert len(calls) <= len(picks) < 2 * len(calls)
    assert within(watch.seconds, 5)


async def test_ring_hash_pick_stays_fast_when_nearly_all_backends_fail():
    async with simulated(RingHash(max_ring_size=40_000), MANY) as balancer:
        for subchannel in balancer.subchannels[:-2]:
            subchannel._queue.connections = ()
            subchannel.state = Connectivity.TRANSIENT_FAILURE
        calls = [Call(b"user-%d" % number) for number in range(2_000)]
        balancer.submit(calls[0])
        each = cost(balancer.submit, calls[1:])
        print(f"{each:.1f} µs")
        assert within(each, 20)


@pytest.mark.parametrize("balancing", [RoundRobin(), WeightedRoundRobin(), LeastRequest()])
async def test_picks_stay_fast_while_thousands_of_backends_connect(balancing):
    """A call between any two connections that are made does not have the policy look at all of them each time."""
    balancer, resolution = idle(balancing, MANY)
    balancer.on_resolution(resolution)
    with Stopwatch() as watch:
        calls = [Call(None) for _ in range(MANY)]
        for call, subchannel in zip(calls, balancer.subchannels, strict=True):
            balancer.submit(call)
            ready(subchannel)
    print(f"{watch.seconds:.2f} s for {MANY} servers")
    assert {call.begun for call in calls} == {1}
    assert within(watch.seconds, 5)
    lost = balancer.subchannels[::2]
    for subchannel in lost:
        subchannel._queue.connections = ()
        subchannel.state = Connectivity.IDLE
    calls = [Call(None) for _ in range(1_000)]
    for call in calls:
        balancer.submit(call)
    assert {call.begun for call in calls} == {1}, "none was given to a server that is lost"


class Limited:
    """A connection that takes ``limit`` calls at a time, and keeps them in the order in which they began."""

    usable = True

    def __init__(self, limit):
        self.limit = limit
        self.calls = []

    @property
    def open_streams(self):
        return len(self.calls)

    @property
    def can_open(self):
        return len(self.calls) < self.limit


class Kept(Call):
    """A call that its connection keeps; ``number`` is its place in the order of asking."""

    def __init__(self, number, begun):
        super().__init__(b"user-%d" % number)
        self.number = number
        self._all = begun

    def begin(self, connection):
        super().begin(connection)
        connection.calls.append(self)
        self._all.append(self)


WAITING = {**POLICIES, "ring_hash": RingHash()}


async def queue_for_streams(name):
    """Queue 10,000 calls for 100 streams, check the order in which they start, and return the microseconds of each."""
    async with simulated(WAITING[name], 10) as balancer:
        servers = [Limited(10) for _ in balancer.subchannels]
        for subchannel, server in zip(balancer.subchannels, servers, strict=True):
            subchannel._queue.connections = (server,)
        begun, order = [], {server: [] for server in servers}
        calls = [Kept(number, begun) for number in range(MANY)]
        with Stopwatch() as watch:
            for call in calls:
                balancer.submit(call)
            assert len(begun) <= 100
            assert len(balancer._stream_queues) == MANY - len(begun)
            while any(server.calls for server in servers):
                for subchannel, server in zip(balancer.subchannels, servers, strict=True):
                    if server.calls:
                        order[server].append(server.calls.pop(0).number)
                        subchannel._on_change()
        each = watch.seconds / MANY * 1e6
        late = max(abs(place - call.number) for place, call in enumerate(begun))
        print(f"{name}: {each:.1f} µs a call; out of order by {late} at most")
        assert {call.begun for call in calls} == {1}
        assert all(numbers == sorted(numbers) for numbers in order.values())
        assert not len(balancer._stream_queues)
        return each


@pytest.mark.parametrize("name", WAITING)
async def test_ten_thousand_calls_queued_for_streams_start_cheaply_in_fifo_order(name):
    assert within(min([await queue_for_streams(name) for _ in range(3)]), 40)


async def test_withdrawing_one_of_10000_queued_calls_takes_under_20_microseconds():
    async with simulated(RoundRobin(), 10) as balancer:
        for subchannel in balancer.subchannels:
            subchannel._queue.connections = (Limited(0),)
        calls = [Call(None) for _ in range(MANY)]
        for call in calls:
            balancer.submit(call)
        with Stopwatch() as watch:
            for call in calls:
                balancer.withdraw(call)
        each = watch.seconds / MANY * 1e6
        print(f"{each:.1f} µs a call")
        assert not len(balancer._stream_queues)
        assert not any(subchannel.waiting for subchannel in balancer.subchannels)
        assert within(each, 20)


async def test_outlier_detection_sweeps_10000_backends_within_a_second():
    """A sweep over 10,000 servers of which half are bad looks at each a few times."""
    async with simulated(OutlierDetection(success_rate=None, failure_percentage=FailurePercentage()), MANY) as balancer:
        for number, backend in enumerate(balancer.backends):
            for _ in range(50):
                backend.record.count(ok=number % 2 == 0)
        with Stopwatch() as watch:
            balancer.backends.sweep(10.0)
        assert sum(backend.ejected for backend in balancer.backends) == MANY // 10
        print(f"{watch.seconds * 1e3:.0f} ms")
        assert within(watch.seconds, 1)
