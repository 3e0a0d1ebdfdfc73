"""A server that goes while clients connect: none is reset, each is told."""

import socket
from contextlib import ExitStack

import anyio
import pytest
from hyperframe.frame import GoAwayFrame, SettingsFrame

from orbit_net.client import Channel
from orbit_net.server import Server
from support.echo import Echo, EchoStub, RawCodec
from support.memory import HANG, memory_pair
from support.rawpeer import HELLO, RawPeer
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.once]

BURST = 100


def connect(stack, address):
    """Return a socket that the system has connected, with a client's first frames; the server has not accepted it."""
    if address.startswith("unix:"):
        client = stack.enter_context(socket.socket(socket.AF_UNIX))
        client.connect(address.removeprefix("unix:"))
    else:
        host, _, port = address.rpartition(":")
        client = stack.enter_context(socket.create_connection((host, int(port))))
    # Now, and not in the client's turn: what comes after the server has closed its end resets the connection.
    client.sendall(HELLO)
    client.setblocking(False)
    return client


async def told(client):
    """Return the kinds of frames that a client reads, answering pings, before the server closes."""
    kind = anyio.abc.UNIXSocketStream if client.family == socket.AF_UNIX else anyio.abc.SocketStream
    async with await kind.from_socket(client) as stream:
        peer = RawPeer(stream)
        try:
            while True:
                await peer.read(GoAwayFrame)
        except (anyio.EndOfStream, anyio.IncompleteRead):
            return [type(frame) for frame in peer.seen]


@pytest.mark.slow
@pytest.mark.parametrize("way", ["drain", "close"])
@pytest.mark.parametrize("family", ["tcp", "unix"])
async def test_who_has_connected_is_accepted(family, way, tmp_path):
    """Connections that wait in the queue of the system get SETTINGS and GOAWAY, and an orderly end; none is reset."""
    with anyio.fail_after(HANG), ExitStack() as stack:
        async with Server([Echo()], codec=RawCodec()) as server:
            [target] = await server.listen("127.0.0.1:0" if family == "tcp" else f"unix:{tmp_path}/s")
            await until(lambda: True)
            clients = [connect(stack, target) for _ in range(BURST)]
            seen = []

            async def client(number):
                seen.append(await told(clients[number]))

            async with anyio.create_task_group() as tasks:
                if way == "close":
                    server.close()
                else:
                    tasks.start_soon(server.drain)
                for number in range(BURST):
                    tasks.start_soon(client, number)
            await server.wait_closed()
        assert len(seen) == BURST
        assert all(kinds[0] is SettingsFrame and GoAwayFrame in kinds for kinds in seen)
        with pytest.raises(OSError, match=r"refused|No such file"):
            connect(stack, target)


async def test_bursts_around_a_drain():
    """Clients that connect again and again until they are refused: each that was connected is told before its end."""
    with anyio.fail_after(HANG), ExitStack() as stack:
        async with Server([Echo()], codec=RawCodec()) as server:
            [target] = await server.listen("127.0.0.1:0")
            outcomes = []

            async def client():
                while True:
                    try:
                        connected = connect(stack, target)
                    except OSError:
                        return
                    outcomes.append(await told(connected))

            async def drain():
                await until(lambda: len(server.connections) >= 20)
                await server.drain()

            async with anyio.create_task_group() as tasks:
                for _ in range(30):
                    tasks.start_soon(client)
                tasks.start_soon(drain)
        assert len(outcomes) >= 20
        assert all(kinds[0] is SettingsFrame and GoAwayFrame in kinds for kinds in outcomes)


@pytest.mark.parametrize("way", ["drain", "close"])
async def test_a_connection_that_comes_to_a_server_that_goes(way):
    """A byte stream that is handed in late is told as well."""
    with anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
            held, theirs = memory_pair()
            tasks.start_soon(server.serve_stream, theirs)
            await until(lambda: server.connections)
            tasks.start_soon(server.drain)
            await until(lambda: server._draining)
            if way == "close":
                server.close()
            ours, theirs = memory_pair()
            tasks.start_soon(server.serve_stream, theirs)
            async with held, ours:
                peer = RawPeer(ours)
                await peer.begin()
                assert isinstance(await peer.frame(), SettingsFrame)
                assert (await peer.read(GoAwayFrame)).error_code == 0
                with pytest.raises(anyio.EndOfStream):
                    while True:
                        await peer.read(GoAwayFrame)


async def test_a_drain_during_the_handshake(site):
    """A client in its TLS handshake is served to the end of it, told, and calls elsewhere by itself."""
    gate, reached = anyio.Event(), anyio.Event()
    tls = site.for_server()
    with anyio.fail_after(HANG):
        async with (
            Server([Echo()], codec=RawCodec(), tls=tls) as first,
            Server([Echo()], codec=RawCodec(), tls=tls) as second,
            anyio.create_task_group() as tasks,
        ):
            servers = iter([first, second])

            async def connector():
                server = next(servers)
                ours, theirs = memory_pair()
                if server is first:
                    receive = theirs.receive

                    async def late(size=65_536):
                        reached.set()
                        await gate.wait()
                        return await receive(size)

                    theirs.receive = late
                tasks.start_soon(server.serve_stream, theirs)
                return ours

            async def drain():
                await reached.wait()
                tasks.start_soon(first.drain)
                await until(lambda: first._draining)
                gate.set()

            tasks.start_soon(drain)
            async with Channel("localhost:1", codec=RawCodec(), connector=connector, tls=site.for_client()) as channel:
                assert await EchoStub(channel).unary(b"x") == b"x"
            await first.wait_closed()
