"""The connection driver: lifecycle, errors, and detection of unsent streams."""

import logging

import anyio
import pytest
from hyperframe.frame import GoAwayFrame, PingFrame

from orbit_net._rpc.http2 import FloodLimits, HeaderTemplate, WireSettings
from orbit_net.errors import ConnectionLost, InternalError, RemoteProtocolError
from orbit_net.net import Connection
from orbit_net.status import Status
from support.memory import memory_pair
from support.rawpeer import RawPeer, message, request_headers
from support.settle import turns, until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

REQUEST = HeaderTemplate([(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a.B/C"), (b"te", b"trailers")])
RESPONSE = HeaderTemplate([(b":status", b"200"), (b"content-type", b"application/grpc")])
TRAILERS = HeaderTemplate([(b"grpc-status", b"0")])

TEMPLATE = HeaderTemplate([(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a/b"), (b":authority", b"x")])


class Link:
    """A connection that runs, and the raw peer at its other end; ``changes`` counts what the owner was told."""

    def __init__(self, tasks, *, client, **options):
        ours, theirs = memory_pair()
        self.changes = 0
        self.connection = Connection(ours, client=client, on_change=self._change, **options)
        self.peer = RawPeer(theirs)
        self.ended = False
        tasks.start_soon(self._run)

    def _change(self):
        self.changes += 1

    async def _run(self):
        await self.connection.run()
        self.ended = True


@pytest.fixture
async def link():
    """Make links in a task group that is cancelled at the end."""
    links = []
    async with anyio.create_task_group() as tasks:

        def make(**options):
            links.append(Link(tasks, **options))
            return links[-1]

        yield make
        tasks.cancel_scope.cancel()
    for made in links:
        await made.peer.stream.aclose()


async def test_connection_is_usable_immediately_and_ready_after_peer_settings(link):
    made = link(client=True)
    connection = made.connection
    assert (connection.usable, connection.ready, connection.can_open, connection.error) == (True, False, True, None)
    await made.peer.accept()
    await until(lambda: connection.ready)
    assert made.changes == 1


async def test_close_sends_goaway(link):
    """GOAWAY is flushed, open streams fail with the message, and run() returns when the peer has closed."""
    made = link(client=True)
    await made.peer.accept()
    await until(lambda: made.connection.ready)
    stream = made.connection.open_stream(REQUEST)
    made.connection.close("enough")
    made.connection.close("again")
    assert (stream.failure.status, stream.failure.message) == (Status.UNAVAILABLE, "enough")
    assert not made.connection.usable
    assert "ending, 1 streams" in repr(made.connection)
    assert (await made.peer.read(GoAwayFrame)).error_code == 0
    await made.peer.stream.aclose()
    await until(lambda: made.ended)
    await made.connection.wait_closed()
    assert made.connection.closed
    assert made.connection.error is None
    stream.release()
    assert made.connection.open_streams == 0


@pytest.mark.slow
async def test_close_completes_even_if_the_peer_never_closes(link):
    made = link(client=True)
    await made.peer.accept()
    await until(lambda: made.connection.ready)
    made.connection.close()
    with anyio.fail_after(HANG):
        await made.connection.wait_closed()


@pytest.mark.slow
async def test_client_closes_after_goaway_once_its_last_call_ends(link):
    for calls in (0, 1):
        made = link(client=True)
        await made.peer.accept()
        await until(lambda made=made: made.connection.ready)
        streams = [made.connection.open_stream(REQUEST) for _ in range(calls)]
        await made.peer.send(made.peer.goaway(1))
        await until(lambda made=made: made.connection.wire.goaway_received is not None)
        for stream in streams:
            await turns(20)
            assert made.connection.lives
            stream.release()
        assert not made.connection.lives
        with anyio.fail_after(HANG):
            await made.connection.wait_closed()


async def test_close_completes_even_if_the_peer_reads_nothing(link, monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.transport.connection_timers._FLUSH", 0.05)
    made = link(client=False)
    await made.peer.begin()
    await until(lambda: made.connection.ready)
    for number in range(100):
        made.connection.wire.ping(b"%08d" % number)
        made.connection.wake_writer()
        await turns(3)
    made.connection.close()
    with anyio.fail_after(HANG):
        await made.connection.wait_closed()


async def test_peer_close_fails_all_streams_as_unavailable(link):
    made = link(client=True)
    await made.peer.accept()
    await until(lambda: made.connection.ready)
    streams = [made.connection.open_stream(REQUEST) for _ in range(3)]
    await until(lambda: made.connection.writer.idle and not made.connection.wire.wants_write)
    await made.peer.stream.aclose()
    await made.connection.wait_closed()
    assert isinstance(made.connection.error, ConnectionLost)
    assert "closed by the peer" in str(made.connection.error)
    assert {stream.failure.message for stream in streams} == {str(made.connection.error)}
    assert {stream.failure.status for stream in streams} == {Status.UNAVAILABLE}


async def test_peer_protocol_violation_sends_goaway_and_records_the_error(link):
    made = link(client=False)
    await made.peer.begin()
    await made.peer.send(made.peer.data(7, b"nowhere"))
    frames = await made.peer.until_closed()
    [goaway] = [frame for frame in frames if isinstance(frame, GoAwayFrame)]
    assert goaway.error_code == 1
    assert isinstance(made.connection.error, RemoteProtocolError)
    assert "stream 7" in str(made.connection.error)


@pytest.mark.slow
@pytest.mark.parametrize("error", [anyio.BrokenResourceError(), OSError(104, "Connection reset by peer")])
@pytest.mark.parametrize("method", ["send", "receive"])
async def test_read_or_write_error_ends_the_connection_as_connection_lost(link, method, error, monkeypatch):
    async def fail(*arguments):
        raise error

    ours, theirs = memory_pair()
    connection = Connection(ours, client=True)
    monkeypatch.setattr(ours, method, fail)
    stream = connection.open_stream(REQUEST)
    await connection.run()
    assert isinstance(connection.error, ConnectionLost)
    assert connection.error.__cause__ is error
    assert stream.failure.status is Status.UNAVAILABLE
    await theirs.aclose()


async def test_internal_error_is_logged_and_ends_only_the_connection(link, caplog):
    def broken(stream):
        raise ZeroDivisionError("our mistake")

    made = link(client=False, on_request=broken)
    await made.peer.begin()
    with caplog.at_level(logging.ERROR, "orbit_net.net"):
        await made.peer.send(made.peer.headers(1, request_headers(), end=True))
        await made.connection.wait_closed()
    assert isinstance(made.connection.error, InternalError)
    assert "our mistake" in caplog.text


async def test_cancelling_run_closes_the_transport_and_fails_open_streams():
    ours, theirs = memory_pair()
    connection = Connection(ours, client=True)
    stream = connection.open_stream(REQUEST)
    with anyio.CancelScope() as scope:
        scope.cancel()
        await connection.run()
    assert scope.cancelled_caught
    assert connection.closed
    assert stream.failure.status is Status.UNAVAILABLE
    with pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
        while True:
            await theirs.receive()
    await theirs.aclose()


@pytest.mark.slow
async def test_server_drain_sends_two_goaways_and_closes_after_the_last_call(link):
    streams = []
    made = link(client=False, on_request=streams.append)
    peer = made.peer
    await peer.begin()
    await peer.send(peer.headers(1, request_headers()))
    await until(lambda: streams)
    made.connection.drain()
    first = await peer.read(GoAwayFrame)
    assert (first.last_stream_id, first.error_code) == (2**31 - 1, 0)
    ping = await peer.frame()
    await peer.send(peer.headers(3, request_headers()), PingFrame(0, ping.opaque_data, flags=["ACK"]))
    second = await peer.read(GoAwayFrame)
    assert (second.last_stream_id, second.error_code) == (3, 0)
    assert len(streams) == 2
    for stream in streams:
        stream.send_headers(RESPONSE)
        stream.send_trailers(TRAILERS)
        stream.release()
    with anyio.fail_after(HANG):
        await peer.until_closed()
        await made.connection.wait_closed()
    assert made.connection.error is None


async def test_unread_ping_acks_pause_reading_and_finally_end_the_connection(link, monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.transport.connection._STALL", 0.05)
    made = link(client=False, limits=FloodLimits(control=1_000_000, control_backlog=20_000))
    await made.peer.begin()
    ping = PingFrame(0, b"12345678").serialize() * 900
    with pytest.raises((anyio.BrokenResourceError, anyio.ClosedResourceError)):
        while True:
            await made.peer.send(ping)
    with anyio.fail_after(HANG):
        await made.connection.wait_closed()
    assert made.connection.wire.outbox.control_size < 20_000 + 2 * 65_536
    assert "read nothing for" in str(made.connection.error)


@pytest.mark.slow
async def test_every_ping_is_acked_if_the_peer_reads_despite_a_small_backlog(link):
    made = link(client=False, limits=FloodLimits(control=1_000_000, control_backlog=1_000))
    await made.peer.begin()
    ping = PingFrame(0, b"12345678").serialize() * 900
    async with anyio.create_task_group() as tasks:

        async def send():
            for _ in range(10):
                await made.peer.send(ping)

        tasks.start_soon(send)
        for _ in range(10 * 900):
            assert "ACK" in (await made.peer.read(PingFrame)).flags
    assert made.connection.usable


async def test_connection_out_of_stream_ids_closes_after_its_last_call(link):
    made = link(client=True)
    await made.peer.accept()
    await until(lambda: made.connection.ready)
    made.connection.wire.state.next_stream_id = 2**31 - 3
    first = made.connection.open_stream(REQUEST)
    assert made.connection.usable
    before = made.changes
    last = made.connection.open_stream(REQUEST)
    assert (last.id, made.connection.usable, made.connection.can_open) == (2**31 - 1, False, False)
    assert made.changes > before
    first.release()
    await turns(5)
    assert not made.connection.closed
    last.release()
    await made.peer.until_closed()


async def test_receiving_messages_returns_connection_window_credit(link):
    streams = []
    settings = WireSettings(stream_window=65_536, connection_window=65_536)
    made = link(client=False, on_request=streams.append, settings=settings)
    peer = made.peer
    await peer.begin()
    await peer.send(peer.headers(1, request_headers()))
    await peer.send(*[peer.data(1, message(b"x" * 10_000)) for _ in range(6)])
    await until(lambda: streams and len(streams[0].inbox) == 6)
    window = made.connection.wire.window
    assert (window.available, window.owed) == (65_536 - 6 * 10_005, 0)
    for _ in range(6):
        assert await streams[0].receive() == b"x" * 10_000
    assert window.available + window.owed == 65_536
    assert window.owed < 32_768
    assert "0 messages" in repr(streams[0])
    streams[0].release()
    streams[0].release()


class Stuck:
    """A byte stream whose writes can be held back; ``begun`` writes were asked for."""

    def __init__(self, stream):
        self.stream = stream
        self.gate = anyio.Event()
        self.gate.set()
        self.begun = 0

    async def send(self, data):
        self.begun += 1
        await self.gate.wait()
        await self.stream.send(data)

    def __getattr__(self, name):
        return getattr(self.stream, name)


async def test_connection_loss_marks_only_unwritten_streams_as_unsent():
    ours, theirs = memory_pair()
    transport = Stuck(ours)
    connection = Connection(transport, client=True)
    peer = RawPeer(theirs)
    with anyio.fail_after(HANG):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(connection.run)
            await peer.accept()
            await until(lambda: connection.ready)
            transport.gate = anyio.Event()
            begun = transport.begun
            first = connection.open_stream(TEMPLATE)
            await until(lambda: transport.begun > begun)
            second = connection.open_stream(TEMPLATE)
            await theirs.aclose()
            await until(lambda: first.failure and second.failure)
            transport.gate.set()
            await connection.wait_closed()
    assert (first.failure.unprocessed, first.failure.unsent) == (False, False)
    assert (second.failure.unprocessed, second.failure.unsent) == (True, True)


async def test_stream_reported_as_unsent_is_never_written_later():
    ours, theirs = memory_pair()
    transport = Stuck(ours)
    connection = Connection(transport, client=True)
    peer = RawPeer(theirs)
    with anyio.fail_after(HANG):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(connection.run)
            await peer.accept()
            await until(lambda: connection.ready)
            transport.gate = anyio.Event()
            begun = transport.begun
            connection.open_stream(TEMPLATE)
            await until(lambda: transport.begun > begun)
            unsent = connection.open_stream(TEMPLATE)
            await theirs.send_eof()
            await until(lambda: unsent.failure)
            transport.gate.set()
            frames = await peer.until_closed()
            await theirs.aclose()
    assert unsent.failure.unsent
    assert unsent.id not in [frame.stream_id for frame in frames]
