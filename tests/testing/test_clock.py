"""Virtual time."""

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
    """Fails a test that has waited in real time. Each such test waits for a virtual minute or more."""
    began = time.monotonic()
    yield
    assert time.monotonic() - began < 60


class Sleepy(Echo):
    """Answers after an hour."""

    async def unary(self, request):
        await anyio.sleep(HOUR)
        return request


async def test_virtual_sleeps_wake_in_order_without_real_delay(no_real_time):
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


async def test_virtual_time_does_not_advance_while_a_task_runs():
    async with virtual_time():
        began = anyio.current_time()
        time.sleep(0.02)  # a task that takes long
        await anyio.lowlevel.checkpoint()
        assert anyio.current_time() == began
        await anyio.sleep(0.01)
        assert anyio.current_time() - began == pytest.approx(0.01, abs=1e-6)


async def test_virtual_sleep_is_exact_at_large_clock_values():
    """Though the clock passes powers of two, at each of which a float loses one more of its last bits."""
    async with virtual_time():
        first = math.frexp(anyio.current_time() + 10)[1]
        for power in range(first, 28):
            await anyio.sleep(2**power - math.ceil(anyio.current_time()) - 1)
            began = anyio.current_time()
            await anyio.sleep(5.25)
            assert anyio.current_time() - began == 5.25


@pytest.mark.slow
async def test_call_deadlines_follow_virtual_time(no_real_time):
    async with virtual_time(), ChannelFor([Sleepy()], RawCodec()) as channel:
        stub = EchoStub(channel)
        began = anyio.current_time()
        assert await stub.unary(b"x", timeout=2 * HOUR) == b"x"
        assert anyio.current_time() - began == pytest.approx(HOUR, abs=1)
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"x", timeout=HOUR / 2)
        assert caught.value.status is Status.DEADLINE_EXCEEDED
        assert anyio.current_time() - began == pytest.approx(1.5 * HOUR, abs=1)


async def test_reconnect_backoff_follows_virtual_time(no_real_time):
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
            await EchoStub(channel).with_options(wait_for_ready=True).unary(b"x")
    assert [round(attempt - attempts[0]) for attempt in attempts] == [0, 60, 180, 420, 900]


async def test_keepalive_detects_a_dead_connection_in_virtual_time(no_real_time):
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


async def test_clock_does_not_go_back_after_a_virtual_time_block():
    async with virtual_time():
        await anyio.sleep(HOUR)
        inside = anyio.current_time()
    assert anyio.current_time() >= inside
    async with virtual_time():
        await anyio.sleep(HOUR)
        assert anyio.current_time() - inside >= HOUR


async def test_virtual_time_reaches_a_deadline_one_float_step_away():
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


async def test_virtual_clock_can_wait_for_worker_threads_before_skipping_ahead():
    async with virtual_time(patience=5.0):
        with anyio.move_on_after(HOUR) as scope:
            await anyio.to_thread.run_sync(time.sleep, 0.05, abandon_on_cancel=True)
        assert not scope.cancelled_caught


@pytest.mark.parametrize("anyio_backend", ["trio"])
async def test_virtual_time_replaces_trios_clock_and_keeps_earlier_deadlines(anyio_backend, no_real_time):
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


async def test_nested_virtual_time_blocks_share_one_clock(no_real_time):
    async with virtual_time():
        began = anyio.current_time()
        await anyio.sleep(HOUR)
        async with virtual_time(patience=0.001):
            await anyio.sleep(HOUR)
        await anyio.sleep(HOUR)
        assert round((anyio.current_time() - began) / HOUR, 6) == 3


async def test_many_virtual_time_blocks_on_one_loop_do_not_overflow_the_stack():
    began = anyio.current_time()
    for _ in range(sys.getrecursionlimit()):
        async with virtual_time():
            await anyio.sleep(1)
    assert anyio.current_time() - began >= sys.getrecursionlimit()


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_virtual_time_rejects_an_unsupported_event_loop(anyio_backend, monkeypatch):
    import asyncio

    class Foreign:
        call_soon_threadsafe = None

    monkeypatch.setattr("anyio.lowlevel.current_token", Foreign)
    with pytest.raises(ConfigurationError, match="does not support Foreign"):
        async with virtual_time():
            pass
    assert asyncio.get_running_loop().time()


def test_virtual_clock_advances_only_on_request_and_never_backwards():
    clock = VirtualClock(100.0)
    policy = Keepalive(10.0, 20.0, without_calls=True)
    assert policy.act(clock(), 100.0, calls=True) is KeepaliveAction.NOTHING
    assert clock.advance(10.0) == 110.0
    assert policy.act(clock(), 100.0, calls=True) is KeepaliveAction.PING
    clock.advance(timedelta(seconds=20))
    assert policy.act(clock(), 100.0, calls=True) is KeepaliveAction.CLOSE
    assert "130" in repr(clock)
    with pytest.raises(ConfigurationError, match="the time to pass is -1"):
        clock.advance(-1)
