"""Connection timers in virtual time: keepalive, idleness, age, peer timeouts, and tasks of idle connections."""

import re
import sys
import time
from contextvars import ContextVar
from random import Random
from threading import Thread

import anyio
import pytest
from hyperframe.frame import GoAwayFrame, HeadersFrame, PingFrame, RstStreamFrame, SettingsFrame

from orbit_net._rpc.http2 import (
    ConnectionAgeSettings,
    HeaderTemplate,
    KeepaliveSettings,
    PeerTimeoutSettings,
    ServerKeepaliveSettings,
)
from orbit_net._rpc.transport.connection_timers import ConnectionTimers
from orbit_net.net import Connection, UpkeepSettings
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.memory import memory_pair
from support.rawpeer import OK_TRAILERS, PREFACE, RawPeer, request_headers
from support.settle import turns, until

pytestmark = pytest.mark.anyio

REQUEST = HeaderTemplate([(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a.B/C"), (b"te", b"trailers")])
RESPONSE = HeaderTemplate([(b":status", b"200"), (b"content-type", b"application/grpc")])
SERVER = ServerKeepaliveSettings()

IDLE = 100.0
TRAILERS_ONLY = HeaderTemplate([(b":status", b"200"), (b"content-type", b"application/grpc"), (b"grpc-status", b"0")])
REST = 60.0
whose: ContextVar[str] = ContextVar("whose", default="nobody's")


@pytest.fixture
async def link():
    """Make ``(connection, peer)`` pairs in a task group that is cancelled at the end."""
    peers = []
    async with virtual_time(), anyio.create_task_group() as tasks:

        def make(*, client, **options):
            settings = options.pop("settings", None)
            ours, theirs = memory_pair()
            upkeep = UpkeepSettings(**options)
            connection = Connection(ours, client=client, settings=settings, upkeep=upkeep, on_request=requests.append)
            tasks.start_soon(connection.run)
            peers.append(RawPeer(theirs))
            return connection, peers[-1]

        requests = []
        make.requests = requests
        yield make
        tasks.cancel_scope.cancel()
    for peer in peers:
        await peer.stream.aclose()


async def started(connection, peer):
    """Say hello as the other side."""
    if connection.wire.client:
        await peer.accept()
    else:
        await peer.begin()
    await until(lambda: connection.ready and connection.wire.state.settings_acknowledged)


async def next_ping(peer):
    """Return the next PING that is a question."""
    while True:
        frame = await peer.frame()
        if isinstance(frame, PingFrame) and "ACK" not in frame.flags:
            return frame


async def test_a_ping_without_an_answer_ends_the_connection(link):
    """Calls end with UNAVAILABLE and a text that begins with keepalive; the GOAWAY is flushed."""
    connection, peer = link(client=True, keepalive=KeepaliveSettings(time=10, timeout=20))
    await started(connection, peer)
    stream = connection.open_stream(REQUEST)
    await next_ping(peer)
    assert connection.wire.counters.keepalives == 1
    await anyio.sleep(25)
    assert stream.failure.status is Status.UNAVAILABLE
    assert re.search(r"^keepalive.*20 s", stream.failure.message)
    assert str(connection.error) == stream.failure.message
    assert not connection.usable
    assert (await peer.read(GoAwayFrame)).additional_data == b"keepalive_timeout"
    stream.release()


async def test_acked_keepalive_pings_keep_the_connection_open(link):
    connection, peer = link(client=True, keepalive=KeepaliveSettings(time=10, timeout=100))
    await started(connection, peer)
    stream = connection.open_stream(REQUEST)
    for _ in range(5):
        ping = await next_ping(peer)
        await peer.send(PingFrame(0, ping.opaque_data, flags=["ACK"]))
    assert connection.usable
    assert stream.failure is None
    stream.release()


async def test_no_ping_before_the_first_call(link):
    """Keepalive sleeps without calls, and a call wakes it at once, not at the next look."""
    connection, peer = link(client=True, keepalive=KeepaliveSettings(time=10, timeout=100))
    await started(connection, peer)
    await anyio.sleep(100)
    assert not connection.wire.wants_write
    stream = connection.open_stream(REQUEST)
    before = anyio.current_time()
    await next_ping(peer)
    assert anyio.current_time() - before < 15
    assert not any(isinstance(frame, PingFrame) for frame in peer.seen[:-1])
    stream.release()


async def test_client_pings_without_calls_when_permitted(link):
    connection, peer = link(client=True, keepalive=KeepaliveSettings(time=10, permit_without_calls=True))
    await started(connection, peer)
    await next_ping(peer)
    assert connection.open_streams == 0


async def test_server_keepalive_closes_an_unresponsive_idle_connection(link):
    """With calls or without (gRFC A9)."""
    connection, peer = link(client=False, keepalive=ServerKeepaliveSettings(time=10, timeout=20))
    await started(connection, peer)
    await next_ping(peer)
    await connection.wait_closed()
    assert str(connection.error).startswith("keepalive: ")


async def test_idle_client_closes_with_a_graceful_goaway(link):
    connection, peer = link(client=True, life=ConnectionAgeSettings(max_idle=20))
    await started(connection, peer)
    goaway = await peer.read(GoAwayFrame)
    assert (goaway.error_code, goaway.additional_data) == (0, b"max_idle")
    await peer.stream.aclose()
    await connection.wait_closed()
    assert connection.error is None


async def test_client_connection_with_an_open_call_does_not_hit_the_idle_timeout(link):
    """However long a call is silent; idleness begins with its end."""
    connection, peer = link(client=True, life=ConnectionAgeSettings(max_idle=50))
    stream = connection.open_stream(REQUEST)
    await started(connection, peer)
    await anyio.sleep(200)  # four times the limit
    assert connection.usable
    stream.release()
    await peer.read(GoAwayFrame)
    assert not connection.usable


async def test_server_drains_a_connection_at_max_idle(link):
    connection, peer = link(client=False, keepalive=SERVER, life=ConnectionAgeSettings(max_idle=20))
    await started(connection, peer)
    first, last = await peer.read(GoAwayFrame), await peer.read(GoAwayFrame)
    assert (first.last_stream_id, first.additional_data) == (2**31 - 1, b"max_idle")
    assert (last.last_stream_id, last.additional_data) == (0, b"max_idle")
    await peer.until_closed()


async def test_idleness_of_a_server_begins_when_the_last_call_has_ended(link):
    """Not with its last byte read."""
    connection, peer = link(client=False, keepalive=SERVER, life=ConnectionAgeSettings(max_idle=100))
    await started(connection, peer)
    await peer.send(peer.headers(1, request_headers(), end=True))
    await until(lambda: link.requests)
    await anyio.sleep(300)  # the handler's work: three times the limit
    assert connection.usable
    before = anyio.current_time()
    link.requests[0].send_trailers(RESPONSE)
    link.requests[0].release()
    await peer.read(GoAwayFrame)
    assert anyio.current_time() - before >= 100


async def test_connection_at_max_age_lets_its_calls_finish(link):
    connection, peer = link(client=False, keepalive=SERVER, life=ConnectionAgeSettings(max_age=20))
    await started(connection, peer)
    await peer.send(peer.headers(1, request_headers(), end=True))
    assert (await peer.read(GoAwayFrame)).additional_data == b"max_age"
    assert (await peer.read(GoAwayFrame)).last_stream_id == 1
    [stream] = link.requests
    assert stream.failure is None
    stream.send_trailers(RESPONSE)
    stream.release()
    await peer.until_closed()
    assert connection.error is None


async def test_calls_open_after_the_age_grace_fail_as_unavailable(link):
    connection, peer = link(client=False, keepalive=SERVER, life=ConnectionAgeSettings(max_age=20, age_grace=50))
    await started(connection, peer)
    await peer.send(peer.headers(1, request_headers()))
    await peer.read(GoAwayFrame)
    assert (await peer.read(GoAwayFrame)).last_stream_id == 1
    [stream] = link.requests
    await anyio.sleep(55)
    assert not connection.lives
    assert stream.failure.status is Status.UNAVAILABLE
    assert "maximum age" in stream.failure.message
    stream.release()


async def test_a_drain_ends_without_an_answer_to_its_ping(link):
    """The client may be gone: the second GOAWAY follows anyway."""
    connection, peer = link(client=False, keepalive=SERVER)
    await started(connection, peer)
    connection.drain()
    frames = await peer.until_closed()
    assert [frame.last_stream_id for frame in frames if isinstance(frame, GoAwayFrame)] == [2**31 - 1, 0]


async def test_silent_peer_gets_goaway_after_the_handshake_timeout(link):
    connection, peer = link(client=False, keepalive=SERVER, patience=PeerTimeoutSettings(handshake=10))
    frames = await peer.until_closed()
    assert frames[-1].additional_data == b"no SETTINGS within 10 s"
    assert "no SETTINGS" in str(connection.error)


@pytest.mark.slow
@pytest.mark.parametrize("begun", range(6))
@pytest.mark.parametrize("chunks", [1, 12])
async def test_pending_input_is_read_before_timing_out_after_a_local_stall(chunks, begun):
    """What came in time counts, however late it is read: a handler computed, or the whole machine slept."""
    ours, theirs = memory_pair()
    peer = RawPeer(theirs)
    upkeep = UpkeepSettings(keepalive=SERVER, patience=PeerTimeoutSettings(handshake=0.05))
    connection = Connection(ours, client=False, upkeep=upkeep)
    hello = PREFACE + peer.settings().serialize()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(connection.run)
        await turns(begun)
        for place in range(chunks):
            part = hello[len(hello) * place // chunks : len(hello) * (place + 1) // chunks]
            peer.stream.send_stream.send_nowait(part)
        time.sleep(0.1)
        await until(lambda: connection.ready or connection.error is not None)
        assert connection.error is None
        tasks.cancel_scope.cancel()
    await peer.stream.aclose()


@pytest.mark.parametrize("begun", [False, True])
async def test_goaway_is_flushed_despite_a_local_stall_past_the_flush_timeout(begun, monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.transport.connection_timers._FLUSH", 0.01)
    ours, theirs = memory_pair()
    peer = RawPeer(theirs)
    async with theirs, anyio.create_task_group() as tasks:
        connection = Connection(ours, client=False)
        if begun:
            tasks.start_soon(connection.run)
            await until(lambda: connection.writer.idle)
        connection.close()
        if not begun:
            tasks.start_soon(connection.run)
        time.sleep(0.03)
        assert GoAwayFrame in map(type, await peer.until_closed())


async def test_missing_settings_ack_gets_goaway_settings_timeout(link):
    _, peer = link(client=False, keepalive=SERVER, patience=PeerTimeoutSettings(acknowledgement=20))
    await peer.send(PREFACE, SettingsFrame(0))
    assert (await peer.read(GoAwayFrame)).error_code == 4
    await peer.until_closed()


@pytest.mark.parametrize("client", [False, True])
async def test_idle_connection_runs_no_timer_checks_until_data_arrives(link, client, monkeypatch):
    looks, act = [], ConnectionTimers.act
    monkeypatch.setattr(ConnectionTimers, "act", lambda self, now: looks.append(now) or act(self, now))
    connection, peer = link(client=client, keepalive=KeepaliveSettings() if client else SERVER)
    await started(connection, peer)
    await anyio.sleep(60)
    looks.clear()
    await anyio.sleep(3_000)
    assert looks == []
    await peer.send(PingFrame(0, bytes(8)))
    await anyio.sleep(3_000)
    assert 1 <= len(looks) <= 3


@pytest.mark.parametrize("rest", [0, 3_600])
async def test_unfinished_header_block_times_out_even_after_long_idleness(link, rest):
    connection, peer = link(client=False, keepalive=SERVER, patience=PeerTimeoutSettings(frame=10))
    await started(connection, peer)
    await anyio.sleep(rest)
    frame = peer.headers(1, request_headers())
    frame.flags.discard("END_HEADERS")
    await peer.send(frame)
    assert b"header block" in (await peer.read(GoAwayFrame)).additional_data
    await peer.until_closed()


@pytest.mark.parametrize("rest", [0, 3_600])
async def test_stalled_stream_is_reset_while_its_neighbor_continues(link, rest):
    patience = PeerTimeoutSettings(stall=60)
    _, peer = link(client=False, keepalive=SERVER, patience=patience)
    await peer.begin(INITIAL_WINDOW_SIZE=0)
    await anyio.sleep(rest)
    await peer.send(peer.headers(1, request_headers(), end=True), peer.headers(3, request_headers(), end=True))
    await peer.send(peer.window(3, 1_000))
    await until(lambda: len(link.requests) == 2)
    for stream in link.requests:
        stream.send_headers(RESPONSE)
        stream.send(b"hello")
    reset = await peer.read(RstStreamFrame)
    assert (reset.stream_id, reset.error_code) == (1, 11)
    first, second = link.requests
    assert first.failure.status is Status.RESOURCE_EXHAUSTED
    assert second.failure is None
    for stream in link.requests:
        stream.release()


async def test_no_bdp_ping_is_sent_by_default(link):
    connection, peer = link(client=False, keepalive=SERVER)
    await started(connection, peer)
    await peer.send(peer.headers(1, request_headers()))
    await until(lambda: link.requests)
    [stream] = link.requests
    for _ in range(20):
        await peer.send(peer.data(1, b"\0\0\0\x3f\0" + bytes(0x3F00)))
        await stream.receive()
    await peer.send(PingFrame(0, b"sentinel"))
    while not isinstance(frame := await peer.frame(), PingFrame):
        pass
    assert frame.opaque_data == b"sentinel"
    stream.release()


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
            upkeep=UpkeepSettings(keepalive=keepalive, life=ConnectionAgeSettings(max_idle=IDLE)),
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
            stream.send_trailers(TRAILERS_ONLY)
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
async def test_idle_timeout_counts_from_the_end_of_a_long_call(client, how):
    """A call that is under way at one look and over before the next."""
    assert await watch(Watched(client=client), (10.0, 139.0, how)) == pytest.approx(IDLE, abs=0.5)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("client", [True, False])
async def test_idle_timeout_counts_from_the_last_of_random_calls(client, seed):
    random = Random(seed)
    calls = [
        (random.uniform(0, 0.9 * IDLE), random.choice((0.0, 1.0, 60.0, 99.0, 250.0)), how)
        for how in random.choices(["answered", "given up"], k=8)
    ]
    assert await watch(Watched(client=client), *calls) == pytest.approx(IDLE, abs=0.5)


@pytest.mark.parametrize("client", [True, False])
async def test_idle_timeout_counts_from_connect_if_there_is_no_call(client):
    assert await watch(Watched(client=client)) == pytest.approx(IDLE, abs=0.5)


@pytest.mark.parametrize("client", [True, False])
async def test_keepalive_pings_do_not_reset_the_idle_timeout(client):
    kind = KeepaliveSettings if client else ServerKeepaliveSettings
    watched = Watched(client=client, keepalive=kind(time=15.0, timeout=5.0, permit_without_calls=True))
    assert await watch(watched, (10.0, 50.0, "given up")) == pytest.approx(IDLE, abs=0.5)
    assert watched.connection.wire.counters.keepalives >= 5


async def test_connection_can_become_idle_from_a_thread_without_an_event_loop():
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
async def test_idle_timeout_counts_from_the_last_of_overlapping_calls(client):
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


def tasks_now():
    """Return how many tasks asyncio has; trio's connections keep theirs."""
    asyncio = sys.modules["asyncio"]
    return len(asyncio.all_tasks())


class Resting:
    """A connection that has begun and rests, and its peer."""

    def __init__(self, tasks, *, client, **options):
        ours, theirs = memory_pair()
        self.requests = []
        keepalive = KeepaliveSettings() if client else ServerKeepaliveSettings()
        upkeep = UpkeepSettings(**{"keepalive": keepalive} | options)
        self.connection = Connection(ours, client=client, upkeep=upkeep, on_request=self.requests.append)
        self.peer = RawPeer(theirs)
        tasks.start_soon(self.connection.run)

    async def rest(self):
        """Say hello, and wait until all is quiet."""
        await (self.peer.accept() if self.connection.client else self.peer.begin())
        await until(lambda: self.connection.ready and self.connection.wire.state.settings_acknowledged)
        await anyio.sleep(REST)
        assert self.connection.writer.idle


@pytest.fixture
async def resting():
    """Make them; they are cancelled at the end."""
    made = []

    async def make(**options):
        made.append(Resting(tasks, **options))
        await made[-1].rest()
        return made[-1]

    async with virtual_time(), anyio.create_task_group() as tasks:
        yield make
        tasks.cancel_scope.cancel()
    for one in made:
        await one.peer.stream.aclose()


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize("client", [True, False])
async def test_idle_connection_keeps_only_its_reader_task(resting, client):
    one = await resting(client=client)
    least = tasks_now()
    for _ in range(3):
        await one.peer.send(PingFrame(0, b"12345678"))
        await one.peer.read(PingFrame)
        await anyio.sleep(1.0)
        assert tasks_now() > least
        await anyio.sleep(REST)
        assert tasks_now() == least


async def test_call_wakes_an_idle_client_without_leaking_its_context_to_timers(resting, monkeypatch):
    seen, act = [], ConnectionTimers.act
    monkeypatch.setattr(ConnectionTimers, "act", lambda self, now: seen.append(whose.get()) or act(self, now))
    one = await resting(client=True)
    for number in (1, 3):
        whose.set("a caller's")
        stream = one.connection.open_stream(REQUEST)
        assert (await one.peer.read(HeadersFrame)).stream_id == stream.id == number
        stream.release()
        await anyio.sleep(REST)
    assert set(seen) == {"nobody's"}


async def test_idle_server_connection_wakes_to_answer_a_request(resting):
    one = await resting(client=False)
    for number in (1, 3):
        await one.peer.send(one.peer.headers(number, request_headers(), end=True))
        await until(lambda: len(one.requests) > 0)
        stream = one.requests.pop()
        stream.send_trailers(TRAILERS_ONLY)
        assert (await one.peer.read(HeadersFrame)).stream_id == number
        stream.release()
        await anyio.sleep(REST)


@pytest.mark.parametrize(
    ("client", "end"),
    [(client, end) for client in (True, False) for end in ("close", "idle", "eof")] + [(False, "drain")],
)
async def test_idle_connection_still_ends_on_close_drain_eof_or_max_idle(resting, client, end):
    life = ConnectionAgeSettings(max_idle=5 * REST) if end == "idle" else ConnectionAgeSettings()
    one = await resting(client=client, life=life)
    match end:
        case "close":
            one.connection.close()
        case "drain":
            one.connection.drain()
        case "eof":
            await one.peer.stream.aclose()
    if end != "eof":
        await one.peer.read(GoAwayFrame)
        await one.peer.until_closed()
    with anyio.fail_after(6 * REST):
        await one.connection.wait_closed()
    one.connection.wake_writer()  # which is nobody any more
    one.connection.drain()
    await anyio.sleep(REST)
