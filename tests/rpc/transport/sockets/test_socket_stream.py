"""SocketStream behaves like anyio's byte streams, on TCP and Unix sockets."""

import errno
import socket
import struct
import time
from contextlib import asynccontextmanager

import anyio
import anyio.lowlevel
import pytest
from anyio.abc import SocketAttribute

from orbit_net._rpc.transport.sockets import connector
from orbit_net.client import ChannelSettings
from orbit_net.errors import ConnectError
from orbit_net.net import SocketStream, TcpAddress, UnixAddress, connect
from orbit_net.server import ServerSettings
from support.echo import running
from support.loops import THREE_LOOPS
from support.platforms import WINDOWS
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, THREE_LOOPS]


@asynccontextmanager
async def pair():
    """Two ends of one connection."""
    ends = [SocketStream(end) for end in socket.socketpair()]
    with anyio.fail_after(HANG):
        yield ends
    for end in ends:
        await end.aclose()


async def test_socket_stream_delivers_all_bytes_in_order_then_eof():
    pieces = [bytes([number % 251]) * (number * 997 % 70_000) for number in range(200)]
    async with pair() as (near, far), anyio.create_task_group() as tasks:

        async def send():
            for piece in pieces:
                await near.send(piece)
            await near.send_eof()

        tasks.start_soon(send)
        received = bytearray()
        with pytest.raises(anyio.EndOfStream):
            while True:
                received += await far.receive(10_000)
        assert received == b"".join(pieces)


async def test_cancelled_socket_send_is_completed_by_the_next_send():
    message = bytes(range(256)) * 20_000
    async with pair() as (near, far):
        sent = b""
        with anyio.move_on_after(0.01) as given_up:
            for _ in range(3):  # Windows takes a first buffer of any size
                sent += message
                await near.send(message)
        assert given_up.cancelled_caught
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(near.send, b"next")
            received = bytearray()
            while len(received) < len(sent) + 4:
                received += await far.receive()
        assert received == sent + b"next"


async def test_non_blocking_socket_send_returns_whether_all_bytes_were_written():
    async with pair() as (near, far):
        assert near.send_now([b"one ", memoryview(b"two"), *[b"."] * 100])
        assert await far.receive() == b"one two" + b"." * 100
        left = 2**24
        while near.send_now([bytes(2**24)]):  # Windows takes a first buffer of any size
            left += 2**24
        assert left <= 2**25
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(near.flush)
            while left:
                left -= len(await far.receive(2**20))


async def test_always_ready_socket_still_yields_to_other_tasks():
    turns = 0

    async def other():
        nonlocal turns
        while True:
            await anyio.lowlevel.checkpoint()
            turns += 1

    async with pair() as (near, far), anyio.create_task_group() as tasks:
        tasks.start_soon(other)
        for _ in range(1_000):
            await near.send(bytes(16_384))
            left = 16_384
            while left:
                left -= len(await far.receive(min(left, 8_192)))
        assert turns > 10
        tasks.cancel_scope.cancel()


@pytest.mark.slow
async def test_cancelled_socket_receive_loses_no_bytes():
    async with pair() as (near, far):
        received = bytearray()
        for number in range(300):
            async with anyio.create_task_group() as tasks:

                async def receive():
                    received.extend(await near.receive())

                tasks.start_soon(receive)
                for _ in range(number % 7):
                    await anyio.lowlevel.checkpoint()
                await far.send(bytes([number % 251]))
                for _ in range(number % 5):
                    await anyio.lowlevel.checkpoint()
                tasks.cancel_scope.cancel()
        await far.send_eof()
        with pytest.raises(anyio.EndOfStream):
            while True:
                received += await near.receive()
        assert received == bytes(number % 251 for number in range(300))


async def test_native_asyncio_cancellation_of_receive_loses_no_bytes(anyio_backend_name):
    if anyio_backend_name != "asyncio":
        pytest.skip("not applicable: trio has no foreign cancellation")
    import asyncio

    async with pair() as (near, far):
        reading = asyncio.create_task(near.receive())
        await anyio.wait_all_tasks_blocked()
        await far.send(b"abcdef")
        reading.cancel()
        with pytest.raises(asyncio.CancelledError):
            await reading
        assert [await near.receive(4), await near.receive(4)] == [b"abcd", b"ef"]


async def test_socket_bytes_keep_their_order_after_a_cancelled_receive(anyio_backend_name):
    """Though the read before had filled its room, so that the socket is asked first: what is in hand is older."""
    if anyio_backend_name != "asyncio":
        pytest.skip("not applicable: trio has no foreign cancellation")
    import asyncio

    async with pair() as (near, far):
        await far.send(b"1234")
        assert await near.receive(4) == b"1234"
        reading = asyncio.create_task(near.receive(4))
        await anyio.wait_all_tasks_blocked()
        await far.send(b"abcd")
        reading.cancel()
        with pytest.raises(asyncio.CancelledError):
            await reading
        await far.send(b"efgh")
        assert [await near.receive(4), await near.receive(4)] == [b"abcd", b"efgh"]


async def test_second_concurrent_socket_receive_raises_busy_resource_error():
    async with pair() as (near, far), anyio.create_task_group() as tasks:
        received = []

        async def receive():
            received.append(await near.receive())

        tasks.start_soon(receive)
        await anyio.wait_all_tasks_blocked()
        with pytest.raises(anyio.BusyResourceError):
            await near.receive()
        await far.send(b"for the first")
    assert received == [b"for the first"]


@pytest.mark.timed
async def test_unread_readable_socket_does_not_spin_the_event_loop():
    async with pair() as (near, far):
        await far.send(b"first")
        assert await near.receive() == b"first"
        await far.send(b"second")
        before = time.process_time()
        await anyio.sleep(0.3)
        assert time.process_time() - before < 0.1
        assert await near.receive() == b"second"


