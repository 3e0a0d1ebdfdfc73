"""One driver for each API, so that a habit of programs can be tried on all of them, and on grpclib and grpcio.

The API under test runs in the test's thread. Its peer is orbit_net's blocking API, whose event loop has its own thread,
so that the test may block. A habit is a plain iterable of messages, and does its work between them.
"""

import importlib
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field

import anyio
import pytest
from grpclib.const import Cardinality, Handler

from orbit_net import sync
from orbit_net.client import Channel, ChannelSettings, Stub
from orbit_net.server import Server, ServerSettings, Service
from support.timeouts import HANG

SERVICE = "test.Habits"
UPLOAD = Cardinality.STREAM_UNARY
DOWNLOAD = Cardinality.UNARY_STREAM
CHAT = Cardinality.STREAM_STREAM
GRPCIO_NAMES = {UPLOAD: "stream_unary", DOWNLOAD: "unary_stream", CHAT: "stream_stream"}


def path_of(kind):
    return f"/{SERVICE}/{kind.name}"


class Block:
    """A message that refers to its buffer, as betterproto's classes do."""

    def __init__(self, data=b""):
        self.data = data

    def SerializeToString(self):  # noqa: N802
        return bytes(self.data)

    @classmethod
    def FromString(cls, data):  # noqa: N802
        return cls(bytearray(data))


@dataclass
class Peer:
    """The other end, and its conditions. ``site`` has the certificates for TLS, and ``window`` is its fixed window."""

    site: object = None
    window: int | None = None
    received: list = field(default_factory=list)
    metadata: object = None
    _changed: threading.Condition = field(default_factory=threading.Condition)

    def record(self, message):
        with self._changed:
            self.received.append(bytes(message.data))
            self._changed.notify_all()

    def wait_for(self, count):
        """Block the calling thread until the peer has this many messages."""
        with self._changed:
            assert self._changed.wait_for(lambda: len(self.received) >= count, HANG), f"message {count} is late"

    def _windows(self):
        return {} if self.window is None else {"stream_window": self.window}

    async def _take(self, stream):
        self.metadata = dict(stream.metadata)
        async for message in stream:
            self.record(message)
        await stream.send_message(Block())

    def __mapping__(self):
        return {path_of(kind): Handler(self._take, kind, Block, Block) for kind in (UPLOAD, CHAT)}

    @contextmanager
    def serving(self):
        """Yield the port of a server that records the requests."""
        tls = self.site and self.site.for_server()
        with sync.Server([self], settings=ServerSettings(**self._windows()), tls=tls) as server:
            [address] = server.listen("127.0.0.1:0")
            yield int(address.rpartition(":")[2])

    def call(self, port, kind):
        """Call a server, and record the responses. A chat has requests that its handler does not read."""
        tls = self.site and self.site.for_client()
        with sync.Channel(f"127.0.0.1:{port}", settings=ChannelSettings(**self._windows()), tls=tls) as channel:
            stub = sync.Stub(channel, timeout=HANG)
            if kind is DOWNLOAD:
                responses = stub._unary_stream(path_of(kind), Block(), Block)
            else:
                responses = stub._stream_stream(path_of(kind), Block, Block, [Block()] * 3)
            for message in responses:
                self.record(message)

    # --- TLS of the API under test ---

    def client_context(self):
        if self.site is None:
            return None
        context = ssl.create_default_context(cafile=self.site.ca)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.set_alpn_protocols(["h2"])
        return context

    def server_context(self):
        if self.site is None:
            return None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.site.directory / "server.crt", self.site.directory / "server.key")
        context.set_alpn_protocols(["h2"])
        return context


async def each(messages):
    for message in messages:
        yield message


async def pass_through(message):
    return message


async def with_hook(call, proceed):
    call.on_send(pass_through)
    await proceed(call)


