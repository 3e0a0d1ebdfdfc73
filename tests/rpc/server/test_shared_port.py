"""A port that several servers share, and sockets that somebody else has made."""

import socket

import pytest

from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError
from orbit_net.server import Server
from support.echo import Echo, EchoStub, RawCodec
from support.patience import HANG

pytestmark = pytest.mark.anyio


class Named(Echo):
    """Tells who it is."""

    def __init__(self, name):
        self.name = name

    async def unary(self, request):
        """Answer with the name."""
        return self.name


async def ask(target):
    """Return who answers at a new connection."""
    async with Channel(target, codec=RawCodec()) as channel:
        return await EchoStub(channel).unary(b"", timeout=HANG)


async def test_a_port_is_shared():
    """Of two servers with ``reuse_port`` both get connections; one without is refused."""
    first, second = Server([Named(b"1")], codec=RawCodec()), Server([Named(b"2")], codec=RawCodec())
    async with first, second, Server([]) as third:
        [target] = await first.listen("127.0.0.1:0", reuse_port=True)
        assert await second.listen(target, reuse_port=True) == [target]
        answers = set()
        while len(answers) < 2:
            answers.add(await ask(target))
        with pytest.raises(ConfigurationError, match="in use"):
            await third.listen(target)


async def test_what_cannot_be_shared(monkeypatch, tmp_path):
    """A Unix socket has no port, and not every system shares them."""
    async with Server([]) as server:
        with pytest.raises(ConfigurationError, match="a Unix socket has no port to share"):
            await server.listen(f"unix:{tmp_path}/s", reuse_port=True)
        monkeypatch.delattr(socket, "SO_REUSEPORT")
        with pytest.raises(ConfigurationError, match="this system cannot share ports"):
            await server.listen("127.0.0.1:0", reuse_port=True)


async def test_sockets_of_a_supervisor():
    """A server accepts from sockets that listen already, tells their target, and closes them; others are refused."""
    with socket.create_server(("127.0.0.1", 0)) as raw:
        port = raw.getsockname()[1]
        async with Server([Named(b"1")], codec=RawCodec()) as server:
            assert await server.listen("127.0.0.1:0", sockets=[raw]) == [f"127.0.0.1:{port}"]
            assert await ask(server.addresses[0]) == b"1"
            await server.drain()
        assert raw.fileno() == -1
    async with Server([]) as server:
        with socket.socket() as raw, pytest.raises(ConfigurationError, match="given sockets"):
            await server.listen("127.0.0.1:0", sockets=[raw])


async def test_who_stands_in():
    """What a process does not accept in time is accepted by another one that has its socket."""
    with socket.create_server(("127.0.0.1", 0)) as raw:
        target = f"127.0.0.1:{raw.getsockname()[1]}"
        async with Server([Named(b"2")], codec=RawCodec()) as server:
            await server.stand_in([raw.dup()])
            assert await ask(target) == b"2"
            assert server.addresses == ()
