"""Keepalive, idle timeouts and TCP options, from channel and server settings to the wire."""

import socket

import anyio
import pytest
from anyio.abc import SocketAttribute
from hyperframe.frame import GoAwayFrame, PingFrame

from orbit_net.client import ChannelSettings, Connectivity, KeepaliveSettings
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.server import ConnectionAgeSettings, ServerKeepaliveSettings, ServerSettings
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.echo import running
from support.memory import in_memory
from support.rawpeer import message, raw_client, request_headers, scripted
from support.settle import assert_no_leaks, connections_of, turns, until

pytestmark = pytest.mark.anyio

IDLE = ChannelSettings(idle_timeout=0.05)


def test_channel_defaults_to_300_s_idle_timeout():
    settings = ChannelSettings()
    assert settings.idle_timeout == 300.0
    assert settings.keepalive == KeepaliveSettings()
    assert ServerSettings().keepalive == ServerKeepaliveSettings()
    assert ServerSettings().life == ConnectionAgeSettings()
    upkeep = settings.upkeep()
    assert upkeep.life.max_idle == 300.0
    assert upkeep.patience.stall == upkeep.patience.handshake == float("inf")


@pytest.mark.parametrize("value", [0, -1.0, float("nan")])
def test_idle_timeout_must_be_positive_or_none(value):
    with pytest.raises(ConfigurationError, match=f"idle_timeout is {value}"):
        ChannelSettings(idle_timeout=value)
    assert ChannelSettings(idle_timeout=None).upkeep().life.max_idle is None


async def test_too_many_pings_goaway_doubles_the_keepalive_interval():
    """GOAWAY(ENHANCE_YOUR_CALM, too_many_pings) doubles the time between pings for all later connections (gRFC A8)."""
    complaints = [(11, b"too_many_pings"), (11, b"too_many_pings"), (11, b"too many calls"), (0, b"too_many_pings")]

    async def script(peer):
        await peer.accept()
        stream_id, _, _ = await peer.request()
        await peer.respond(stream_id, b"x")
        if complaints:
            code, debug = complaints.pop(0)
            await peer.send(peer.goaway(stream_id, code, debug))
        await peer.until_closed()

    settings = ChannelSettings(keepalive=KeepaliveSettings(time=30))
    async with scripted(script, settings=settings) as (channel, stub):
        intervals = []
        for _ in range(5):
            await stub.unary(b"x")
            [connection] = connections_of(channel)
            intervals.append(connection._timers._keepalive.interval)
            await until(lambda: channel.state is Connectivity.IDLE or not complaints)
            await until(lambda: len(connections_of(channel)) <= 1)
            if channel.state is Connectivity.IDLE:
                await until(lambda: not connections_of(channel))
        assert intervals == [30.0, 60.0, 120.0, 120.0, 120.0]


async def test_client_pinging_our_server_too_often_reconnects_and_slows_down(monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.http2.keepalive.LEAST_TIME", 0.02)
    pinging = ChannelSettings(keepalive=KeepaliveSettings(time=0.02, permit_without_calls=True))
    async with in_memory(channel_settings=pinging) as (_, channel, stub):
        assert await stub.unary(b"x") == b"x"
        await until(lambda: channel.subchannel._slower == 2)
        assert await stub.unary(b"x") == b"x"


@pytest.mark.slow
async def test_unanswered_keepalive_ping_fails_the_call(monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.http2.keepalive.LEAST_TIME", 0.02)

    async def script(peer):
        await peer.accept()
        await peer.request()
        await anyio.sleep_forever()

    settings = ChannelSettings(keepalive=KeepaliveSettings(time=0.02, timeout=0.05))
    async with scripted(script, settings=settings) as (_, stub):
        with pytest.raises(RpcError, match=r"keepalive.*0\.05 s") as raised:
            await stub.unary(b"x")
        assert raised.value.status is Status.UNAVAILABLE


# --- strikes, from the wire ------------------------------------------------------------------------


async def test_server_sends_too_many_pings_goaway_on_the_fourth_ping():
    async with raw_client() as (_, peer):
        await peer.send(*[PingFrame(0, b"%08d" % number) for number in range(4)])
        goaway = await peer.read(GoAwayFrame)
        assert (goaway.error_code, goaway.additional_data) == (11, b"too_many_pings")
        frames = await peer.until_closed()
        assert not [frame for frame in frames if isinstance(frame, GoAwayFrame)]


@pytest.mark.slow
async def test_ping_after_each_response_message_is_not_a_ping_strike():
    """A client that pings after each message that it gets, as bandwidth estimators do, is served on."""
    async with raw_client() as (_, peer):
        await peer.send(peer.headers(1, request_headers("/test.Echo/Chat")))
        for number in range(200):
            await peer.send(peer.data(1, message(b"x")))
            await peer.read()
            await peer.send(PingFrame(0, b"%08d" % number))
        await peer.send(peer.data(1, end=True))
        _, _, trailers = await peer.response(1)
        assert trailers == {"grpc-status": "0"}


@pytest.mark.slow
async def test_adaptive_window_probes_never_trigger_too_many_pings():
    strict = ServerKeepaliveSettings(min_ping_interval=7_200)
    settings = ServerSettings(adaptive_window=True, keepalive=strict)
    async with running(settings=settings, channel_settings=ChannelSettings(adaptive_window=True)) as (
        server,
        channel,
        stub,
    ):
        payload = bytes(1_000_000)
        async with stub.chat() as stream:
            for _ in range(50):
                await stream.send_message(payload)
                assert len(await stream.recv_message()) == len(payload)
            await stream.end()
        assert channel.subchannel._slower == 1
        assert channel.state is Connectivity.READY
        await assert_no_leaks(server, channel)


# --- sockets ---------------------------------------------------------------------------------------


def options(connection):
    """Return what the system is told about one connection's socket: TCP_NODELAY, SO_KEEPALIVE, TCP_KEEPIDLE."""
    raw = connection._transport.extra(SocketAttribute.raw_socket)
    return (
        bool(raw.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)),
        bool(raw.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)),
        raw.getsockopt(socket.IPPROTO_TCP, getattr(socket, "TCP_KEEPIDLE", None) or socket.TCP_KEEPALIVE),
    )


