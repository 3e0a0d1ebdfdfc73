"""Connecting early, overrides of connecting, proxies, several hosts, and streams that outlive their handlers."""

import asyncio
import ssl
from contextlib import asynccontextmanager
from contextvars import ContextVar
from unittest import mock

import anyio
import grpclib.client
import pytest

from orbit_net.errors import ConfigurationError
from orbit_net.grpclib import GRPCError, Status, client
from orbit_net.grpclib.client import Channel, UnaryStreamMethod, UnaryUnaryMethod
from orbit_net.grpclib.const import Cardinality, Handler
from orbit_net.grpclib.server import Server
from orbit_net.grpclib.testing import ChannelFor
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest as Note
from support.connect_proxy import proxy
from support.machine import needs_loopback_range
from support.timeouts import HANG

pytestmark = [pytest.mark.once, pytest.mark.anyio]

ASYNCIO = pytest.mark.parametrize("anyio_backend", ["asyncio"])


class Vault:
    def __init__(self):
        self.streams = []
        self.returned = anyio.Event()

    async def store(self, stream):
        self.streams.append(stream)
        await stream.send_message(await stream.recv_message())

    async def watch(self, stream):
        await stream.recv_message()
        self.streams.append(stream)
        stream._cancel_done = True
        self.returned.set()

    def __mapping__(self):
        return {
            "/demo.Vault/Store": Handler(self.store, Cardinality.UNARY_UNARY, Note, Note),
            "/demo.Vault/Watch": Handler(self.watch, Cardinality.UNARY_STREAM, Note, Note),
        }


@asynccontextmanager
async def serving(kind=Server, **options):
    vault = Vault()
    async with kind([vault]) as server:
        await server.start("127.0.0.1", 0, **options)
        yield vault, server._server.sockets[0].getsockname()[1]


async def store(channel, text="secret", **options):
    return (await UnaryUnaryMethod(channel, "/demo.Vault/Store", Note, Note)(Note(service=text), **options)).service


class Idle(Channel):
    """Has the shape of Modal's channel without a proxy."""

    connections = 0

    async def __connect__(self):
        return await super().__connect__()

    async def _create_connection(self):
        self.connections += 1
        return await super()._create_connection()


class OnAsyncio(Channel):
    """Has the shape of Viam's channel."""

    async def _create_connection(self):
        name = "localhost" if self._ssl else None
        return (
            await self._loop.create_connection(
                self._protocol_factory, self._host, self._port, ssl=self._ssl, server_hostname=name
            )
        )[1]


@pytest.mark.parametrize("kind", [Channel, Idle])
async def test_channel_connects_early_and_again_after_its_connection_is_closed(kind):
    async with serving() as (vault, port), kind(port=port) as channel:
        assert not channel._connected
        protocol = await channel.__connect__()
        assert channel._connected
        assert protocol.connection.get_peer().addr() == ("127.0.0.1", port)
        assert await store(channel) == "secret"
        assert await channel.__connect__() is protocol
        assert vault.streams[0].peer.addr() == protocol.connection._transport.get_extra_info("sockname")
        channel.close()
        assert protocol.handler.connection_lost
        assert await store(channel) == "secret"


@pytest.mark.parametrize("kind", [Channel, Idle])
async def test_refused_connection_raises_the_same_errors_with_and_without_an_override(kind, free_tcp_port):
    async with kind(port=free_tcp_port) as channel:
        with pytest.raises(ConnectionRefusedError):
            await channel.__connect__()
        with pytest.raises(ConnectionRefusedError) as caught:
            await store(channel)
        assert caught.value.status is Status.UNAVAILABLE


async def test_concurrent_calls_share_one_connection_of_an_override():
    async with serving() as (vault, port), Idle(port=port) as channel, anyio.create_task_group() as tasks:
        for _ in range(5):
            tasks.start_soon(store, channel)
    assert (len(vault.streams), channel.connections) == (5, 1)


@pytest.mark.parametrize("hook", ["__connect__", "_create_connection"])
@pytest.mark.parametrize("after", [False, True])
@pytest.mark.parametrize("patched", [False, True])
async def test_override_that_rejects_the_server_lets_no_request_through(hook, after, patched):
    async def reject(self):
        if after:
            await getattr(Channel, hook)(self)
        raise PermissionError("not allowed")

    kind = Channel if patched else type("Checked", (Channel,), {hook: reject})
    async with serving() as (vault, port), kind(port=port) as channel:
        if patched:
            setattr(channel, hook, lambda: reject(channel))
        for _ in range(2):
            with pytest.raises(PermissionError, match="not allowed"):
                await store(channel)
    assert not vault.streams


