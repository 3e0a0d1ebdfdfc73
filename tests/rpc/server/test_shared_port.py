"""SO_REUSEPORT, and listening sockets passed in by a supervisor."""

import socket

import pytest

from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError
from orbit_net.server import Server
from support.echo import Echo, EchoStub, RawCodec
from support.timeouts import HANG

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


@pytest.mark.posix("SO_REUSEPORT")
async def test_only_servers_with_reuse_port_share_a_port():
    first, second = Server([Named(b"1")], codec=RawCodec()), Server([Named(b"2")], codec=RawCodec())
    async with first, second, Server([]) as third:
        [target] = await first.listen("127.0.0.1:0", reuse_port=True)
        assert await second.listen(target, reuse_port=True) == [target]
        answers = set()
        while len(answers) < 2:
            answers.add(await ask(target))
        with pytest.raises(ConfigurationError, match="in use"):
            await third.listen(target)


async def test_reuse_port_is_rejected_for_unix_sockets_and_unsupported_systems(monkeypatch, socket_folder):
    async with Server([]) as server:
        with pytest.raises(ConfigurationError, match=r"Unix socket.*no port"):
            await server.listen(f"unix:{socket_folder}/s", reuse_port=True)
        monkeypatch.delattr(socket, "SO_REUSEPORT", raising=False)
        with pytest.raises(ConfigurationError, match="this system cannot share ports"):
            await server.listen("127.0.0.1:0", reuse_port=True)


async def test_server_adopts_listening_sockets_and_rejects_unbound_ones():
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


async def test_standby_server_accepts_connections_the_socket_owner_does_not():
    with socket.create_server(("127.0.0.1", 0)) as raw:
        target = f"127.0.0.1:{raw.getsockname()[1]}"
        async with Server([Named(b"2")], codec=RawCodec()) as server:
            await server.stand_in([raw.dup()])
            assert await ask(target) == b"2"
            assert server.addresses == ()
