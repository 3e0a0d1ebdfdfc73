"""The writes, copies and memory that large messages cost, and the limits that batching them must keep."""

import itertools
import socket
import sys
from contextlib import asynccontextmanager, suppress
from random import Random

import anyio
import pytest

from orbit_net._rpc.http2 import HeaderTemplate, WireSettings
from orbit_net._rpc.transport import connection, writer
from orbit_net._rpc.transport.delivery import free_send_space
from orbit_net._rpc.transport.security.tls_stream import _chunks
from orbit_net.net import Connection, Credentials, SocketStream
from support.cpu_limits import traced
from support.memory import HANG
from support.settle import turns, until

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("unpaced")]

KIB = 1_024
MIB = 1_024 * KIB
REQUEST = HeaderTemplate(
    [
        (b":method", b"POST"),
        (b":scheme", b"http"),
        (b":path", b"/a.B/C"),
        (b"te", b"trailers"),
        (b"content-type", b"application/grpc"),
    ]
)


class Pipe(anyio.TypedAttributeProvider):
    """One end of a link in memory, which accepts ``capacity`` bytes in all. Each write arrives as one read."""

    def __init__(self, capacity):
        self.capacity = capacity
        self.peer = None
        self.inbox = []
        self.arrived = anyio.Event()

    def send_now(self, pieces):
        data = b"".join(pieces)
        self.capacity -= len(data)
        if self.capacity < 0:
            return False
        self.peer.inbox.append(data)
        self.peer.arrived.set()
        return True

    async def flush(self):
        if self.capacity < 0:
            await anyio.sleep_forever()

    async def send(self, data):
        self.send_now([data])
        await self.flush()

    async def receive(self, max_bytes=None):
        while not self.inbox:
            self.arrived = anyio.Event()
            await self.arrived.wait()
        return self.inbox.pop(0)

    async def aclose(self):
        """Do nothing: a pipe has no resources."""


@asynccontextmanager
async def pipes(capacity=64 * MIB):
    """Yield the two ends of a link, and a task group that is cancelled at the end."""
    near, far = Pipe(capacity), Pipe(capacity)
    near.peer, far.peer = far, near
    with anyio.fail_after(HANG):
        async with anyio.create_task_group() as tasks:
            yield near, far, tasks
            tasks.cancel_scope.cancel()


@pytest.fixture
def upload(monkeypatch):
    """Open a stream, and yield its two ends and a task group. A ``plain`` writer does not know its free space."""

    @asynccontextmanager
    async def opened(*, plain=False, capacity=64 * MIB, stream_window=4 * MIB, connection_window=4 * MIB):
        monkeypatch.setattr(connection, "free_send_space", lambda pipe: 0 if plain else max(pipe.capacity, 0))
        settings = WireSettings(stream_window=stream_window, connection_window=connection_window)
        requests = []
        async with pipes(capacity) as (near, far, tasks):
            client = Connection(near, client=True)
            tasks.start_soon(client.run)
            tasks.start_soon(Connection(far, client=False, settings=settings, on_request=requests.append).run)
            await until(lambda: client.ready)
            stream = client.open_stream(REQUEST)
            await until(lambda: requests and client.writer.idle)
            yield stream, requests[0], tasks

    return opened


async def send_all(stream, messages):
    for message in messages:
        if not stream.send(message):
            await stream.room()


async def count_writes(upload, size, number, **options):
    messages = [bytes([index]) * size for index in range(number)]
    async with upload(**options) as (sender, receiver, _):
        before = sender.connection.writer.writes
        await send_all(sender, messages)
        await until(lambda: len(receiver.inbox) == number)
        assert list(receiver.inbox) == messages
        return sender.connection.writer.writes - before


async def test_large_message_takes_one_write_per_mebibyte_if_the_socket_has_space(upload):
    assert await count_writes(upload, 3_000_000, 1, plain=True) == 12
    assert await count_writes(upload, 3_000_000, 1) == 3


async def test_messages_of_a_slow_sender_are_not_held_for_a_batch(upload):
    """A generator may block after each message, so the message must be written before its sender continues."""
    async with upload() as (sender, _, _):
        pipe = sender.connection.attributes
        for _ in range(8):
            before = pipe.capacity
            await send_all(sender, [bytes(64 * KIB)])
            assert before - pipe.capacity > 64 * KIB


@pytest.mark.parametrize(("step", "fewest", "most"), [(0, 15, 17), (0.002, 1, 2)])
async def test_sender_yields_after_a_mebibyte_or_a_millisecond(upload, monkeypatch, step, fewest, most):
    async def note_messages():
        sent.append(sender.connection.counters.messages_sent)

    sent = []
    async with upload() as (sender, _, tasks):
        monkeypatch.setattr(writer.stopwatch, "now", itertools.count(step=step).__next__)
        tasks.start_soon(note_messages)
        await send_all(sender, [bytes(64 * KIB)] * 32)
    assert fewest <= sent[0] <= most


