"""Programs that rely on details of grpclib give the same results with the classes of install()."""

import asyncio
import socket
from contextlib import AsyncExitStack, suppress
from contextvars import ContextVar
from types import SimpleNamespace

import anyio
import grpclib.client
import grpclib.server
import grpclib.testing
import pytest
from grpclib.const import Cardinality, Status
from grpclib.exceptions import GRPCError, StreamTerminatedError

from orbit_net.errors import ConfigurationError
from orbit_net.grpclib import _installed, client
from orbit_net.grpclib.health.check import ServiceCheck
from orbit_net.grpclib.health.service import Health
from support.failing_peer import PATH, RawCodec
from support.raw_grpclib import Service, call, echo
from support.settle import turns, until

pytestmark = pytest.mark.anyio

CONTROL = SimpleNamespace(
    Channel=grpclib.client.Channel, Server=grpclib.server.Server, ChannelFor=grpclib.testing.ChannelFor
)
with_control = pytest.mark.parametrize(
    ("api", "anyio_backend"),
    [(CONTROL, "asyncio"), (_installed, "asyncio"), (_installed, "trio")],
    ids=["grpclib", "asyncio", "trio"],
)
USER = ContextVar("user", default=None)


def port_of(server):
    return server._server.sockets[0].getsockname()[1]


def request(channel, **options):
    return channel.request(PATH, Cardinality.UNARY_UNARY, bytes, bytes, **options)


@with_control
@pytest.mark.parametrize("size", [1, 100_000])
async def test_reply_stays_readable_after_the_trailers(api, size):
    async with api.ChannelFor([Service(echo)], RawCodec()) as channel, request(channel) as stream:
        await stream.send_message(bytes(size), end=True)
        await stream.recv_initial_metadata()
        await stream.recv_trailing_metadata()
        assert [await stream.recv_message(), await stream.recv_message()] == [bytes(size), None]


@with_control
async def test_cancel_after_an_unread_error_status_keeps_it_for_the_exit(api):
    async def fail_late(stream):
        await echo(stream)
        raise GRPCError(Status.DATA_LOSS)

    async with api.ChannelFor([Service(fail_late)], RawCodec()) as channel:
        with pytest.raises(GRPCError, match="DATA_LOSS"):
            async with request(channel) as stream:
                await stream.send_message(b"request", end=True)
                await stream.recv_message()
                await turns(20)
                with suppress(Exception):
                    await stream.cancel()


@pytest.mark.parametrize("reads_status", [False, True])
async def test_cancel_after_ok_stops_the_senders(reads_status):
    async with _installed.ChannelFor([Service(echo, Cardinality.STREAM_STREAM)], RawCodec()) as channel:
        async with channel.request(PATH, Cardinality.STREAM_STREAM, bytes, bytes) as stream:
            await stream.send_message(b"request")
            await stream.recv_message()
            await (stream.recv_message() if reads_status else turns(20))
            await stream.cancel()
            with pytest.raises(StreamTerminatedError):
                await stream.send_message(b"heartbeat")


async def test_handlers_of_channel_for_keep_the_variables_of_the_task_that_opened_it():
    async def report(stream):
        await stream.recv_message()
        await stream.send_message(str(USER.get()).encode())

    async def fixture(task_status):
        USER.set("fixture")
        async with _installed.ChannelFor([Service(report)], RawCodec()) as channel:
            task_status.started(channel)
            await anyio.sleep_forever()

    async with anyio.create_task_group() as tasks:
        assert await call(await tasks.start(fixture)) == b"fixture"
        tasks.cancel_scope.cancel()


@with_control
async def test_handlers_of_channel_for_get_the_context_of_each_caller(api):
    async def report(stream):
        await stream.recv_message()
        await stream.send_message(str(USER.get()).encode())
        USER.set("handler")

    async def call_as(name):
        USER.set(name)
        seen[name] = await call(channel)

    seen = {}
    async with api.ChannelFor([Service(report)], RawCodec()) as channel:
        async with anyio.create_task_group() as tasks:
            for name in "abc":
                tasks.start_soon(call_as, name)
        assert await call(channel) == b"None"
    assert seen == {"a": b"a", "b": b"b", "c": b"c"}


@pytest.mark.parametrize("api", [CONTROL, _installed], ids=["grpclib", "installed"])
def test_call_can_be_opened_outside_the_event_loop(api):
    async def report(stream):
        await stream.recv_message()
        await stream.send_message(f"{stream.metadata['colour']} {stream.deadline.time_remaining() > 50}".encode())

    async def start():
        server = api.Server([Service(report)], codec=RawCodec())
        await server.start("127.0.0.1", 0)
        return server

    async def finish():
        async with server, channel, opened as stream:
            await stream.send_message(b"", end=True)
            return await stream.recv_message()

    with asyncio.Runner() as runner:
        server = runner.run(start())
        channel = api.Channel("127.0.0.1", port_of(server), codec=RawCodec())
        metadata = {"colour": "red"}
        opened = grpclib.client.UnaryUnaryMethod(channel, PATH, bytes, bytes).open(timeout=100, metadata=metadata)
        metadata["colour"] = "blue"
        assert runner.run(finish()) == b"red True"


