"""The publishing server and the subscribing client, on orbit_net or grpcio. Each reports in JSON lines on request."""

import asyncio
import json
import logging
import mmap
import random
import struct
import sys
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from pathlib import Path

import anyio
import anyio.lowlevel
import anyio.to_thread

from orbit_net.client import Channel
from orbit_net.server import Server, ServerSettings, current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec

HEAD = struct.Struct(">Qd")
"""A message starts with its sequence number and the time at which it was published."""
SIZE = 16_384
QUEUED = 8
"""Messages that the server queues for a subscriber before it drops it."""
CAPACITY = 262_144 // SIZE + QUEUED
"""Messages that fill the default stream window and that queue."""
CONNECTIONS = 4
"""So few that the idle streams of 1,000 subscribers hold more than each connection's window."""
SILENCE = 20.0
"""Seconds without a message after which a reader counts as blocked."""
READER, IDLE = b"reader", b"idle"


def stream_limit(subscribers):
    """Return a limit per connection with little to spare, so that leaked streams soon block the readers."""
    return subscribers // CONNECTIONS + 10


class Faults(logging.Handler):
    """The first faults of this process, including logged warnings and the exceptions of finalizers."""

    def __init__(self):
        super().__init__(logging.WARNING)
        self.found = []
        logging.getLogger().addHandler(self)
        sys.unraisablehook = lambda failure: self.add(f"unraisable {failure.exc_value!r} in {failure.object!r}")

    def emit(self, record):
        if not record.name.startswith("grpc."):  # grpcio logs each write that a client's cancellation interrupts
            self.add(f"{record.name} logged: {self.format(record)}")

    def add(self, text):
        if len(self.found) < 10:
            self.found.append(text)


class Feed(Echo):
    """Offers each message to all subscribers, and drops those that have no capacity for it."""

    def __init__(self):
        self.offers, self.handlers, self.dropped = set(), 0, Counter()

    async def publish(self, rate):
        for number in count():
            message = HEAD.pack(number, time.monotonic()).ljust(SIZE)
            for offer in list(self.offers):
                offer(message)
            await anyio.sleep(1 / rate)

    async def _until_full(self, kind, send_nowait):
        full = anyio.Event()

        def offer(message):
            if not send_nowait(message):
                self.offers.remove(offer)
                full.set()

        self.offers.add(offer)
        try:
            await full.wait()
            await anyio.lowlevel.checkpoint()  # an offer also fails if the client has just left
            self.dropped[kind] += 1
        finally:
            self.offers.discard(offer)

    async def count(self, request):
        call = current_call()
        self.handlers += 1
        try:
            await self._until_full(request, lambda message: call.send_nowait(message, max_queued=QUEUED * SIZE))
            call.abort(Status.RESOURCE_EXHAUSTED, "too slow")
        finally:
            self.handlers -= 1

    async def count_on_grpcio(self, request, context):
        """Leave a blocked write pending: grpcio cannot cancel it, so the handler runs until its client leaves."""
        queue = asyncio.Queue(QUEUED)

        def send_nowait(message):
            return not queue.full() and queue.put_nowait(message) is None

        self.handlers += 1
        watcher = asyncio.create_task(self._until_full(request, send_nowait))
        try:
            while not watcher.done():
                await context.write(await queue.get())
        finally:
            watcher.cancel()
            self.handlers -= 1

    def report(self):
        return {"handlers": self.handlers, "dropped_readers": self.dropped[READER], "dropped_idle": self.dropped[IDLE]}


@asynccontextmanager
async def our_server(feed, streams):
    async with Server([feed], codec=RawCodec(), settings=ServerSettings(max_concurrent_streams=streams)) as server:
        [target] = await server.listen("127.0.0.1:0")
        yield str(target)