@pytest.mark.parametrize("size", [20_000, 64 * KIB, 200_000, 400_000])
@pytest.mark.parametrize("limit", ["stream_window", "connection_window", "capacity"])
async def test_stalled_stream_accepts_as_many_messages_as_without_batches(upload, limit, size):
    accepted = []
    for plain in (True, False):
        async with upload(plain=plain, **{limit: 700_000}) as (sender, _, tasks):
            tasks.start_soon(send_all, sender, [bytes(size)] * 100)
            await turns(100)
            assert 0 < sender.queued_bytes <= 64 * KIB + size + 5
            accepted.append(sender.connection.counters.messages_sent)
    # If several messages fit in the queue, the order of tasks decides how full it is when the stream stalls.
    assert abs(accepted[0] - accepted[1]) * size < 64 * KIB


async def test_reset_follows_the_messages_that_have_left_the_queue(upload):
    async with upload() as (sender, receiver, _):
        await send_all(sender, [bytes(64 * KIB)] * 3)
        sender.release()
        await until(lambda: receiver.failure)
        assert receiver.connection.counters.messages_received == 3


@pytest.mark.cpython
async def test_idle_connection_does_not_retain_its_last_message(upload):
    async with upload() as (sender, receiver, _):
        with traced() as memory:
            sender.send(bytes(MIB - 5))
            assert len(await receiver.receive()) == MIB - 5
            await turns(10)
            held, _ = memory()
    assert held < MIB / 2


async def test_socket_has_no_free_send_space_when_it_is_full_or_closed():
    ours, theirs = socket.socketpair()
    with theirs:
        async with SocketStream(ours) as stream:
            if sys.platform == "linux":
                space = free_send_space(stream)
                assert space > 0
                assert stream.send_now([bytes(space)])
                with suppress(BlockingIOError):
                    while True:
                        ours.send(bytes(64 * KIB))
            assert free_send_space(stream) == 0
        assert free_send_space(stream) == 0


async def test_socket_has_no_free_send_space_at_its_limit_of_unsent_bytes():
    if sys.platform != "linux":
        pytest.skip("not applicable: only Linux reports the free space")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * KIB)
        ours = socket.create_connection(listener.getsockname())
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, MIB)
        ours.setsockopt(socket.IPPROTO_TCP, getattr(socket, "TCP_NOTSENT_LOWAT", 25), 64 * KIB)
        async with SocketStream(ours) as stream:
            with suppress(BlockingIOError):
                while True:
                    ours.send(bytes(16 * KIB))
            assert free_send_space(stream) == 0


def test_tls_copies_only_the_chunks_that_contain_a_frame_header():
    pieces = [b"123456789", Random(1).randbytes(256 * KIB)] * 4
    chunks = list(_chunks(pieces))
    assert b"".join(chunks) == b"".join(pieces)
    assert {len(chunk) for chunk in chunks[:-1]} == {64 * KIB}
    assert sum(len(chunk) for chunk in chunks if isinstance(chunk, bytes)) < 257 * KIB


class WatchedBio:
    """Records the most bytes that a memory BIO has held, which it keeps allocated."""

    def __init__(self, bio):
        self._bio = bio
        self.peak = 0

    def __getattr__(self, name):
        self.peak = max(self.peak, self._bio.pending)
        return getattr(self._bio, name)


@pytest.mark.parametrize("limit", [5_000, 64 * KIB, MIB])
@pytest.mark.parametrize("read_size", [30_000, 64 * KIB + 1, 2 * MIB])
async def test_tls_buffers_stay_small_during_a_large_transfer(site, read_size, limit):
    data = Random(2).randbytes(MIB + 1)
    accepted = []
    async with pipes() as (near, far, tasks):

        async def accept():
            accepted.append(await Credentials(site.for_server(), server=True).accept(far))

        async def connector():
            return near

        tasks.start_soon(accept)
        client = await Credentials(site.for_client(), server=False).connect(connector, "localhost", "test")
        await until(lambda: accepted)
        [server] = accepted
        client._outgoing = WatchedBio(client._outgoing)
        server._incoming = WatchedBio(server._incoming)
        await client.send(data)
        records = far.inbox.pop()
        far.inbox += [records[start : start + read_size] for start in range(0, len(records), read_size)]
        received = bytearray()
        while len(received) < len(data):
            part = await server.receive(limit)
            assert len(part) <= limit
            received += part
    assert received == data
    assert 0 < client._outgoing.peak < 96 * KIB
    assert 0 < server._incoming.peak < 96 * KIB
