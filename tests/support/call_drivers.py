"""One interface to a call in each API, and in grpclib and grpcio, for habits that take several steps.

``api.call(port, kind)`` is the block of a client's call, and ``api.serving(handle)`` runs ``handle(call)`` for each
call. Both kinds of call have ``send``, ``receive`` and ``metadata``. As in :mod:`support.habits`, the other end is
orbit_net's blocking API.
"""

import asyncio
import importlib
import queue
import threading
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace

import anyio
import pytest
from grpclib.const import Cardinality, Handler, Status
from grpclib.exceptions import GRPCError, StreamTerminatedError

from orbit_net import sync
from orbit_net.client import Channel
from orbit_net.server import Server, Service, current_call
from support.habits import CHAT, DOWNLOAD, SERVICE, UPLOAD, Block, path_of
from support.loops import NEEDS_UVLOOP
from support.settle import turns
from support.timeouts import HANG

UNARY = Cardinality.UNARY_UNARY
KINDS = (UNARY, UPLOAD, DOWNLOAD, CHAT)


def in_thread(function, *arguments):
    return anyio.to_thread.run_sync(function, *arguments, abandon_on_cancel=True)


def port_of(address):
    return int(address.rpartition(":")[2])


class Handlers:
    """A service with ``handle(stream, kind)`` for each kind of call."""

    def __init__(self, handle):
        self._handle = handle

    def __mapping__(self):
        return {path_of(kind): Handler(partial(self._handle, kind=kind), kind, Block, Block) for kind in KINDS}


@dataclass
class Script:
    """A server that echoes a chat. After the request, and once ``proceed`` is set, it sends the replies and the status.

    With the status None, the call stays open. With ``may_end``, the status waits for that event.
    """

    replies: tuple = ()
    status: Status | None = Status.OK
    may_end: threading.Event | None = None
    proceed: threading.Event = field(default_factory=threading.Event)
    has_request: threading.Event = field(default_factory=threading.Event)
    ended: threading.Event = field(default_factory=threading.Event)

    async def _handle(self, stream, kind):
        try:
            await stream.send_initial_metadata(metadata={"colour": "red"})
            async for message in stream:
                if kind is CHAT:
                    await stream.send_message(message)
            self.has_request.set()
            if not self.proceed.is_set():
                await in_thread(self.proceed.wait)
            for reply in self.replies:
                await stream.send_message(Block(reply))
            if self.status is None:
                await anyio.sleep_forever()
            if self.may_end is not None:
                await in_thread(self.may_end.wait, HANG)
            await stream.send_trailing_metadata(status=self.status, status_message="the end")
        finally:
            self.ended.set()

    @contextmanager
    def serving(self):
        """Yield the port."""
        with sync.Server([Handlers(self._handle)]) as server:
            try:
                yield port_of(server.listen("127.0.0.1:0")[0])
            finally:
                self.proceed.set()


def name_of(error):
    """Return the status of any API's error by its name. grpclib's lost connection counts as UNAVAILABLE."""
    if isinstance(error, GRPCError):
        return error.status.name
    if isinstance(error, StreamTerminatedError | ConnectionError):
        return "UNAVAILABLE"
    return error.code().name if hasattr(error, "code") else type(error).__name__


class StreamCall:
    """A client's or a handler's stream with grpclib's methods."""

    def __init__(self, stream):
        self.stream = stream
        self.receive = stream.recv_message
        self.cancel = stream.cancel

    @property
    def metadata(self):
        return self.stream.metadata if hasattr(self.stream, "send_initial_metadata") else self.stream.initial_metadata

    async def send(self, data, **end):
        await self.stream.send_message(Block(data), **end)


def _on_stream(handle):
    return Handlers(lambda stream, kind: handle(StreamCall(stream)))


def _run_blocking(handle, requests, metadata):
    """Run a handler whose awaits never suspend, and return its replies."""
    replies = []

    async def receive():
        return next(requests, None)

    async def send(data):
        replies.append(Block(data))

    with suppress(StopIteration):
        handle(SimpleNamespace(receive=receive, send=send, metadata=metadata)).send(None)
    return replies


