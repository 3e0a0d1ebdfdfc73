"""Virtual time: hours pass in no time, in their order."""

import math
import sys
import time
from datetime import timedelta

import anyio
import pytest

from orbit_net._rpc.http2.keepalive import Keepalive, KeepaliveAction
from orbit_net.client import BackoffPolicy, Channel, ChannelSettings, KeepaliveSettings
from orbit_net.errors import ConfigurationError, ConnectError, RpcError
from orbit_net.status import Status
from orbit_net.testing import ChannelFor, FaultyStream, Pause, VirtualClock, virtual_time
from support.echo import Echo, EchoStub, RawCodec

pytestmark = pytest.mark.anyio

HOUR = 3_600.0


@pytest.fixture
def no_real_time():
    """Fails a test that takes long in real time."""
    began = time.monotonic()
    yield
    assert time.monotonic() - began < 10


class Sleepy(Echo):
    """Answers after an hour."""

    async def unary(self, request):
        await anyio.sleep(HOUR)
        return request


async def test_sleeps_take_no_time(no_real_time):
    """Tasks that sleep wake up in the order of their times, and the clock says what they slept."""
    order = []

    async def sleep(hours):
        await anyio.sleep(hours * HOUR)
        order.append((hours, round((anyio.current_time() - began) / HOUR)))

    async with virtual_time():
        began = anyio.current_time()
        async with anyio.create_task_group() as tasks:
            for hours in (3, 1, 2):
                tasks.start_soon(sleep, hours)
    assert order == [(1, 1), (2, 2), (3, 3)]


async def test_time_stands_still_while_a_task_runs():
    """A busy machine is late for nothing."""
    async with virtual_time():
        began = anyio.current_time()
        time.sleep(0.02)  # a task that takes long
        await anyio.lowlevel.checkpoint()
        assert anyio.current_time() == began
        await anyio.sleep(0.01)
        assert anyio.current_time() - began == pytest.approx(0.01, abs=1e-6)


async def test_seconds_pass_without_rounding():
    """Though the clock passes powers of two, at each of which a float loses one more of its last bits."""
    async with virtual_time():
        first = math.frexp(anyio.current_time() + 10)[1]
        for power in range(first, 28):
            await anyio.sleep(2**power - math.ceil(anyio.current_time()) - 1)
            began = anyio.current_time()
            await anyio.sleep(5.25)
            assert anyio.current_time() - began == 5.25


@pytest.mark.slow
async def test_deadlines_of_calls(no_real_time):
    """A call that takes an hour is answered, unless it has half an hour only."""
    async with virtual_time(), ChannelFor([Sleepy()], RawCodec()) as channel:
        stub = EchoStub(channel)
        began = anyio.current_time()
        assert await stub.unary(b"x", timeout=2 * HOUR) == b"x"
        assert anyio.current_time() - began == pytest.approx(HOUR, abs=1)
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"x", timeout=HOUR / 2)
        assert caught.value.status is Status.DEADLINE_EXCEEDED
        assert anyio.current_time() - began == pytest.approx(1.5 * HOUR, abs=1)


async def test_backoff_of_connections(no_real_time):
    """A channel comes back after backoffs of minutes."""
    attempts = []

    async def connector():
        attempts.append(anyio.current_time())
        raise ConnectError("not today")

    settings = ChannelSettings(backoff=BackoffPolicy(initial=60.0, maximum=600.0, multiplier=2.0, jitter=0.0))
    async with (
        virtual_time(),
        Channel("memory:1", connector=connector, codec=RawCodec(), settings=settings) as channel,
    ):
        with anyio.move_on_after(1_000):
            await EchoStub(channel).having(wait_for_ready=True).unary(b"x")
    assert [round(attempt - attempts[0]) for attempt in attempts] == [0, 60, 180, 420, 900]


async def test_keepalive_finds_a_dead_line(no_real_time):
    """A line that goes silent is noticed by the ping that nobody answers, a minute later by the clock."""
    settings = ChannelSettings(keepalive=KeepaliveSettings(time=40.0, timeout=20.0))
    site = ChannelFor([Echo()], RawCodec(), wrap=FaultyStream)
    async with site as channel:
        await EchoStub(channel).unary(b"x")
        [link] = site.connector.links
    silent = Pause(link.received, until=anyio.Event())  # after the same bytes, between two frames
    async with virtual_time():
        site = ChannelFor(
            [Echo()], RawCodec(), settings=settings, wrap=lambda stream: FaultyStream(stream, receive=[silent])
        )
        async with site as channel:
            stub = EchoStub(channel)
            await stub.unary(b"x")
            began = anyio.current_time()
            with pytest.raises(RpcError, match="keepalive"):
                await stub.unary(b"x")
            assert anyio.current_time() - began == pytest.approx(60.0, abs=1)


