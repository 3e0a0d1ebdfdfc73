"""The end of channels and servers, and keepalive, with changed imports and through install()."""

import asyncio
import copy
import gc
import socket
import ssl
from contextlib import asynccontextmanager

import anyio
import grpclib.client
import pytest
from grpclib.config import Configuration
from grpclib.const import Cardinality, Status
from grpclib.events import SendRequest, listen
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.backend import spawner
from orbit_net.client import KeepaliveSettings
from orbit_net.grpclib import _installed, client, server, testing
from orbit_net.grpclib.config import channel_settings, server_settings
from orbit_net.testing import ChannelFor, virtual_time
from support.failing_peer import PATH, REPLY, FailingPeer, RawCodec
from support.raw_grpclib import Service, call, echo
from support.settle import turns, until

pytestmark = [pytest.mark.once, pytest.mark.slow]


class Overriding(client.Channel):
    async def _create_connection(self):
        return await super()._create_connection()


class Sdk:
    """Owns a channel, which has one of its methods as a listener."""

    def __init__(self, kind, port):
        self.channel = kind("127.0.0.1", port, codec=RawCodec())
        listen(self.channel, SendRequest, self.on_request)

    async def on_request(self, event):
        event.metadata["token"] = "t"


def socket_of(channel):
    return channel._protocol.connection._transport.get_extra_info("socket")


@pytest.mark.anyio
@pytest.mark.parametrize("kind", [client.Channel, _installed.Channel, Overriding])
async def test_dropped_channel_closes_once_its_call_has_ended(kind):
    with FailingPeer("status:0", "after_reply") as peer:
        async with Sdk(kind, peer.port).channel.request(PATH, Cardinality.STREAM_UNARY, bytes, bytes) as stream:
            await stream.send_message(b"")
            gc.collect()
            await turns(20)
            await stream.end()
            assert await stream.recv_message() == REPLY
        del stream  # it has the listener
        await turns(20)
        gc.collect()
        await until(lambda: not peer.sockets)


@pytest.mark.anyio
async def test_finished_call_does_not_keep_its_dropped_channel_open():
    with FailingPeer("status:0", "after_reply") as peer:
        channel = client.Channel("127.0.0.1", peer.port, codec=RawCodec())
        async with channel.request(PATH, Cardinality.UNARY_UNARY, bytes, bytes) as stream:
            await stream.send_message(b"")
        del channel
        await until(lambda: not peer.sockets)
        await stream.recv_trailing_metadata()


@pytest.mark.parametrize("is_dropped", [False, True])
@pytest.mark.parametrize("is_running", [False, True])
def test_socket_is_closed_although_the_loop_stops(is_running, is_dropped):
    def end():
        if not is_dropped:
            channels[0].close()
        channels.clear()
        for _ in range(3):  # PyPy runs one finalizer of a chain in each collection
            gc.collect()

    async def main():
        await call(channels[0])
        raw = socket_of(channels[0])
        if is_running:
            end()
        return raw

    async def call_again():
        async with client.Channel("127.0.0.1", peer.port, codec=RawCodec()) as channel:
            assert await call(channel) == REPLY
        await until(lambda: len(asyncio.all_tasks()) == 1)

    with FailingPeer("status:0", "after_reply") as peer, asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as loop:
        channels = [client.Channel("127.0.0.1", peer.port, codec=RawCodec())]
        raw = loop.run(main())
        if not is_running:
            end()
        assert raw.fileno() == -1
        loop.run(call_again())


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("limits", "seconds", "pings"),
    [
        ({}, 250, 1),
        ({}, 900, 2),
        ({}, 2_000, 4),
        ({"_http2_max_pings_without_data": 0}, 1_000, 4),
        ({"_http2_max_pings_without_data": 0, "_http2_min_sent_ping_interval_without_data": 1}, 55, 5),
    ],
)
async def test_quiet_call_is_pinged_within_grpclibs_limits(limits, seconds, pings):
    async def slow(stream):
        await anyio.sleep(seconds)
        # A proxy that drops idle connections still sees traffic at the rate of the keepalive.
        assert anyio.current_time() - channel.subchannel.connection.wire.guard.now < 11
        await echo(stream)

    settings = channel_settings(Configuration(_keepalive_time=10, **limits))
    async with (
        virtual_time(),
        ChannelFor([Service(slow)], RawCodec(), settings=settings, server_settings=server_settings()) as channel,
    ):
        await call(channel)
        counters = channel.subchannel.connection.counters
        assert counters.keepalives == pings
        await call(channel)
        assert counters.keepalives > pings


@asynccontextmanager
async def serving(kind, handler):
    listener = socket.create_server(("127.0.0.1", 0))
    port = listener.getsockname()[1]
    async with kind([Service(handler)], codec=RawCodec()) as running:
        await running.start(sock=listener)
        yield running, port


@pytest.fixture
def endless_grace(monkeypatch):
    """Keep a busy machine from ending the time for a reply."""
    monkeypatch.setattr("orbit_net._rpc.server.server._REPLY_GRACE", float("inf"))