class Native:
    family = "native"

    @asynccontextmanager
    async def call(self, port, kind):
        async with Channel(f"127.0.0.1:{port}") as channel, channel.request(path_of(kind), kind, Block, Block) as call:
            yield StreamCall(call)

    @asynccontextmanager
    async def serving(self, handle):
        async with Server([_on_stream(handle)]) as server:
            yield port_of((await server.listen("127.0.0.1:0"))[0])


class _BlockingCall:
    def __init__(self, stream):
        self._stream = stream
        self.receive = partial(in_thread, stream.recv_message)
        self.cancel = partial(in_thread, stream.cancel)

    @property
    def metadata(self):
        return self._stream.initial_metadata

    async def send(self, data, *, end=False):
        await in_thread(partial(self._stream.send_message, Block(data), end=end))


class Blocking:
    """The blocking API, in worker threads. Its stream of a chat sends and receives for the other kinds too."""

    family = "blocking"

    @asynccontextmanager
    async def call(self, port, kind):
        with sync.Channel(f"127.0.0.1:{port}") as channel:
            stream = sync.Stub(channel)._stream_stream(path_of(kind), Block, Block)
            try:
                yield _BlockingCall(stream)
                await in_thread(stream.__exit__, None, None, None)
            finally:
                stream.close()

    @asynccontextmanager
    async def serving(self, handle):
        def chat(requests):
            yield from _run_blocking(handle, iter(requests), current_call().metadata)

        class Threaded(Service):
            def __mapping__(self):
                return {path_of(kind): Handler(self._stream_stream(chat), CHAT, Block, Block) for kind in KINDS}

        async with Server([Threaded()]) as server:
            yield port_of((await server.listen("127.0.0.1:0"))[0])


@dataclass(frozen=True)
class Grpclib:
    """grpclib or its adapter, by the modules that have its ``Channel`` and its ``Server``."""

    client: str
    server: str
    family: str = "grpclib"

    @asynccontextmanager
    async def call(self, port, kind):
        channel = importlib.import_module(self.client).Channel("127.0.0.1", port)
        try:
            async with channel, channel.request(path_of(kind), kind, Block, Block) as stream:
                yield StreamCall(stream)
        finally:
            await turns(2)  # grpclib closes its socket in a callback, and the server waits for that

    @asynccontextmanager
    async def serving(self, handle):
        async with importlib.import_module(self.server).Server([_on_stream(handle)]) as server:
            await server.start("127.0.0.1", 0)
            yield server._server.sockets[0].getsockname()[1]


class _AioCall:
    """It is its own iterator of requests, so a send never waits, and ``receive`` reports a lost connection."""

    metadata = None  # grpcio's is immutable

    def __init__(self, method, aio):
        self._aio = aio
        self._requests = deque()
        self._queued = anyio.Semaphore(0)
        self.call = method(self)

    def __aiter__(self):
        return self

    async def __anext__(self):
        await self._queued.acquire()
        if not self._requests:
            raise StopAsyncIteration
        return self._requests.popleft()

    async def send(self, data, *, end=False):
        self._requests.append(Block(data))
        self._queued.release()
        if end:
            self._queued.release()

    async def receive(self):
        reply = await self.call.read()
        return None if reply is self._aio.EOF else reply

    async def cancel(self):
        self.call.cancel()


class _IteratorCall:
    metadata = None

    def __init__(self, method):
        self.requests = queue.SimpleQueue()
        self.call = method(iter(self.requests.get, None))
        self.receive = partial(in_thread, next, self.call, None)

    async def send(self, data, *, end=False):
        self.requests.put(Block(data))
        if end:
            self.requests.put(None)

    async def cancel(self):
        self.call.cancel()