async def test_time_does_not_go_back():
    """After the block the clock goes on from where it was, at its usual speed."""
    async with virtual_time():
        await anyio.sleep(HOUR)
        inside = anyio.current_time()
    assert anyio.current_time() >= inside
    async with virtual_time():
        await anyio.sleep(HOUR)
        assert anyio.current_time() - inside >= HOUR


async def test_who_waits_for_the_last_bit_of_a_deadline_comes_to_its_end():
    """However little is left, and though another one waits for the same, one step of the loop behind."""
    rounds = 0

    async def wait(steps):
        nonlocal rounds
        until = math.nextafter(began + 1, math.inf)
        await anyio.sleep_until(began + 1)
        for _ in range(steps):
            await anyio.lowlevel.checkpoint()
        while until - anyio.current_time() > 0:
            rounds += 1
            assert rounds < 100
            await anyio.sleep(until - anyio.current_time())

    async with virtual_time():
        began = anyio.current_time()
        async with anyio.create_task_group() as tasks:
            for steps in range(4):
                tasks.start_soon(wait, steps)


async def test_patience_for_threads():
    """With patience, what happens in real time comes first."""
    async with virtual_time(patience=5.0):
        with anyio.move_on_after(HOUR) as scope:
            await anyio.to_thread.run_sync(time.sleep, 0.05, abandon_on_cancel=True)
        assert not scope.cancelled_caught


@pytest.mark.parametrize("anyio_backend", ["trio"])
async def test_trio_with_its_own_clock(anyio_backend, no_real_time):
    """It was not started with a clock that can jump, and gets one; what was due before is due when it was."""
    with anyio.move_on_after(2 * HOUR) as scope:
        before = anyio.current_time()
        async with virtual_time():
            assert 0 <= anyio.current_time() - before < 10
            await anyio.sleep(HOUR)
            assert not scope.cancel_called
            await anyio.sleep(HOUR)
    assert scope.cancelled_caught
    after = anyio.current_time()
    await anyio.sleep(0.01)  # in real time again
    assert anyio.current_time() > after


async def test_one_block_in_another(no_real_time):
    """Time goes on in the outer one from where the inner one has left it."""
    async with virtual_time():
        began = anyio.current_time()
        await anyio.sleep(HOUR)
        async with virtual_time(patience=0.001):
            await anyio.sleep(HOUR)
        await anyio.sleep(HOUR)
        assert round((anyio.current_time() - began) / HOUR, 6) == 3


async def test_many_blocks_on_one_loop():
    """As the tests of a session have that share one: the clock costs no more after them."""
    began = anyio.current_time()
    for _ in range(sys.getrecursionlimit()):
        async with virtual_time():
            await anyio.sleep(1)
    assert anyio.current_time() - began >= sys.getrecursionlimit()


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_a_foreign_loop(anyio_backend, monkeypatch):
    """A loop without a selector of its own is refused."""
    import asyncio

    class Foreign:
        call_soon_threadsafe = None

    monkeypatch.setattr("anyio.lowlevel.current_token", Foreign)
    with pytest.raises(ConfigurationError, match="does not support Foreign"):
        async with virtual_time():
            pass
    assert asyncio.get_running_loop().time()


def test_a_clock_for_what_takes_its_time():
    """A clock that stands still drives the pure policies."""
    clock = VirtualClock(100.0)
    policy = Keepalive(10.0, 20.0, without_calls=True)
    assert policy.act(clock(), 100.0, calls=True) is KeepaliveAction.NOTHING
    assert clock.advance(10.0) == 110.0
    assert policy.act(clock(), 100.0, calls=True) is KeepaliveAction.PING
    clock.advance(timedelta(seconds=20))
    assert policy.act(clock(), 100.0, calls=True) is KeepaliveAction.CLOSE
    assert repr(clock) == "<VirtualClock at 130 s>"
    with pytest.raises(ConfigurationError, match="the time to pass is -1"):
        clock.advance(-1)
