"""No timer stops a transfer that is moving, over a slow link or to a slow reader. Dead peers are still found."""

import pickle
from contextlib import AsyncExitStack
from dataclasses import replace

import anyio
import pytest
from hyperframe.frame import GoAwayFrame, HeadersFrame, PingFrame, WindowUpdateFrame

from orbit_net._rpc.http2.peer_timeouts import StallBudget
from orbit_net.client import Channel, ChannelSettings, KeepaliveSettings
from orbit_net.errors import RpcError
from orbit_net.server import ConnectionAgeSettings, PeerTimeoutSettings, Server, ServerKeepaliveSettings, ServerSettings
from orbit_net.status import Status
from support.certificates import Site
from support.echo import Echo, EchoStub, RawCodec
from support.rawpeer import OK_HEADERS, OK_TRAILERS, RawPeer, message
from support.slow_link import SlowLink, SlowNetwork, linked

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

PINGING = ChannelSettings(keepalive=KeepaliveSettings(time=10, timeout=5))
MIB = 2**20


class Sized(Echo):
    """Responds with as many bytes as a request specifies."""

    ended = 0

    async def unary(self, request):
        return bytes(int(request[:10]))

    async def count(self, request):
        count, size = map(int, request.split())
        try:
            for _ in range(count):
                yield bytes(size)
        finally:
            self.ended += 1


@pytest.mark.parametrize("queue", [0.1, 100])
@pytest.mark.parametrize(("up", "down"), [(400_000, 0), (10, 400_000)])
@pytest.mark.slow
async def test_keepalive_of_neither_side_ends_a_large_message_on_a_slow_link(up, down, queue):
    settings = ServerSettings(keepalive=ServerKeepaliveSettings(time=10, timeout=5))
    async with linked(SlowLink(0.3, 0.064, queue), Sized(), settings=settings, channel_settings=PINGING) as (*_, stub):
        assert len(await stub.unary((b"%d" % down).ljust(up))) == down


@pytest.mark.slow
async def test_pings_during_a_trickle_of_requests_are_not_strikes():
    async def requests():
        for _ in range(30):
            yield b"1"
            await anyio.sleep(4)

    async with linked(SlowLink(0.1, 1), channel_settings=PINGING) as (*_, stub):
        assert await stub.sum(requests()) == b"30"


@pytest.mark.slow
async def test_keepalive_finds_a_link_that_is_cut_during_an_upload():
    link = SlowLink(0.1, 0.064)

    async def cut():
        await anyio.sleep(20)
        link.silence()

    async with linked(link, channel_settings=PINGING) as (*_, stub), anyio.create_task_group() as tasks:
        tasks.start_soon(cut)
        with pytest.raises(RpcError, match="keepalive"):
            await stub.unary(bytes(MIB))
        assert anyio.current_time() <= link.silent_from + 15


@pytest.mark.parametrize(("stall", "pause", "pauses"), [({}, 1, 80), ({}, 600, 1), ({"stall": 2}, 0.5, 40)])
@pytest.mark.slow
async def test_slow_reader_gets_its_whole_stream(stall, pause, pauses):
    settings, received = ServerSettings(patience=PeerTimeoutSettings(**stall)), 0
    pinging = replace(PINGING, stream_window=200_000)
    async with linked(SlowLink(0.01, 100), Sized(), settings=settings, channel_settings=pinging) as (*_, stub):
        async for _ in stub.count(b"500 1000"):
            received += 1
            if received <= pauses:
                await anyio.sleep(pause)
    assert received == 500