async def send_on_stream(channel, kind, messages, metadata):
    async with channel.request(path_of(kind), kind, Block, Block, metadata=metadata) as stream:
        for message in messages:
            await stream.send_message(message)
        await stream.end()
        await stream.recv_message()


class Sending:
    """A grpclib-shaped service that sends the messages."""

    def __init__(self, messages):
        self._messages = messages

    async def _send(self, stream):
        await stream.recv_message()
        for message in self._messages:
            await stream.send_message(message)

    def __mapping__(self):
        return {path_of(kind): Handler(self._send, kind, Block, Block) for kind in (DOWNLOAD, CHAT)}


class Yielding(Service):
    """A service whose method is the generator function ``method``."""

    def __init__(self, method):
        self._method = method

    def __mapping__(self):
        return {
            path_of(DOWNLOAD): Handler(self._unary_stream(self._method), DOWNLOAD, Block, Block),
            path_of(CHAT): Handler(self._stream_stream(self._method), CHAT, Block, Block),
        }


@dataclass(frozen=True)
class Native:
    """orbit_net's own API. ``style`` is "send", "yield", "blocking send" or "blocking yield"."""

    style: str
    interceptors: tuple = ()

    async def send(self, peer, port, kind, messages, metadata=None):
        options = {"tls": peer.client_context(), "interceptors": self.interceptors}
        if self.style.startswith("blocking"):
            with sync.Channel(f"127.0.0.1:{port}", **options) as channel:
                self._send_blocking(sync.Stub(channel, metadata=metadata), kind, messages)
            return
        async with Channel(f"127.0.0.1:{port}", **options) as channel:
            stub = Stub(channel, metadata=metadata)
            if self.style == "send":
                await send_on_stream(channel, kind, messages, metadata)
            elif kind is UPLOAD:
                await stub._stream_unary(path_of(kind), each(messages), Block, Block)
            else:
                assert [reply async for reply in stub._stream_stream(path_of(kind), Block, Block, each(messages))]

    def _send_blocking(self, stub, kind, messages):
        if self.style == "blocking send":
            with stub._stream_stream(path_of(kind), Block, Block) as stream:
                for message in messages:
                    stream.send_message(message)
                stream.end()
                assert stream.recv_message() is not None
        elif kind is UPLOAD:
            stub._stream_unary(path_of(kind), messages, Block, Block)
        else:
            assert list(stub._stream_stream(path_of(kind), Block, Block, messages))

    @asynccontextmanager
    async def serving(self, peer, messages):
        async def generate(_):
            for message in messages:
                yield message

        def generate_blocking(_):
            yield from messages

        service = Sending(messages)
        if self.style != "send":
            service = Yielding(generate if self.style == "yield" else generate_blocking)
        async with Server([service], tls=peer.server_context(), interceptors=self.interceptors) as server:
            [address] = await server.listen("127.0.0.1:0")
            yield int(address.rpartition(":")[2])


@dataclass(frozen=True)
class Grpclib:
    """grpclib, or the adapter for it."""

    package: str

    async def send(self, peer, port, kind, messages, metadata=None):
        client = importlib.import_module(f"{self.package}.client")
        async with client.Channel("127.0.0.1", port, ssl=peer.client_context()) as channel:
            await send_on_stream(channel, kind, messages, metadata)

    @asynccontextmanager
    async def serving(self, peer, messages):
        server = importlib.import_module(f"{self.package}.server").Server([Sending(messages)])
        async with server:
            await server.start("127.0.0.1", 0, ssl=peer.server_context())
            yield server._server.sockets[0].getsockname()[1]


