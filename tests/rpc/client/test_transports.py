"""The four kinds of call over every kind of transport."""

import re
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.machine import needs_abstract_sockets, needs_ipv6
from support.memory import in_memory

pytestmark = pytest.mark.anyio


class Introspective(Echo):
    """Says who calls."""

    async def unary(self, request):
        return str(current_call().peer).encode() if request == b"peer?" else request


@asynccontextmanager
async def over(kind, socket_folder):
    """Give ``(server, channel, stub)`` over one kind of transport."""
    if kind == "memory":
        async with in_memory(Introspective()) as everything:
            yield everything
        return
    addresses = {
        "tcp": "127.0.0.1:0",
        "name": "localhost:0",
        "ipv6": "[::1]:0",
        "unix": f"unix:{socket_folder}/node.sock",
        "abstract": f"unix-abstract:{socket_folder}",
    }
    async with Server([Introspective()], codec=RawCodec()) as server:
        targets = await server.listen(addresses[kind])
        async with Channel(targets[-1], codec=RawCodec()) as channel:
            yield server, channel, EchoStub(channel)


@pytest.fixture(
    params=[
        "tcp",
        "name",
        pytest.param("ipv6", marks=needs_ipv6),
        pytest.param("unix", marks=pytest.mark.posix("Unix sockets")),
        pytest.param("abstract", marks=needs_abstract_sockets),
        "memory",
    ]
)
async def link(request, socket_folder):
    """A channel to a server over each transport: ``(kind, server, channel, stub)``."""
    async with over(request.param, socket_folder) as (server, channel, stub):
        yield request.param, server, channel, stub


async def test_all_call_types_work_over_every_transport(link):
    _, _, _, stub = link
    for _ in range(2):
        assert await stub.unary(b"hello") == b"hello"
        assert [message async for message in stub.count(b"3")] == [b"0", b"1", b"2"]
        assert await stub.sum([b"1", b"2", b"3"]) == b"6"
        async with stub.chat() as stream:
            for text in (b"one", b"", b"three"):
                await stream.send_message(text)
                assert await stream.recv_message() == text
            await stream.end()
            assert await stream.recv_message() is None


async def test_both_sides_report_the_peer_address_in_target_form(link):
    kind, _, channel, stub = link
    async with stub.chat() as stream:
        assert stream.peer is None
        await stream.send_request()
        seen = str(stream.peer)
        await stream.end()
    theirs = (await stub.unary(b"peer?")).decode()
    if kind in ("tcp", "name", "ipv6"):
        assert seen == channel.target
        assert theirs.rpartition(":")[0] == channel.target.rpartition(":")[0]
        assert theirs != seen
    elif kind == "unix":
        assert seen == channel.target
        assert theirs == "local"
    elif kind == "memory":
        assert (seen, theirs) == ("local", "local")


async def test_message_larger_than_the_windows_round_trips_over_every_transport(link):
    *_, stub = link
    data = bytes(range(256)) * 8_192
    assert await stub.unary(data) == data


@pytest.mark.posix("Unix sockets")
async def test_server_serves_tcp_and_unix_addresses_together(socket_folder):
    async with Server([Echo()], codec=RawCodec()) as server:
        targets = [*(await server.listen("127.0.0.1:0")), *(await server.listen(f"unix:{socket_folder}/s"))]
        for target in targets:
            async with Channel(target, codec=RawCodec()) as channel:
                assert await EchoStub(channel).unary(target.encode()) == target.encode()


async def test_call_to_a_closed_port_is_unavailable_with_address_and_os_error(socket_folder):
    for target in (f"unix:{socket_folder}/none", "127.0.0.1:1"):
        async with Channel(target, codec=RawCodec()) as channel:
            with pytest.raises(
                RpcError,
                match=f"cannot connect to {re.escape(target)}: .*(refused|failed|No such file|no Unix sockets)",
            ) as raised:
                await EchoStub(channel).unary(b"x")
            assert raised.value.status is Status.UNAVAILABLE
            assert raised.value.retryable


async def test_channel_and_server_blocks_do_not_wrap_errors_in_exception_groups():
    error = KeyError("mine")
    with pytest.raises(KeyError) as raised:
        async with over_tcp() as stub:
            await stub.chat().send_request()
            raise error
    assert raised.value is error


@asynccontextmanager
async def over_tcp():
    """Give a stub over TCP, with no task group of the test's own."""
    async with Server([Echo()], codec=RawCodec()) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec()) as channel:
            yield EchoStub(channel)


async def test_cancellation_propagates_through_channel_and_server_blocks():
    with anyio.CancelScope() as scope:
        async with over_tcp() as stub, stub.chat() as stream:
            await stream.send_request()
            scope.cancel()
            await stream.recv_message()
    assert scope.cancelled_caught
