"""Waking of tasks that wait on a stream for messages or for send capacity."""

import anyio
import pytest
from h2.errors import ErrorCodes

from orbit_net._rpc.http2 import HeaderTemplate, WireSettings
from orbit_net.net import Connection, Failure
from orbit_net.status import Status
from support.memory import memory_pair
from support.rawpeer import RawPeer, message, request_headers
from support.settle import turns, until

pytestmark = pytest.mark.anyio

REQUEST = HeaderTemplate([(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a.B/C"), (b"te", b"trailers")])
RESPONSE = HeaderTemplate([(b":status", b"200"), (b"content-type", b"application/grpc")])
TRAILERS = [(":status", "200"), ("grpc-status", "0")]


class Gate:
    """A byte stream whose writes wait while it is shut."""

    def __init__(self, stream):
        self._stream = stream
        self._open = anyio.Event()
        self._open.set()
        self.waiting = False

    def shut(self):
        """Hold back every write from now on."""
        self._open = anyio.Event()

    def open(self):
        """Let them go."""
        self._open.set()

    async def send(self, data):
        self.waiting = True
        await self._open.wait()
        self.waiting = False
        await self._stream.send(data)

    def __getattr__(self, name):
        return getattr(self._stream, name)


class Site:
    """A connection and its raw peer; a client's stream 1, or a server's first request, is ``stream``."""

    def __init__(self, *, client, settings=None):
        ours, theirs = memory_pair()
        self.gate = Gate(ours)
        self.requests = []
        self.connection = Connection(self.gate, client=client, settings=settings, on_request=self.requests.append)
        self.peer = RawPeer(theirs)
        self.done = []
        self._client = client

    async def begin(self, streams=1, **settings):
        """Say hello and open streams."""
        if self._client:
            await self.peer.accept(**settings)
            await until(lambda: self.connection.ready)
            self.streams = [self.connection.open_stream(REQUEST) for _ in range(streams)]
        else:
            await self.peer.begin(**settings)
            for number in range(streams):
                await self.peer.send(self.peer.headers(2 * number + 1, request_headers()))
            await until(lambda: len(self.requests) == streams)
            self.streams = self.requests
            for stream in self.streams:
                stream.send_headers(RESPONSE)
        self.stream = self.streams[0]
        await until(lambda: self.connection.writer.idle)

    async def wait(self, name, waiting, *arguments):
        """Wait for something, and note it."""
        await waiting(*arguments)
        self.done.append(name)


@pytest.fixture
async def site():
    """Make a site, its connection running in a task group that is cancelled at the end."""
    made = []
    async with anyio.create_task_group() as tasks:

        def make(**options):
            made.append(Site(**options))
            made[-1].tasks = tasks
            tasks.start_soon(made[-1].connection.run)
            return made[-1]

        yield make
        tasks.cancel_scope.cancel()
    for each in made:
        await each.peer.stream.aclose()


async def _reset(site):
    await site.peer.send(site.peer.reset(1, 8))


async def _break_stream(site):
    await site.peer.send(site.peer.data(1, message(b"x")), b"\0\0\4\x08\0\0\0\0\1\0\0\0\0")  # WINDOW_UPDATE of 0


async def _break_connection(site):
    await site.peer.send(site.peer.data(99, b"x"))


async def _leave(site):
    await site.peer.stream.aclose()


async def _close(site):
    site.connection.close()


async def _cancel_run(site):
    site.connection.abort()


async def _fail_urgently(site):
    site.stream.fail(Failure(Status.DEADLINE_EXCEEDED, "too late", urgent=True))


async def _release(site):
    site.stream.release()


async def _go_away(site):
    await site.peer.send(site.peer.goaway(0))


ENDS = [_reset, _break_stream, _break_connection, _leave, _close, _cancel_run, _fail_urgently, _release]


@pytest.mark.parametrize("end", [*ENDS, _go_away])
@pytest.mark.parametrize("client", [True, False])
async def test_ending_a_stream_wakes_its_blocked_senders_and_receiver(site, client, end):
    """One task receives, several wait for room; nobody is left behind, whatever ended the stream."""
    if end is _go_away and not client:
        return  # it is about streams of a client
    made = site(client=client, settings=WireSettings(send_high_water=10))
    await made.begin(INITIAL_WINDOW_SIZE=0)
    assert made.stream.send(b"more than ten bytes") is False
    names = ["room 1", "room 2", "room 3"]
    for name in names:
        made.tasks.start_soon(made.wait, name, made.stream.room)
    if end is not _release:  # whoever releases a stream receives no more from it
        names.append("message")
        made.tasks.start_soon(made.wait, "message", made.stream.receive)
    await turns(5)
    assert made.done == []
    await end(made)
    await until(lambda: sorted(made.done) == sorted(names))
    assert (made.stream.failure is not None) == (end is not _release)
    made.stream.release()


async def test_complete_response_releases_a_client_sender_from_backpressure(site):
    made = site(client=True, settings=WireSettings(send_high_water=10))
    await made.begin(INITIAL_WINDOW_SIZE=0)
    made.stream.send(bytes(100))
    made.tasks.start_soon(made.wait, "room", made.stream.room)
    await turns(5)
    await made.peer.send(made.peer.headers(1, TRAILERS, end=True))
    await until(lambda: made.done == ["room"])
    assert made.stream.failure is None
    made.stream.release()


async def test_server_sender_stays_under_backpressure_after_the_request_ends(site):
    made = site(client=False, settings=WireSettings(send_high_water=10))
    await made.begin(INITIAL_WINDOW_SIZE=0)
    await made.peer.send(made.peer.data(1, end=True))
    await until(lambda: made.stream.ended)
    made.stream.send(bytes(100))
    made.tasks.start_soon(made.wait, "room", made.stream.room)
    await turns(10)
    assert made.done == []
    await made.peer.send(made.peer.window(1, 1_000))
    await until(lambda: made.done == ["room"])
    made.stream.release()


@pytest.mark.parametrize("client", [True, False])
async def test_blocked_senders_resume_at_the_low_water_mark(site, client):
    made = site(client=client, settings=WireSettings(send_high_water=100))
    await made.begin(INITIAL_WINDOW_SIZE=0)
    assert made.stream.send(bytes(195)) is False
    for name in ("one", "two"):
        made.tasks.start_soon(made.wait, name, made.stream.room)
    await made.peer.send(made.peer.window(1, 149))
    await until(lambda: made.connection.wire.streams[1].out_size == 51)
    await turns(10)
    assert made.done == []
    await made.peer.send(made.peer.window(1, 1))
    await until(lambda: sorted(made.done) == ["one", "two"])
    await made.stream.room()  # there is room: no wait
    made.stream.release()


async def test_turn_waits_only_for_the_queue_of_its_own_stream(site):
    made = site(client=False, settings=WireSettings(send_high_water=10, connection_high_water=100))
    await made.begin(streams=2, INITIAL_WINDOW_SIZE=0)
    blocking, other = made.streams
    assert not other.crowded
    blocking.send(bytes(200))
    assert other.crowded
    made.tasks.start_soon(made.wait, "blocking", blocking.turn, 50)
    made.tasks.start_soon(made.wait, "other", other.turn, 50)
    await turns(5)
    assert made.done == ["other"]
    for stream in made.streams:
        stream.release()


async def test_goaway_marks_a_stream_unsent_only_if_its_headers_were_not_written(site):
    made = site(client=True)
    await made.begin()
    assert made.connection.writer.handed == 3
    made.gate.shut()
    made.connection.wire.ping(b"12345678")
    made.connection.wake_writer()
    await until(lambda: made.gate.waiting)
    unsent = made.connection.open_stream(REQUEST)
    assert made.connection.writer.handed == unsent.id
    await made.peer.send(made.peer.goaway(0, ErrorCodes.NO_ERROR))
    await until(lambda: unsent.failure)
    assert (unsent.failure.unprocessed, unsent.failure.unsent) == (True, True)
    assert (made.stream.failure.unprocessed, made.stream.failure.unsent) == (True, False)
    made.gate.open()
    unsent.release()
    made.stream.release()