async def test_closing_a_socket_stream_wakes_its_receiver_and_ends_the_peer():
    async with pair() as (near, far):
        errors = []

        async def receive():
            try:
                await near.receive()
            except anyio.ClosedResourceError as error:
                errors.append(error)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(receive)
            await anyio.wait_all_tasks_blocked()
            await near.aclose()
        await near.aclose()
        assert len(errors) == 1
        with pytest.raises(anyio.ClosedResourceError):
            await near.receive()
        with pytest.raises(anyio.EndOfStream):
            await far.receive()
        with pytest.raises(anyio.BrokenResourceError):
            while True:
                await far.send(b"to nobody")


async def test_socket_stream_exposes_local_and_remote_address_attributes():
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        stream = await connect(TcpAddress("localhost", port))
        assert stream.extra(SocketAttribute.remote_address) == ("127.0.0.1", port)
        assert stream.extra(SocketAttribute.local_port) == stream.extra(SocketAttribute.raw_socket).getsockname()[1]
        await stream.aclose()


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
async def test_socket_stream_has_the_attributes_of_an_anyio_stream(host):
    def attributes(stream):
        return {key: get() for key, get in stream.extra_attributes.items() if key is not SocketAttribute.raw_socket}

    try:
        server = socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError:
        pytest.skip("not applicable: no IPv6")
    with server:
        async with await anyio.connect_tcp(host, server.getsockname()[1]) as theirs:
            raw = theirs.extra(SocketAttribute.raw_socket)
            async with SocketStream(socket.fromfd(raw.fileno(), raw.family, raw.type)) as ours:
                assert attributes(ours) == attributes(theirs)
                assert isinstance(ours, anyio.abc.SocketStream)


@pytest.mark.posix("Unix sockets")
async def test_unix_socket_stream_exposes_its_path(socket_folder):
    path = str(socket_folder / "socket")
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(path)
        server.listen(0)
        stream = await connect(UnixAddress(path))
        assert stream.extra(SocketAttribute.remote_address) == path
        await stream.aclose()


@pytest.mark.posix("Unix sockets")
async def test_connecting_to_a_unix_socket_waits_while_its_backlog_is_full(socket_folder):
    """The system refuses at once what TCP would have queued; somebody who accepts makes room."""
    path = str(socket_folder / "socket")
    with socket.socket(socket.AF_UNIX) as server, anyio.fail_after(HANG):
        server.bind(path)
        server.listen(0)
        first = await connect(UnixAddress(path))
        async with anyio.create_task_group() as tasks:
            later = []

            async def come_later():
                later.append(await connect(UnixAddress(path)))

            tasks.start_soon(come_later)
            tasks.start_soon(come_later)
            await anyio.lowlevel.checkpoint()
            accepted = []
            while len(accepted) < 3:
                await anyio.wait_readable(server)
                accepted.append(server.accept()[0])
        assert len(later) == 2
        for stream in (first, *later):
            await stream.aclose()
        for end in accepted:
            end.close()


async def test_unary_calls_of_any_size_work_over_socket_streams():
    with anyio.fail_after(HANG):
        async with running() as (_, _, stub):
            for size in (0, 100, 3_000_000):
                assert await stub.unary(bytes(size)) == bytes(size)


@pytest.mark.slow
async def test_small_calls_complete_while_a_64_mib_message_uses_the_same_connection():
    """One of 64 MiB is on its way on the same connection, and calls beside it wait for a frame at a time."""
    settings, channel_settings = ServerSettings(max_receive_message=2**27), ChannelSettings(max_receive_message=2**27)
    with anyio.fail_after(HANG):
        async with running(settings=settings, channel_settings=channel_settings) as (_, _, stub):
            done = []

            async def large():
                done.append(len(await stub.unary(bytes(2**26))))

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(large)
                for _ in range(5):
                    assert await stub.unary(b"small") == b"small"
                assert not done
            assert done == [2**26]


async def test_socket_is_closed_if_setting_its_options_fails(monkeypatch):
    """The server may reset it before its options are set."""
    lost = []

    def prepare_socket(raw, **_):
        lost.append(raw)
        raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr(connector, "prepare_socket", prepare_socket)
    with socket.create_server(("127.0.0.1", 0)) as server:
        with pytest.raises(ConnectError, match="Invalid argument"):
            await connect(TcpAddress("127.0.0.1", server.getsockname()[1]))
    assert [raw.fileno() for raw in lost] == [-1]


async def test_connect_error_includes_the_os_reason():
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
    for address in (TcpAddress("127.0.0.1", port), TcpAddress("localhost", port)):
        with pytest.raises(ConnectError, match="refused"):
            await connect(address)
    with pytest.raises(ConnectError, match="no Unix sockets" if WINDOWS else "No such file"):
        await connect(UnixAddress("/nowhere/socket"))


@pytest.mark.posix("Windows discards the data that precedes a reset")
@pytest.mark.parametrize("operation", ["receive", "send"])
async def test_reset_that_arrives_with_data_fails_the_next_operation(operation):
    """uvloop closes its watcher of the socket when it reports both."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        near = await connect(TcpAddress(*listener.getsockname()))
        far, _ = listener.accept()

    async def reset():
        with far:
            far.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            far.send(b"last")

    with anyio.fail_after(HANG):
        async with near, anyio.create_task_group() as tasks:
            tasks.start_soon(reset)
            with pytest.raises((anyio.BrokenResourceError, anyio.EndOfStream)):
                assert await near.receive() == b"last"
                while True:
                    await (near.receive() if operation == "receive" else near.send(b"more"))