@dataclass(frozen=True)
class Grpcio:
    """grpcio or its adapter. A call has no block there, and is a chat, which the wire does not tell from the others."""

    package: str
    family: str

    @asynccontextmanager
    async def call(self, port, kind):
        arguments = f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]
        signature = path_of(kind), Block.SerializeToString, Block.FromString
        if self.family == "grpc.aio":
            aio = importlib.import_module(f"{self.package}.aio")
            async with aio.insecure_channel(*arguments) as channel:
                call = _AioCall(channel.stream_stream(*signature), aio)
                try:
                    yield call
                finally:
                    call.call.cancel()
        else:
            with importlib.import_module(self.package).insecure_channel(*arguments) as channel:
                call = _IteratorCall(channel.stream_stream(*signature))
                try:
                    yield call
                finally:
                    call.requests.put(None)

    @asynccontextmanager
    async def serving(self, handle):
        grpc = importlib.import_module(self.package)
        aio = importlib.import_module(f"{self.package}.aio")
        is_aio = self.family == "grpc.aio"

        async def on_context(_, context):
            async def receive():
                request = await context.read()
                return None if request is aio.EOF else request

            await handle(SimpleNamespace(receive=receive, send=lambda data: context.write(Block(data)), metadata=None))

        def in_pool(requests, _):
            yield from _run_blocking(handle, requests, None)

        handler = grpc.stream_stream_rpc_method_handler(
            on_context if is_aio else in_pool, Block.FromString, Block.SerializeToString
        )
        handlers = grpc.method_handlers_generic_handler(SERVICE, {kind.name: handler for kind in KINDS})
        with ThreadPoolExecutor(1) as pool:
            server = aio.server() if is_aio else grpc.server(pool)
            server.add_generic_rpc_handlers([handlers])
            port = server.add_insecure_port("127.0.0.1:0")
            await (server.start() if is_aio else in_thread(server.start))
            try:
                yield port
            finally:
                await (server.stop(None) if is_aio else in_thread(server.stop(None).wait))


_INSTALLED = "orbit_net.grpclib._installed"
OURS = {
    "native": Native(),
    "blocking": Blocking(),
    "grpclib imports": Grpclib("orbit_net.grpclib.client", "orbit_net.grpclib.server", "grpclib imports"),
    "grpclib installed": Grpclib(_INSTALLED, _INSTALLED),
    "grpc.aio adapter": Grpcio("orbit_net.grpcio", "grpc.aio"),
    "grpcio adapter": Grpcio("orbit_net.grpcio", "grpcio"),
}
CONTROLS = {
    "grpclib control": Grpclib("grpclib.client", "grpclib.server"),
    "grpc.aio control": Grpcio("grpc", "grpc.aio"),
    "grpcio control": Grpcio("grpc", "grpcio"),
}
_ON_TRIO = ("native", "grpclib installed", "grpc.aio adapter")
THREADED = ("blocking", "grpcio")
WITH_BLOCKS = ("native", "blocking", "grpclib imports", "grpclib")


def each_api(*, only=None, without=(), uvloop=False):
    """Return the mark for the parameters ``api`` and ``anyio_backend``. The arguments list families or names of APIs.

    ``uvloop`` adds that loop for the native API. ``make uvloop`` runs the others on it.
    """
    cases = []
    for name, api in (CONTROLS | OURS).items():
        if {name, api.family} & set(without) or (only is not None and api.family not in only):
            continue
        cases.append(pytest.param(api, "asyncio", id=f"{name}-asyncio"))
        if name in _ON_TRIO:
            cases.append(pytest.param(api, "trio", id=f"{name}-trio"))
    if uvloop:
        loop = ("asyncio", {"use_uvloop": True})
        cases.append(pytest.param(OURS["native"], loop, id="native-uvloop", marks=NEEDS_UVLOOP))
    return pytest.mark.parametrize(("api", "anyio_backend"), cases)


def each_kind(*kinds):
    return pytest.mark.parametrize("kind", kinds or KINDS, ids=lambda kind: kind.name.lower())


async def read_all(call, replies):
    """Append the content of each message to ``replies``, until the end."""
    while (message := await call.receive()) is not None:
        replies.append(bytes(message.data))


@asynccontextmanager
async def background(way, function):
    """Run ``function()`` in another task, and yield the function that cancels it without waiting.

    ``way`` is "scope", or for asyncio "task" or "nested", where the cancellation has to pass through two more tasks.
    """
    if way == "scope":
        scope = anyio.CancelScope()

        async def run():
            with scope:
                await function()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(run)
            yield scope.cancel
        return

    async def nested():
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.wait_for(function(), HANG))

    task = asyncio.ensure_future(function() if way == "task" else nested())
    try:
        yield task.cancel
    finally:
        task.cancel()
        await asyncio.wait([task])
    assert task.cancelled() or task.exception() is None


def ways_to_cancel(anyio_backend):
    return ["scope"] if anyio_backend == "trio" else ["scope", "task", "nested"]