@asynccontextmanager
async def grpcio_server(feed, streams):
    import grpc

    # Its overload protection also counts closed streams that it has not freed yet, and refuses calls within the limit.
    server = grpc.aio.server(options=[("grpc.max_concurrent_streams", streams), ("grpc.http.overload_protection", 0)])
    methods = {"Count": grpc.unary_stream_rpc_method_handler(feed.count_on_grpcio)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test.Echo", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        await server.stop(0)


@asynccontextmanager
async def our_client(target):
    async with Channel(target, codec=RawCodec()) as channel:
        yield EchoStub(channel).count


@asynccontextmanager
async def grpcio_client(target):
    import grpc

    from support.grpcio_peer import CLIENT, GrpcioStub

    # With its adaptive window of several MB, an idle subscriber would take minutes to fill up.
    window = [("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", 262_144)]
    async with grpc.aio.insecure_channel(target, options=[*CLIENT, *window]) as channel:
        subscribe = GrpcioStub(channel).count
        yield lambda kind: GrpcioStream(subscribe(kind))


class GrpcioStream:
    """A call of ``grpc.aio`` with the interface of our response streams."""

    def __init__(self, call):
        self._call = call

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        self._call.cancel()

    aclose = __aexit__

    async def __anext__(self):
        if not isinstance(message := await self._call.read(), bytes):
            raise StopAsyncIteration
        return message


class Subscribers:
    """Subscribers that end each subscription in a random way, and then start another."""

    def __init__(self, rate, faults, *, may_drop):
        self.rate, self.faults = rate, faults
        self.choices = [self.block, self.aclose, self.cancellation, *([self.dropping] if may_drop else [])]
        self.stopping = anyio.Event()
        self.exits, self.messages, self.idle, self.lag = Counter(), 0, 0, 0.0

    async def run(self, subscribe, kind, rng):
        await anyio.sleep(rng.uniform(0, 10) / self.rate)
        while not self.stopping.is_set():
            if kind == IDLE:
                self.idle += 1
                length = rng.randint(CAPACITY // 2, 2 * CAPACITY)
            else:  # most are short, for turnover; the others need several window updates
                length = rng.randint(1, 10 if rng.random() < 0.9 else 4 * CAPACITY)
            leave = rng.choice(self.choices)
            try:
                await leave(subscribe(kind), self.pause if kind == IDLE else self.read, length)
            except Exception as error:  # noqa: BLE001 - reported
                self.faults.add(f"a subscription ({kind.decode()}, {leave.__name__}) failed: {error!r}")
                return
            self.exits[leave.__name__] += 1

    async def read(self, stream, length):
        expected = None
        for _ in range(length):
            with anyio.fail_after(SILENCE):
                message = await anext(stream)
            number, published = HEAD.unpack_from(message)
            if expected not in (None, number) or len(message) != SIZE:
                raise ValueError(f"expected message {expected}, received {number} with {len(message)} bytes")
            expected = number + 1
            self.messages += 1
            self.lag = max(self.lag, time.monotonic() - published)
            if self.stopping.is_set():
                return

    async def pause(self, _, length):
        with anyio.move_on_after(length / self.rate):
            await self.stopping.wait()

    async def block(self, stream, use, length):
        async with stream:
            await use(stream, length)

    async def aclose(self, stream, use, length):
        await use(await stream.__aenter__(), length)
        await stream.aclose()

    async def cancellation(self, stream, use, length):
        with anyio.CancelScope() as scope:
            async with stream:
                await use(stream, length)
                scope.deadline = anyio.current_time() + 0.5 / self.rate
                while True:
                    await use(stream, length)

    async def dropping(self, stream, use, length):
        await use(await stream.__aenter__(), length)

    def report(self):
        return {"exits": self.exits, "messages": self.messages, "idle": self.idle, "lag": self.lag}


async def next_request():
    """Return the next request of the parent process, or None when it has closed the pipe."""
    line = await anyio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True)
    return json.loads(line) if line else None


def respond(faults, **report):
    resident = int(Path("/proc/self/statm").read_text("ascii").split()[1]) * mmap.PAGESIZE
    print(json.dumps({"resident": resident, "cpu": time.process_time(), "faults": faults.found, **report}), flush=True)


async def serve(name, subscribers, rate):
    faults, feed = Faults(), Feed()
    listen = grpcio_server if name == "grpcio" else our_server
    async with listen(feed, stream_limit(subscribers)) as target, anyio.create_task_group() as tasks:
        tasks.start_soon(feed.publish, rate)
        respond(faults, target=target)
        while await next_request():
            respond(faults, **feed.report())
        tasks.cancel_scope.cancel()


async def subscribe(name, subscribers, rate, target, seed):
    faults = Faults()
    crowd = Subscribers(rate, faults, may_drop=name != "grpcio")  # grpc.aio keeps a dropped call open
    connect = grpcio_client if name == "grpcio" else our_client
    async with AsyncExitStack() as stack:
        methods = [await stack.enter_async_context(connect(target)) for _ in range(CONNECTIONS)]
        async with anyio.create_task_group() as tasks:
            for index in range(subscribers):
                method, kind = methods[index * CONNECTIONS // subscribers], READER if index % 10 else IDLE
                tasks.start_soon(crowd.run, method, kind, random.Random(f"{seed}/{index}"))
            respond(faults)
            while (request := await next_request()) and not request.get("stop"):
                respond(faults, **crowd.report())
            crowd.stopping.set()
        respond(faults, **crowd.report())
        await next_request()


def main():
    role, name, subscribers, rate, *others = sys.argv[1:]
    program, backend = serve if role == "server" else subscribe, "trio" if name == "trio" else "asyncio"
    anyio.run(program, name, int(subscribers), float(rate), *others, backend=backend)