@pytest.mark.wine_gap("TCP keepalive options")
@pytest.mark.parametrize(("seconds", "on"), [(60.0, True), (17.0, True), (0.2, True), (None, False)])
async def test_tcp_keepalive_setting_reaches_client_and_server_sockets(seconds, on):
    assert KeepaliveSettings().tcp_time == ServerKeepaliveSettings().tcp_time == 60.0
    settings = ServerSettings(keepalive=ServerKeepaliveSettings(tcp_time=seconds))
    channel_settings = ChannelSettings(keepalive=KeepaliveSettings(tcp_time=seconds))
    async with running(settings=settings, channel_settings=channel_settings) as (server, channel, stub):
        await stub.unary(b"x")
        for owner in (server, channel):
            [connection] = connections_of(owner)
            no_delay, keepalive, idle = options(connection)
            assert (no_delay, keepalive) == (True, on)
            if on:
                assert idle == max(1, seconds)


async def test_idle_channel_closes_its_connection_and_reconnects_on_next_call():
    async with virtual_time(), in_memory(channel_settings=IDLE) as (server, channel, stub):
        for connects in (1, 2, 3):
            assert await stub.unary(b"x") == b"x"
            assert channel.subchannel._connector.connects == connects
            await until(lambda: channel.state is Connectivity.IDLE)
            await until(lambda: not connections_of(channel) and not connections_of(server))
        await assert_no_leaks(server, channel)


@pytest.mark.slow
async def test_calls_racing_the_channel_idle_timeout_succeed():
    async with virtual_time(), in_memory(channel_settings=IDLE) as (_, channel, stub):
        for number in range(36):
            assert await stub.unary(b"%d" % number) == b"%d" % number
            await anyio.sleep(number % 12 / 200)
        assert channel.subchannel._connector.connects > 1


@pytest.mark.slow
@pytest.mark.parametrize("age", [{"max_idle": 0.05}, {"max_age": 0.05}])
async def test_calls_racing_server_max_idle_or_max_age_succeed(age):
    settings = ServerSettings(life=ConnectionAgeSettings(**age))
    async with virtual_time(), in_memory(settings=settings) as (_, channel, stub):
        for number in range(36):
            assert await stub.unary(b"%d" % number) == b"%d" % number
            await anyio.sleep(number % 12 / 200)
        assert channel.subchannel._connector.connects > 1


async def test_deadline_passing_after_the_response_does_not_fail_the_call():
    async with virtual_time(), in_memory() as (server, channel, stub):
        async with stub.chat(timeout=10.0) as call:
            await call.send_message(b"x")
            await call.end()
            await until(lambda: call._call.stream.ended)
            assert await call.recv_message() == b"x"
            assert await call.recv_message() is None
            await anyio.sleep_until(call._call.deadline)
            await turns(5)
            assert await call.recv_message() is None
        await assert_no_leaks(server, channel)