async def test_reconnect_that_no_call_has_started_passes_the_override():
    class Once(Idle):
        async def _create_connection(self):
            if self.connections:
                raise PermissionError("not allowed")
            return await super()._create_connection()

    async with serving() as (_, port), Once(port=port) as channel:
        await store(channel)
        native = channel._orbit_channel
        channel._protocol.processor.close()
        await native.wait_for_state_change(native.state)
        native.connect()
        await native.wait_for_state_change(native.state)
        assert "not allowed" in str(native.transport.last_error)


async def test_override_makes_the_next_connection_after_the_server_has_gone(anyio_backend_name):
    async with (OnAsyncio if anyio_backend_name == "asyncio" else Idle)() as channel:
        for _ in range(2):
            async with serving() as (_, channel._port):
                assert await store(channel) == "secret"
            while channel._connected:
                await channel._orbit_channel.wait_for_state_change(channel._orbit_channel.state)


async def test_override_runs_in_the_callers_context_and_may_make_a_call_under_its_lock():
    is_logging_in = ContextVar("is_logging_in")
    lock, logins = anyio.Lock(), []

    class LoggingIn(Channel):
        async def __connect__(self):
            if is_logging_in.get() or logins:
                return await super().__connect__()
            async with lock:
                protocol = await super().__connect__()
                token = is_logging_in.set(True)
                logins.append(await store(self, "login", timeout=HANG))
                is_logging_in.reset(token)
                return protocol

    is_logging_in.set(False)
    async with serving() as (_, port), LoggingIn("127.0.0.1", port) as channel:
        assert (await store(channel), logins) == ("secret", ["login"])


async def test_patch_of_a_channel_in_use_leaves_its_open_calls_alone():
    async with serving() as (vault, port), Channel("127.0.0.1", port) as channel:
        async with UnaryStreamMethod(channel, "/demo.Vault/Watch", Note, Note).open() as stream:
            await stream.send_message(Note(), end=True)
            await vault.returned.wait()
            with mock.patch.object(channel, "__connect__", mock.AsyncMock(wraps=channel.__connect__)) as spy:
                assert await store(channel) == "secret"
            await vault.streams[0].send_trailing_metadata()
            assert await stream.recv_message() is None
    assert spy.await_count == 1


async def test_channel_for_ignores_a_patch_that_forbids_connecting():
    with mock.patch.object(Channel, "_create_connection", side_effect=AssertionError):
        async with ChannelFor([Vault()]) as channel:
            assert await store(channel) == "secret"


async def test_deadline_ends_an_override_that_hangs(free_tcp_port):
    class Hanging(Channel):
        async def _create_connection(self):
            await anyio.sleep_forever()

    async with Hanging(port=free_tcp_port) as channel:
        with pytest.raises(TimeoutError):
            await store(channel, timeout=0.001)


async def test_asyncio_override_works_on_asyncio_and_fails_clearly_on_trio(anyio_backend_name):
    class Direct(Channel):
        async def _create_connection(self):
            return (await asyncio.get_running_loop().create_connection(self._protocol_factory, self._host, port))[1]

    large = "x" * 600_000  # several reads
    async with serving() as (vault, port):
        for kind in (OnAsyncio, Direct):
            async with kind(port=port) as channel:
                if anyio_backend_name == "asyncio":
                    assert await store(channel, large) == large
                else:
                    with pytest.raises((ConfigurationError, RuntimeError), match="cannot run on trio"):
                        await store(channel)
                    assert not vault.streams


@ASYNCIO
@pytest.mark.parametrize("kind", [Channel, Idle, OnAsyncio])
async def test_tls_shows_the_certificate_and_raises_the_error_of_verification(kind, site, anyio_backend):
    there = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    there.load_cert_chain(site.directory / "server.crt", site.directory / "server.key")
    here = ssl.create_default_context(cafile=site.directory / "ca.crt")
    async with serving(ssl=there) as (vault, port):
        async with kind(port=port, ssl=here) as channel:
            assert (await channel.__connect__()).connection.get_peer().cert()["subject"]
            await store(channel)
            assert (b":scheme", b"https") in vault.streams[0]._stream.headers.pseudo.items()
        async with kind(port=port, ssl=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)) as channel:
            with pytest.raises(ssl.SSLCertVerificationError):
                await channel.__connect__()