@with_control
@pytest.mark.parametrize("view", [lambda buffer: buffer, memoryview], ids=["bytearray", "memoryview"])
async def test_codec_may_return_a_buffer_that_it_reuses(api, view):
    class Reusing(RawCodec):
        buffer = bytearray(1)

        def encode(self, message, message_type):
            self.buffer[:] = message
            return view(self.buffer)

    async def check(channel):
        async def call_with(content):
            assert await call(channel, content) == content

        async with anyio.create_task_group() as tasks:
            for content in (b"a", b"b", b"c"):
                tasks.start_soon(call_with, content)

    async with api.ChannelFor([Service(echo)], Reusing()) as channel:
        await check(channel)
    async with api.Server([Service(echo)], codec=Reusing()) as server:
        await server.start("127.0.0.1", 0)
        async with api.Channel("127.0.0.1", port_of(server), codec=Reusing()) as channel:
            await check(channel)


@with_control
async def test_subclasses_may_use_names_that_grpclib_does_not(api):
    def with_own_state(base):
        class Subclass(base):
            def __init__(self, *arguments, **options):
                super().__init__(*arguments, **options)
                for name in ("_running", "_started", "_served", "_channel", "_opened", "_open", "_tasks", "_options"):
                    assert not hasattr(self, name)
                    setattr(self, name, False)

        return Subclass

    async with with_own_state(api.Server)([Service(echo)], codec=RawCodec()) as server:
        await server.start("127.0.0.1", 0)
        async with with_own_state(api.Channel)("127.0.0.1", port_of(server), codec=RawCodec()) as channel:
            assert await call(channel) == b"request"
    async with with_own_state(api.ChannelFor)([Service(echo)], RawCodec()) as channel:
        assert await call(channel) == b"request"


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_installed_classes_have_no_other_private_names_that_a_subclass_could_hide():
    import grpclib.health.check

    def names(instance):
        found = (name for name in dir(instance) if name.startswith("_") and hasattr(instance, name))
        return {name for name in found if "__" not in name and not name.startswith("_orbit_")}

    assert names(_installed.Channel()) <= names(CONTROL.Channel())
    assert names(_installed.Server([])) <= names(CONTROL.Server([]))
    assert names(ServiceCheck(None)) <= names(grpclib.health.check.ServiceCheck(None))
    assert not names(Health()) & {"_known", "_refresh"}


@pytest.mark.parametrize("host", ["https://service.test", "service.test:443", "<not configured>", "ü ber"])
async def test_placeholder_host_fails_only_the_call_and_is_not_resolved(host, monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", None)

    class Overriding(_installed.Channel):
        async def _create_connection(self):
            return await super()._create_connection()

    with pytest.raises(ConfigurationError):
        client.Channel(host)
    for channel_class in (_installed.Channel, Overriding):
        channel_class(host).close()
        async with channel_class(host, codec=RawCodec()) as channel:
            with pytest.raises(socket.gaierror, match=r"use Channel\(host, port\)|host:port"):
                await call(channel)


@with_control
async def test_placeholder_host_can_be_replaced(api):
    async with api.Server([Service(echo)], codec=RawCodec()) as server:
        await server.start("127.0.0.1", 0)
        channel = api.Channel("https://service.test", port_of(server), codec=RawCodec())
        channel._host = "127.0.0.1"
        async with channel:
            assert await call(channel) == b"request"


@pytest.mark.slow
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_installed_server_has_no_limit_on_connections_from_one_address():
    async with _installed.Server([Service(echo)], codec=RawCodec()) as server, AsyncExitStack() as stack:
        await server.start("127.0.0.1", 0)
        for count in range(1, 261):
            stack.enter_context(socket.create_connection(("127.0.0.1", port_of(server))))
            await until(lambda count=count: len(server._handlers) == count, seconds=10)
        async with _installed.Channel("127.0.0.1", port_of(server), codec=RawCodec()) as channel:
            assert await call(channel) == b"request"


@with_control
@pytest.mark.posix("Unix sockets")
async def test_socket_path_of_a_closed_server_can_be_used_at_once(api, socket_folder):
    path = str(socket_folder / "socket")
    old = api.Server([])
    await old.start(path=path)
    await turns(5)
    old.close()
    with socket.socket(socket.AF_UNIX) as probe, pytest.raises((ConnectionRefusedError, FileNotFoundError)):
        probe.connect(path)
    async with api.Server([Service(echo)], codec=RawCodec()) as new:
        await new.start(path=path)
        await old.wait_closed()
        async with api.Channel(path=path, codec=RawCodec()) as channel:
            assert await call(channel) == b"request"


@with_control
@pytest.mark.posix("a Proactor loop has to cancel its accept first")
@pytest.mark.parametrize("passes", [0, 5])
async def test_port_of_a_closed_server_can_be_bound_at_once(api, passes):
    """The new socket gets the descriptor of the old one, whose task has yet to end."""
    old = api.Server([])
    await old.start("127.0.0.1", 0)
    port = port_of(old)
    await turns(passes)
    old.close()
    async with api.Server([Service(echo)], codec=RawCodec()) as new:
        await new.start(sock=socket.create_server(("127.0.0.1", port)))
        await old.wait_closed()
        async with api.Channel("127.0.0.1", port, codec=RawCodec()) as channel:
            assert await call(channel) == b"request"