@pytest.mark.anyio
@pytest.mark.usefixtures("endless_grace")
@pytest.mark.parametrize(
    "order", ["reply close", "close reply", "reply close close", "reply close wait", "reply schedule"]
)
@pytest.mark.parametrize(("kind", "size"), [(server.Server, 3), (_installed.Server, 5_000_000)])
async def test_handler_that_closes_its_server_delivers_its_reply(kind, order, size, anyio_backend_name):
    closers = []

    async def close():
        running.close()

    async def shutdown(stream):
        await stream.recv_message()
        for step in order.split():
            if step == "reply":
                await stream.send_message(bytes(size))
            elif step == "close":
                running.close()
            elif step == "schedule":
                closers.append(spawner()(close))
            else:
                await running.wait_closed()

    channel_class = grpclib.client.Channel if anyio_backend_name == "asyncio" else client.Channel
    async with (
        serving(kind, shutdown) as (running, port),
        channel_class("127.0.0.1", port, codec=RawCodec()) as channel,
    ):
        assert len(await call(channel)) == size
        await running.wait_closed()


@pytest.mark.anyio
async def test_close_in_a_handler_rejects_new_calls_and_ends_its_connection_after_the_grace():
    async def handler(stream):
        if await stream.recv_message() == b"close":
            pair._server.close()
        await anyio.sleep_forever()

    async def fail(request):
        with pytest.raises(GRPCError) as caught:
            await call(channel, request)
        assert caught.value.status is Status.UNAVAILABLE
        ended[request] = round(anyio.current_time() - start)

    ended = {}
    pair = testing.ChannelFor([Service(handler)], RawCodec())
    async with virtual_time(), pair as channel, anyio.create_task_group() as tasks:
        start = anyio.current_time()
        for request in (b"early", b"close", b"late"):
            tasks.start_soon(fail, request)
            await anyio.sleep(1)
    assert ended == {b"late": 2, b"early": 1, b"close": 3}


@pytest.mark.anyio
@pytest.mark.usefixtures("endless_grace")
async def test_reply_arrives_if_its_handler_tells_another_task_to_close_the_installed_server(anyio_backend_name):
    async def shutdown(stream):
        await echo(stream)
        stop.set()

    stop = anyio.Event()
    channel_class = grpclib.client.Channel if anyio_backend_name == "asyncio" else client.Channel
    async with (
        serving(_installed.Server, shutdown) as (running, port),
        channel_class("127.0.0.1", port, codec=RawCodec()) as channel,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(call, channel)
        await stop.wait()
        running.close()
        await running.wait_closed()


@pytest.mark.anyio
async def test_close_with_an_open_call_keeps_the_socket_until_the_server_has_read_everything():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        channel = client.Channel(*listener.getsockname(), codec=RawCodec())
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(channel.__connect__)
            await anyio.wait_readable(listener)
            peer, _ = listener.accept()
            peer.sendall(bytes.fromhex("000000040000000000"))  # SETTINGS
        with peer:
            raw = socket_of(channel)
            stream = channel.request(PATH, Cardinality.STREAM_STREAM, bytes, bytes)
            await stream.send_message(b"last")
            channel.close()
            await turns(2)
            assert raw.fileno() != -1
            stream.close()
        await until(lambda: raw.fileno() == -1)


@pytest.mark.anyio
async def test_closed_tls_channels_leave_their_descriptors_usable(site, tmp_path):
    site.server.write(tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "node.crt", tmp_path / "node.key")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    sockets = []
    with FailingPeer("status:0", "after_reply", tls=tls, secure=True) as peer:
        for count in range(6):
            channel = client.Channel("127.0.0.1", peer.port, codec=RawCodec(), ssl=context)
            assert await call(channel) == REPLY
            sockets.append(socket_of(channel))
            channel.close()
            await turns(count)
        await until(lambda: all(raw.fileno() == -1 for raw in sockets))


@pytest.mark.anyio
async def test_copy_of_a_channel_with_an_override_outlives_the_original():
    async with serving(server.Server, echo) as (_, port):
        channel = Overriding("127.0.0.1", port, codec=RawCodec())
        await call(channel)
        channel = copy.copy(channel)
        gc.collect()
        async with channel:
            assert await call(channel) == b"request"


@pytest.mark.anyio
async def test_listeners_of_an_assigned_dispatcher_survive_reopening():
    async def tell_token(stream):
        await stream.send_message(stream.metadata["token"].encode())

    async with serving(server.Server, tell_token) as (_, port):
        channel = Overriding("127.0.0.1", port, codec=RawCodec())
        channel.__dispatch__ = Sdk(client.Channel, port).channel.__dispatch__
        for _ in range(2):
            async with channel:
                assert await call(channel) == b"t"


def test_settings_without_keepalive_have_no_limits_on_pings():
    assert channel_settings(None).keepalive == KeepaliveSettings()


def test_close_as_the_last_statement_leaves_no_unawaited_coroutine(recwarn):
    async def main():
        running = _installed.Server([Service(echo)], codec=RawCodec())
        await running.start("127.0.0.1", 0)
        channel = _installed.Channel(*running._server.sockets[0].getsockname(), codec=RawCodec())
        await call(channel)
        running.close()

    asyncio.run(main())
    gc.collect()
    assert not [each for each in recwarn if "coroutine 'Server." in str(each.message)]
