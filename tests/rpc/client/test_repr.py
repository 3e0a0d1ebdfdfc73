"""The reprs of channels, servers, connections and calls."""

import re

import pytest

from orbit_net.client import Channel
from orbit_net.server import Server, current_call
from support.echo import Echo, EchoStub, RawCodec
from support.memory import in_memory
from support.settle import connections_of, until

pytestmark = pytest.mark.anyio


class Remembering(Echo):
    """Keeps the texts of its call at each stage."""

    def __init__(self):
        self.texts = []

    async def chat(self, stream):
        self.texts.append(repr(stream))
        await stream.recv_message()
        await stream.send_message(b"x")
        self.texts.append(repr(current_call()))


async def test_channel_and_connection_reprs_show_target_state_and_streams():
    async with Server([Echo()], codec=RawCodec()) as server:
        [target] = await server.listen("127.0.0.1:0")
        channel = Channel(target, codec=RawCodec())
        assert f"{target} idle" in repr(channel)
        async with channel:
            call = EchoStub(channel).chat()
            async with call:
                await call.send_request()
                assert f"{target} ready, 1 streams" in repr(channel)
                [connection] = connections_of(channel)
                assert f"{target} open, 1 streams" in repr(connection)
                assert "Stream 1 open" in repr(call._call.stream)
                await until(lambda: connections_of(server))
                [theirs] = connections_of(server)
                assert re.fullmatch(r"<Connection server 127\.0\.0\.1:\d+ open, \d streams>", repr(theirs))
                await call.end()
        assert f"{target} shutdown" in repr(channel.subchannel)
        assert f"{target} closed" in repr(connection)


async def test_server_repr_shows_state_addresses_and_connections():
    server = Server([Echo()], codec=RawCodec())
    assert "Server new" in repr(server)
    async with server:
        [target] = await server.listen("127.0.0.1:0")
        assert re.search(rf"open.*{target}.*0 connections", repr(server))
        server._draining = True
        assert repr(server).startswith("<Server draining on")
    assert re.search(rf"closed.*{target}", repr(server))


async def test_call_reprs_show_method_state_and_message_counts():
    service = Remembering()
    async with in_memory(service) as (_, _, stub):
        call = stub.chat()
        assert "/test.Echo/Chat new" in repr(call)
        async with call:
            await call.send_message(b"x")
            assert re.search(r"open.*1 sent.*0 received", repr(call))
            await call.recv_message()
            assert await call.recv_message() is None
        assert re.search(r"over.*1 sent.*1 received", repr(call))
        replies = stub.count(b"1")
        assert "/test.Echo/Count new" in repr(replies)
    assert re.search(r"Chat open.*0 received.*0 sent", service.texts[0])
    assert re.search(r"Chat open.*1 received.*1 sent", service.texts[1])
