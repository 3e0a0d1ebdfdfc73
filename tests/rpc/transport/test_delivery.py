"""Progress over real sockets: what TCP reports, TCP_USER_TIMEOUT, and readers that pause."""

import socket
import sys

import anyio
import pytest
from anyio.abc import SocketAttribute

from orbit_net._rpc.transport.delivery import Delivery
from orbit_net.client import Channel, ChannelSettings, KeepaliveSettings
from orbit_net.net import SocketStream
from orbit_net.server import Server
from orbit_net.testing import virtual_time
from support.echo import Echo, EchoStub, RawCodec, running
from support.settle import until

pytestmark = pytest.mark.anyio
linux = pytest.mark.skipif(sys.platform != "linux", reason="not applicable: needs Linux's TCP options")


def user_timeout(stream):
    return stream.extra(SocketAttribute.raw_socket).getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)


@pytest.fixture
async def pair():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        ours = SocketStream(socket.create_connection(listener.getsockname()))
        async with ours, SocketStream(listener.accept()[0]) as theirs:
            yield ours, theirs


@linux
@pytest.mark.parametrize(("time", "expected"), [(None, 0), (30, 7_000)])
async def test_keepalive_sets_the_tcp_user_timeout(time, expected, monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.transport.connection_timers._DORMANT_AFTER", 3_600)
    settings = ChannelSettings(keepalive=KeepaliveSettings(time=time, timeout=7))
    async with running(channel_settings=settings) as (server, channel, stub):
        await stub.unary(b"")
        assert user_timeout(channel.transport.connection.attributes) == expected
        assert [user_timeout(each.attributes) for each in server._connections] == [20_000]


@linux
@pytest.mark.slow
async def test_tcp_user_timeout_is_suspended_while_the_peer_keeps_its_window_closed(pair):
    ours, _ = pair
    delivery = Delivery(ours)

    def is_suspended():
        delivery.sample(0)
        delivery.limit(20, 0, is_quiet=False)
        return not user_timeout(ours)

    assert not is_suspended()
    ours.send_now([bytes(16_000_000)])
    await until(is_suspended)
    assert delivery.is_reachable


@linux
async def test_only_a_queue_that_advances_is_a_sign_of_life(pair):
    ours, theirs = pair
    delivery = Delivery(ours)
    delivery.sample(0)
    await ours.send(b"ping")
    await until(lambda: delivery.sample(1))
    ours.send_now([bytes(16_000_000)])
    delivery.sample(2)
    assert delivery.moved_at < 0
    while not delivery.sample(2):
        await theirs.receive()
    delivery.sample(3)
    assert delivery.moved_at == 3
    assert delivery.delivered + delivery.backlog == 16_000_004


class Rows(Echo):
    sent = 0

    async def count(self, request):
        while self.sent < 1_000:
            self.sent += 1
            yield bytes(50_000)

    async def pause(self):
        """Let five minutes pass, in which the client reads nothing."""
        async with virtual_time(patience=0.005):
            await anyio.sleep(300)
        assert self.sent < 1_000


@pytest.mark.slow
@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
async def test_grpcio_reader_that_returns_no_credit_for_minutes_gets_its_whole_stream():
    grpc, service = pytest.importorskip("grpc"), Rows()
    async with Server([service], codec=RawCodec()) as server:
        [target] = await server.listen("127.0.0.1:0")
        with grpc.insecure_channel(target) as channel:
            rows = channel.unary_stream("/test.Echo/Count")(b"")
            await anyio.to_thread.run_sync(next, rows)
            await service.pause()
            assert await anyio.to_thread.run_sync(sum, (1 for _ in rows)) == 999


@pytest.mark.slow
@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
@pytest.mark.parametrize("protocol", ["connect", "grpc-web"])
async def test_http1_reader_whose_tcp_window_stays_closed_for_minutes_gets_its_whole_stream(protocol):
    service = Rows()
    async with Server([service], codec=RawCodec(), web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(f"http://{target}", protocol=protocol, codec=RawCodec()) as channel:
            rows = EchoStub(channel).count(b"")
            await anext(rows)
            await service.pause()
            assert sum([1 async for _ in rows]) == 999