@dataclass(frozen=True)
class Grpcio:
    """grpcio, or the adapter for it. ``style`` is "send" or "yield" for ``grpc.aio``, or "blocking yield"."""

    package: str
    style: str

    def _channel(self, peer, port):
        grpc = importlib.import_module(self.package)
        api = grpc if self.style.startswith("blocking") else importlib.import_module(f"{self.package}.aio")
        options = [("grpc.enable_http_proxy", 0)]
        if peer.site is None:
            return api.insecure_channel(f"127.0.0.1:{port}", options)
        return api.secure_channel(f"127.0.0.1:{port}", grpc.ssl_channel_credentials(peer.site.authority.pem), options)

    async def send(self, peer, port, kind, messages, metadata=None):
        def method(channel):
            return getattr(channel, GRPCIO_NAMES[kind])(path_of(kind), Block.SerializeToString, Block.FromString)

        if self.style.startswith("blocking"):
            with self._channel(peer, port) as channel:
                result = method(channel)(iter(messages), metadata=metadata)
                assert kind is UPLOAD or list(result)
            return
        async with self._channel(peer, port) as channel:
            call = method(channel)(each(messages) if self.style == "yield" else None, metadata=metadata)
            if self.style == "send":
                for message in messages:
                    await call.write(message)
                await call.done_writing()
            await (call if kind is UPLOAD else call.read())

    @asynccontextmanager
    async def serving(self, peer, messages):
        async def write(_, context):
            for message in messages:
                await context.write(message)

        async def generate(*_):
            for message in messages:
                yield message

        def generate_blocking(*_):
            yield from messages

        grpc = importlib.import_module(self.package)
        behaviour = {"send": write, "yield": generate, "blocking yield": generate_blocking}[self.style]
        handlers = {
            kind.name: getattr(grpc, f"{GRPCIO_NAMES[kind]}_rpc_method_handler")(
                behaviour, Block.FromString, Block.SerializeToString
            )
            for kind in (DOWNLOAD, CHAT)
        }
        is_blocking = self.style.startswith("blocking")
        with ThreadPoolExecutor(1) as pool:
            server = grpc.server(pool) if is_blocking else importlib.import_module(f"{self.package}.aio").server()
            server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(SERVICE, handlers)])
            if peer.site is None:
                port = server.add_insecure_port("127.0.0.1:0")
            else:
                pair = peer.site.server.key_pem(), peer.site.server.chain
                port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
            await _completed(server.start(), is_blocking)
            try:
                yield port
            finally:
                await _completed(server.stop(None), is_blocking)


async def _completed(result, is_blocking):
    if not is_blocking:
        await result
    elif result is not None:
        result.wait()


_GRPCIO_STYLES = ("send", "yield", "blocking yield")
OURS = {
    **{f"native {style}": Native(style) for style in ("send", "yield", "blocking send", "blocking yield")},
    **{f"native {style} with a hook": Native(style, (with_hook,)) for style in ("send", "yield", "blocking yield")},
    "grpclib adapter": Grpclib("orbit_net.grpclib"),
    **{f"grpcio adapter {style}": Grpcio("orbit_net.grpcio", style) for style in _GRPCIO_STYLES},
}
CONTROLS = {"grpclib": Grpclib("grpclib"), **{f"grpcio {style}": Grpcio("grpc", style) for style in _GRPCIO_STYLES}}


def apis():
    """Return the parameters ``api`` and ``anyio_backend``. The controls and the blocking APIs need only asyncio."""
    cases = [pytest.param(api, "asyncio", id=name, marks=pytest.mark.slow) for name, api in CONTROLS.items()]
    for name, api in OURS.items():
        loops = ["asyncio"] if "blocking" in name else ["asyncio", "trio"]
        cases += [pytest.param(api, loop, id=f"{name}-{loop}") for loop in loops]
    return cases


async def deliver(api, side, kind, peer, messages):
    """Have the API send the messages to the peer, as a "client" or a "handler". A chat has a stream each way."""
    with anyio.fail_after(2 * HANG):
        if side == "client":
            with peer.serving() as port:
                await api.send(peer, port, kind, messages)
        else:
            async with api.serving(peer, messages) as port:
                await anyio.to_thread.run_sync(peer.call, port, kind)
