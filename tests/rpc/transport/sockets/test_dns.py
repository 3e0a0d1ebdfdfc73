"""Targets that name their DNS server."""

import socket
import struct
from contextlib import asynccontextmanager

import anyio
import pytest
from anyio.abc import SocketAttribute

from orbit_net._rpc.transport.sockets.dns import lookup_at
from orbit_net.client import Channel, RoundRobin
from orbit_net.errors import ConfigurationError, ConnectError
from orbit_net.net import TcpAddress
from support.echo import EchoStub, RawCodec
from support.fleet import servers_only

pytestmark = pytest.mark.anyio

SHOP = TcpAddress("shop.test", 80)


def record(kind, data):
    return b"\xc0\x0c" + struct.pack("!2HIH", kind, 1, 60, len(data)) + data


def response(query, *records, code=0):
    return query[:2] + struct.pack("!5H", 0x8180 | code, 1, len(records), 0, 0) + query[12:] + b"".join(records)


def loopback(query):
    """An alias, and then the address of the requested family."""
    assert query[2:-3] == b"\1\0\0\1\0\0\0\0\0\0\4shop\4test\0\0"
    address = record(1, socket.inet_aton("127.0.0.1")) if query[-3] == 1 else record(28, bytes(15) + b"\1")
    return response(query, record(5, b"\1a\xc0\x0c"), address)


def only_ipv4(query):
    return loopback(query) if query[-3] == 1 else response(query, code=2)


@asynccontextmanager
async def dns_server(respond):
    async def serve(stream):
        async with stream:
            message = respond((await stream.receive())[2:])
            if message is not None:
                await stream.send(len(message).to_bytes(2) + message)

    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, serve)
        yield TcpAddress("127.0.0.1", listener.extra(SocketAttribute.local_port))
        tasks.cancel_scope.cancel()


async def test_dns_lookup_returns_ipv4_and_ipv6_addresses():
    """The alias before them is skipped."""
    async with dns_server(loopback) as server:
        assert await lookup_at(server, SHOP) == [TcpAddress("127.0.0.1", 80), TcpAddress("::1", 80)]


@pytest.mark.parametrize("balancing", [None, RoundRobin()])
async def test_channel_resolves_at_the_dns_server_named_in_its_target(balancing):
    async with servers_only(1) as servers, dns_server(only_ipv4) as dns:
        name = f"shop.test:{servers.targets[0].rpartition(':')[2]}"
        async with Channel(f"dns://{dns}/{name}", codec=RawCodec(), balancing=balancing) as channel:
            assert await EchoStub(channel).unary(b"x", timeout=10) == b"0"
            assert channel.context.methods.authority == name.encode()


@pytest.mark.parametrize(
    ("respond", "reason"),
    [
        (lambda query: response(query, code=3), "NXDOMAIN"),
        (response, "has no address"),
        (lambda query: loopback(query)[:-1], "malformed"),
        (lambda query: response(query, record(query[-3], b"abc")), "malformed"),
        (lambda _: b"x", "malformed"),
        (lambda _: None, "closed the connection"),
    ],
)
async def test_dns_failure_names_host_server_and_cause(respond, reason):
    async with dns_server(respond) as server:
        with pytest.raises(ConnectError, match=rf"shop\.test.*{server}.*{reason}"):
            await lookup_at(server, SHOP)


async def test_lookup_at_a_silent_dns_server_times_out(monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.transport.sockets.dns._TIMEOUT", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(ConnectError, match="timed out"):
        await lookup_at(TcpAddress(*silent.getsockname()), SHOP)


def test_channel_rejects_an_invalid_dns_server_address():
    with pytest.raises(ConfigurationError, match="has the port 'x'"):
        Channel("dns://127.0.0.1:x/shop.test")