async def test_protocol_of_grpclib_is_rejected_before_connecting():
    class Own(Channel):
        def _protocol_factory(self):
            return grpclib.protocol.H2Protocol(grpclib.client.Handler(), self._config, None)

    async with serving() as (vault, port), Own(port=port) as channel:
        with pytest.raises(ConfigurationError, match=r"_protocol_factory\(\) returned a H2Protocol"):
            await store(channel)
    assert not vault.streams


async def test_override_in_a_subclass_of_grpclibs_own_channel_runs_or_is_rejected(free_tcp_port):
    class Theirs(grpclib.client.Channel):
        async def _create_connection(self):
            raise PermissionError

    with pytest.raises(ConfigurationError, match="list it first"):
        type("Hidden", (Channel, Theirs), {})()
    async with type("Mixed", (Theirs, Channel), {})(port=free_tcp_port) as channel:
        with pytest.raises(PermissionError):
            await store(channel)


async def test_wrapped_channel_rejects_an_override_that_it_cannot_run():
    async with ChannelFor([Vault()]) as channel:
        with pytest.raises(ConfigurationError, match="override"):
            await store(Idle.over(channel._orbit_channel))


@pytest.mark.parametrize("kind", [Channel, Idle])
async def test_attributes_assigned_after_the_constructor_are_used(kind, free_tcp_port, monkeypatch):
    monkeypatch.setattr(client, "USER_AGENT", "mine/1")
    async with serving() as (vault, port):
        channel = kind(port=free_tcp_port)
        channel._port, channel._authority = port, "vault.test"
        async with channel:
            await store(channel)
    assert vault.streams[0]._stream.headers.pseudo[b":authority"] == b"vault.test"
    assert vault.streams[0].user_agent == "mine/1"


@pytest.mark.parametrize("kind", [Channel, Idle])
async def test_channel_connects_through_its_proxy(kind):
    async with serving() as (_, port), proxy(f"127.0.0.1:{port}") as tunnel:
        async with kind(port=port, proxy=tunnel.url) as channel:
            assert await store(channel) == "secret"
        assert len(tunnel.asked) == 1


@needs_loopback_range
async def test_server_listens_on_several_hosts():
    async with Server([Vault()]) as server:
        with pytest.raises(ValueError, match="empty"):
            await server.start([], 0)
        await server.start(["127.0.0.1", "127.0.0.2", "127.0.0.1"], 0)
        addresses = [each.getsockname() for each in server._server.sockets]
        assert [host for host, _ in addresses] == ["127.0.0.1", "127.0.0.2"]
        for address in addresses:
            async with Channel(*address) as channel:
                assert await store(channel) == "secret"


async def test_servers_protocol_factory_runs_once_for_each_connection_and_can_reject_it(caplog):
    class Limited(Server):
        connections = 0

        def _protocol_factory(self):
            self.connections += 1
            if self.connections > 1:
                raise GRPCError(Status.PERMISSION_DENIED)
            return super()._protocol_factory()

    async with serving(Limited) as (vault, port), Channel(port=port) as first, Channel(port=port) as second:
        await store(first)
        await store(first)
        with pytest.raises(GRPCError, match="PERMISSION_DENIED"):
            await store(second)
    assert len(vault.streams) == 2


async def test_servers_protocol_factory_can_annotate_its_protocol_and_count_connections():
    counts = []

    class Tracking(Server):
        def _protocol_factory(self):
            before = len(self._handlers)
            protocol = super()._protocol_factory()
            protocol.number = len(self._handlers)
            counts.append((before, protocol.number))
            with pytest.raises(AttributeError, match="no protocol with 'connection_made'"):
                protocol.connection_made = print
            return protocol

    async with serving(Tracking) as (_, port), Channel(port=port) as first, Channel(port=port) as second:
        await store(first)
        await store(second)
    assert counts == [(0, 1), (1, 2)]


@pytest.mark.parametrize("ending", ["exit", "reset", "client"])
async def test_stream_marked_as_cancelled_outlives_its_handler_until_either_side_ends_it(ending):
    vault = Vault()
    testing = ChannelFor([vault])
    async with testing as channel:
        async with UnaryStreamMethod(channel, "/demo.Vault/Watch", Note, Note).open() as call:
            await call.send_message(Note())
            await vault.returned.wait()
            [stream] = vault.streams
            stream._cancel_done = False
            await stream.send_message(Note(service="later"))
            assert (await call.recv_message()).service == "later"
            if ending == "exit":
                await stream.__aexit__(None, None, None)
                assert await call.recv_message() is None
            else:
                if ending == "reset":
                    await stream.cancel()
                await call.cancel()
        await anyio.wait_all_tasks_blocked()
        assert not testing._server._orbit_handlers._running