@pytest.mark.slow
@pytest.mark.parametrize("cause", [None, "cut", "setting", "memory"])
async def test_paused_streams_are_reset_only_for_a_cause(cause, monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.http2.peer_timeouts._STALL_BUDGET", 50_000 if cause == "memory" else MIB)
    settings = ServerSettings(patience=PeerTimeoutSettings(stall=60)) if cause == "setting" else ServerSettings()
    settings = pickle.loads(pickle.dumps(settings))  # as for a worker process
    link, service = SlowLink(0.01, 100), Sized()
    async with linked(link, service, settings=settings) as (*_, stub), AsyncExitStack() as calls:
        for _ in range(2):
            await anext(await calls.enter_async_context(stub.count(b"10000 10000")))
        await anyio.sleep(2)
        if cause == "cut":
            link.silence()
        await anyio.sleep(70)
        assert service.ended == (2 if cause else 0)


async def test_stall_budget_drops_the_largest_holders_first():
    budget, settings = StallBudget(), PeerTimeoutSettings()
    assert budget.spares("hoarder", 64 * MIB, settings)
    assert budget.spares("reader", MIB, settings)
    assert not budget.spares("hoarder", 64 * MIB, settings)
    budget.release("reader")
    assert sum(budget.spares(number, MIB, settings) for number in range(100)) == 64


@pytest.mark.parametrize("queue", [0.1, 100])
@pytest.mark.parametrize("cause", ["drain", "max_age", "max_idle"])
@pytest.mark.slow
async def test_graceful_close_delivers_the_last_response_over_a_slow_link(cause, queue):
    settings = ServerSettings(life=ConnectionAgeSettings(**{} if cause == "drain" else {cause: 2}))

    async def drain():
        await anyio.sleep(2)
        await server.drain(600)

    began, link = anyio.current_time(), SlowLink(0.3, 0.064, queue)
    async with linked(link, Sized(), settings=settings) as (server, _, stub), anyio.create_task_group() as tasks:
        if cause == "drain":
            tasks.start_soon(drain)
        assert len(await stub.unary(b"600000")) == 600_000
    assert anyio.current_time() - began < 600_000 / link.rate + 10


@pytest.mark.slow
async def test_graceful_close_with_tls_delivers_a_response_that_a_proxy_has_buffered(tmp_path):
    site, settings = Site(tmp_path), ServerSettings(life=ConnectionAgeSettings(max_age=5))
    async with (
        Server([Sized()], codec=RawCodec(), settings=settings, tls=site.for_server(poll_interval=None)) as server,
        anyio.create_task_group() as tasks,
    ):
        network = SlowNetwork(tasks, SlowLink(0.1, 0.064, 200))
        network.serve("far:1", server.serve_stream)
        tls, connector = site.for_client(poll_interval=None), network.connector("far:1")
        async with Channel("localhost:1", codec=RawCodec(), tls=tls, connector=connector) as channel:
            assert len(await EchoStub(channel).unary(b"900000")) == 900_000
        await network.close()


async def test_client_provokes_no_reset_from_a_server_that_has_closed_with_its_response_in_the_socket():
    ours, theirs = SlowLink(0.1, 0.256, 100).pair()

    async def connect():
        return ours

    async def serve():
        peer, body = RawPeer(theirs), message(bytes(250_000))
        frames = [peer.data(1, body[at : at + 10_000]) for at in range(0, len(body), 10_000)]
        await peer.accept()
        await peer.read(HeadersFrame)
        await peer.send(peer.headers(1, OK_HEADERS), *frames[:10])
        while not isinstance(ping := await peer.frame(), PingFrame):
            pass
        await peer.send(
            PingFrame(0, ping.opaque_data, flags=["ACK"]), *frames[10:], peer.headers(1, OK_TRAILERS, end=True)
        )
        with anyio.move_on_after(1):
            await peer.until_closed()
        await theirs.aclose()

    async with Channel("far:1", codec=RawCodec(), connector=connect) as channel, anyio.create_task_group() as tasks:
        tasks.start_soon(serve)
        assert len(await EchoStub(channel).unary(b"")) == 250_000


@pytest.mark.slow
@pytest.mark.parametrize("count", [40, 75, 110])
async def test_stream_from_a_draining_server_survives_its_early_close(count):
    ours, theirs = SlowLink(0.1, 2, 100).pair()

    async def connect():
        return ours

    async def serve():
        peer, body, window = RawPeer(theirs), message(bytes(10_000)) * count, 262_144
        await peer.accept()
        await peer.read(HeadersFrame)
        await peer.send(peer.headers(1, OK_HEADERS), GoAwayFrame(0, last_stream_id=1))
        while body:
            if size := min(window, 16_384):
                await peer.send(peer.data(1, body[:size]))
                body, window = body[size:], window - size
            elif isinstance(frame := await peer.frame(), WindowUpdateFrame) and frame.stream_id:
                window += frame.window_increment
        await peer.send(peer.headers(1, OK_TRAILERS, end=True))
        await theirs.aclose()

    async with Channel("far:1", codec=RawCodec(), connector=connect) as channel, anyio.create_task_group() as tasks:
        tasks.start_soon(serve)
        assert [len(one) async for one in EchoStub(channel).count(b"")] == [10_000] * count


@pytest.mark.slow
async def test_end_of_the_grace_period_stops_a_response_that_is_on_its_way():
    settings = ServerSettings(life=ConnectionAgeSettings(max_age=2, age_grace=70))
    async with linked(SlowLink(0.3, 0.016), Sized(), settings=settings) as (*_, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"200000")
    assert raised.value.status is Status.UNAVAILABLE


@pytest.mark.parametrize("is_cut", [False, True])
@pytest.mark.slow
async def test_keepalive_as_the_manual_advises_keeps_a_quiet_feed_open_until_its_link_is_cut(is_cut):
    client = ChannelSettings(keepalive=KeepaliveSettings(time=30))
    settings = ServerSettings(keepalive=ServerKeepaliveSettings(time=60, min_ping_interval=20))
    link = SlowLink(0.2, 1)
    async with linked(link, settings=settings, channel_settings=client) as (server, _, stub), stub.chat() as feed:
        for _ in range(2):
            await feed.send_message(b"news")
            assert await feed.recv_message() == b"news"
            await anyio.sleep(900)
        if is_cut:
            link.silence()
            with pytest.raises(RpcError, match="keepalive"), anyio.fail_after(50):
                await feed.recv_message()
            await anyio.sleep_until(link.silent_from + 80)
        assert server._handler_pool.busy == (not is_cut)
        await feed.aclose()
