"""Idleness is counted from the end of the last call, whenever somebody looks and whatever was read. In virtual time."""

from random import Random
from threading import Thread

import anyio
import pytest
from hyperframe.frame import PingFrame

from orbit_net._rpc.http2 import HeaderTemplate, KeepaliveSettings, LifeSettings, ServerKeepaliveSettings
from orbit_net.net import Connection, UpkeepSettings
from orbit_net.testing import virtual_time
from support.memory import memory_pair
from support.rawpeer import OK_TRAILERS, RawPeer, request_headers
from support.settle import until

pytestmark = pytest.mark.anyio

IDLE = 100.0
REQUEST = HeaderTemplate([(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a.B/C"), (b"te", b"trailers")])
RESPONSE = HeaderTemplate([(b":status", b"200"), (b"content-type", b"application/grpc"), (b"grpc-status", b"0")])


class Watched:
    """A connection, its peer, and the time at which it was told to end; ``calls`` of a server are its requests."""

    def __init__(self, *, client, keepalive=None):
        ours, theirs = memory_pair()
        self.calls = []
        self.ended_at = None
        keepalive = keepalive or (KeepaliveSettings() if client else ServerKeepaliveSettings())
        self.connection = Connection(
            ours,
            client=client,
            upkeep=UpkeepSettings(keepalive=keepalive, life=LifeSettings(max_idle=IDLE)),
            on_request=self.calls.append,
            on_change=self._on_change,
        )
        self.peer = RawPeer(theirs)
        self._client = client
        self._next = 1

    def _on_change(self):
        over = not self.connection.lives if self._client else self.connection.wire.goaway_sent is not None
        if over and self.ended_at is None:
            self.ended_at = anyio.current_time()

    async def begin(self):
        """Say hello."""
        await (self.peer.accept() if self._client else self.peer.begin())
        await until(lambda: self.connection.ready)

    async def listen(self):
        """Read what comes, answering pings."""
        try:
            while True:
                frame = await self.peer.frame()
                if isinstance(frame, PingFrame) and "ACK" not in frame.flags:
                    await self.peer.send(PingFrame(0, frame.opaque_data, flags=["ACK"]))
        except (anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError):
            return

    async def call(self, seconds, how):
        """Hold a stream for so long; it is answered, or given up without a byte from the peer."""
        stream_id, self._next = self._next, self._next + 2
        if self._client:
            stream = self.connection.open_stream(REQUEST)
        else:
            await self.peer.send(self.peer.headers(stream_id, request_headers(), end=True))
            await until(lambda: len(self.calls) > stream_id // 2)
            stream = self.calls[stream_id // 2]
        await anyio.sleep(seconds)
        if how == "answered" and self._client:
            await self.peer.send(self.peer.headers(stream_id, [(":status", "200"), *OK_TRAILERS], end=True))
            await until(lambda: stream.ended)
        elif how == "answered":
            stream.send_trailers(RESPONSE)
        stream.release()


async def watch(watched, *calls):
    """Make the calls, ``(pause before it, its length, how it ends)``; return how long after the last the end came."""
    async with virtual_time(), anyio.create_task_group() as tasks:
        tasks.start_soon(watched.connection.run)
        await watched.begin()
        tasks.start_soon(watched.listen)
        for pause, length, how in calls:
            await anyio.sleep(pause)
            assert watched.ended_at is None
            await watched.call(length, how)
        last = anyio.current_time()
        await anyio.sleep(3 * IDLE)
        watched._on_change()
        tasks.cancel_scope.cancel()
    await watched.peer.stream.aclose()
    return watched.ended_at - last


@pytest.mark.parametrize("how", ["answered", "given up"])
@pytest.mark.parametrize("client", [True, False])
async def test_one_call(client, how):
    """A call that is under way at one look and over before the next."""
    assert await watch(Watched(client=client), (10.0, 139.0, how)) == pytest.approx(IDLE, abs=0.5)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("client", [True, False])
async def test_any_calls(client, seed):
    """Calls of any length, in any rhythm, that end in any way."""
    random = Random(seed)
    calls = [
        (random.uniform(0, 0.9 * IDLE), random.choice((0.0, 1.0, 60.0, 99.0, 250.0)), how)
        for how in random.choices(["answered", "given up"], k=8)
    ]
    assert await watch(Watched(client=client), *calls) == pytest.approx(IDLE, abs=0.5)


@pytest.mark.parametrize("client", [True, False])
async def test_no_call_at_all(client):
    """Counted from the beginning."""
    assert await watch(Watched(client=client)) == pytest.approx(IDLE, abs=0.5)


@pytest.mark.parametrize("client", [True, False])
async def test_pings_are_no_calls(client):
    """Keepalive and its answers do not keep an idle connection."""
    kind = KeepaliveSettings if client else ServerKeepaliveSettings
    watched = Watched(client=client, keepalive=kind(time=15.0, timeout=5.0, permit_without_calls=True))
    assert await watch(watched, (10.0, 50.0, "given up")) == pytest.approx(IDLE, abs=0.5)
    assert watched.connection.wire.counters.keepalives >= 5


async def test_a_call_that_is_ended_where_no_loop_runs():
    """The garbage collector may end the last call in any thread: that is no error."""
    watched = Watched(client=True)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(watched.connection.run)
        await watched.begin()
        upkeep = watched.connection._timers
        thread = Thread(target=upkeep.on_idle)
        thread.start()
        thread.join()
        assert upkeep._last_call_at == watched.connection.wire.guard.now
        tasks.cancel_scope.cancel()
    await watched.peer.stream.aclose()


@pytest.mark.parametrize("client", [True, False])
async def test_overlapping_calls(client):
    """Only the end of the last one counts, and only when no other is open."""
    watched = Watched(client=client)
    async with virtual_time(), anyio.create_task_group() as tasks:
        tasks.start_soon(watched.connection.run)
        await watched.begin()
        tasks.start_soon(watched.listen)
        began = anyio.current_time()
        async with anyio.create_task_group() as calls:
            for length in (30.0, 170.0, 75.0):
                calls.start_soon(watched.call, length, "given up")
                await anyio.sleep(1.0)
        await anyio.sleep(3 * IDLE)
        watched._on_change()
        tasks.cancel_scope.cancel()
    await watched.peer.stream.aclose()
    assert watched.ended_at - began == pytest.approx(171.0 + IDLE, abs=0.5)
