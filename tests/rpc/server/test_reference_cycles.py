"""Server calls and their messages are freed without the cyclic garbage collector."""

import gc
import logging
import weakref
from collections import Counter
from contextlib import contextmanager

import anyio
import pytest
from grpclib.const import Cardinality
from grpclib.exceptions import GRPCError

from orbit_net.client import ChannelSettings
from orbit_net.errors import RpcError
from orbit_net.server import FloodLimits, ServerSettings, current_call
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.echo import Echo, EchoStub, RawCodec
from support.settle import assert_no_leaks, turns, until

pytestmark = [pytest.mark.anyio, pytest.mark.stress]

CALLS = 200
ROUNDS = 5
REMEMBERED = {"HeaderBlock", "RequestHead"}
"""What a connection keeps as long as the table of its headers does."""


class Payload:
    """A message that can be watched."""

    def __init__(self, data):
        self.data = data

    def __int__(self):
        return int(self.data.split()[0])


class Watched(RawCodec):
    """Makes watched messages on both sides."""

    def __init__(self):
        self.seen = []

    def encode(self, message, message_type):
        return bytes(message.data if isinstance(message, Payload) else message)

    def decode(self, data, message_type):
        return self.watch(data)

    def watch(self, data):
        payload = Payload(data)
        self.seen.append(weakref.ref(payload))
        return payload

    @property
    def alive(self):
        return sum(seen() is not None for seen in self.seen)


class Holding(Echo):
    """Fails, or holds what it was given until it is cancelled."""

    def __init__(self, codec):
        self.codec = codec
        self.held = 0
        self.on_hold = int

    async def _end(self, request):
        kept = self.codec.watch(request.data)
        request = request.data
        if request.endswith(b"fail"):
            raise ValueError(kept)
        if request.endswith(b"status"):
            current_call().abort(Status.NOT_FOUND, "x")
        if request.endswith(b"wait"):
            self.held += 1
            self.on_hold()
            try:
                # Not sleep_forever: asyncio keeps up to a hundred cancelled timers, with their contexts.
                await anyio.Event().wait()
            finally:
                self.held -= 1
        return kept

    async def unary(self, request):
        return await self._end(request)

    async def count(self, request):
        yield request
        yield await self._end(request)

    async def sum(self, requests):
        async for request in requests:
            await self._end(request)
        return b""

    async def chat(self, stream):
        async for request in stream:
            await stream.send_message(await self._end(request))


@contextmanager
def collector_off():
    """No cyclic collection within the block; nor a log, whose records would keep exceptions."""
    gc.collect()
    gc.disable()
    logging.disable()
    try:
        yield
    finally:
        logging.disable(logging.NOTSET)
        gc.enable()
        gc.collect()


def census():
    """Count the objects of our classes, and exceptions."""
    return Counter(
        type(thing).__qualname__
        for thing in gc.get_objects()
        if (str(type(thing).__module__).startswith("orbit_net") or issubclass(type(thing), BaseException))
        and type(thing).__name__ not in REMEMBERED
    )


async def one_call(stub, kind, request, timeout=None):
    """Make a call of ``kind``."""
    if kind == "unary":
        await stub.unary(request, timeout=timeout)
    elif kind == "count":
        async for _ in stub.count(request, timeout=timeout):
            pass
    elif kind == "sum":
        await stub.sum([request], timeout=timeout)
    else:
        async with stub.chat(timeout=timeout) as call:
            await call.send_message(request)
            await call.recv_message()


async def end_by(how, stub, kind, service):
    """Make one call that ends as ``how`` says."""
    if how in ("fail", "status"):
        try:
            await one_call(stub, kind, b"1 " + how.encode())
        except (RpcError, GRPCError):
            return
        raise AssertionError("it did not fail")
    if how == "timeout":
        with pytest.raises(RpcError):
            await one_call(stub, kind, b"1 wait", timeout=0.001)
    else:
        with anyio.CancelScope() as scope:
            service.on_hold = scope.cancel
            await one_call(stub, kind, b"1 wait")
    await until(lambda: not service.held)


@pytest.mark.usefixtures("virtual_time")  # on a host that stalls, a varying number of ended calls stays reachable
@pytest.mark.parametrize("how", ["fail", "status", "cancelled", "timeout"])
@pytest.mark.parametrize("kind", ["unary", "count", "sum", "chat"])
async def test_ended_calls_free_their_objects_without_the_cyclic_collector(kind, how):
    codec = Watched()
    service = Holding(codec)
    site = ChannelFor([service], codec, server_settings=ServerSettings(flood=FloodLimits(resets=10_000)))
    async with site as channel:
        server, stub = site.server, EchoStub(channel)
        await stub.unary(b"1 warm")
        with collector_off():
            counts = []
            for _ in range(ROUNDS):
                for _ in range(CALLS // ROUNDS):
                    await end_by(how, stub, kind, service)
                await assert_no_leaks(server, channel)
                await until(lambda: not server._handler_pool.busy)
                counts.append(census())
            alive = codec.alive
            grown = counts[-1] - counts[0]
        assert alive <= 1, f"{alive} messages"
        assert not {name: number for name, number in grown.items() if number >= ROUNDS - 1}


@pytest.mark.parametrize("kind", ["count", "chat", "unary"])
async def test_queued_reply_is_held_only_as_bytes(kind):
    size, calls = 300_000, 5

    class Streaming(Holding):
        async def unary(self, request):
            return codec.watch(b"x" * size)

        async def count(self, request):
            for _ in range(10):
                yield codec.watch(b"x" * size)

        async def chat(self, stream):
            while True:
                await stream.send_message(codec.watch(b"x" * size))

    codec = Watched()
    windows = ChannelSettings(stream_window=65_535, connection_window=65_535)
    site = ChannelFor([Streaming(codec)], codec, settings=windows)
    async with site as channel:
        server, stub = site.server, EchoStub(channel)
        with collector_off():
            opened = []
            for _ in range(calls):
                if kind == "count":
                    call = channel.request("/test.Echo/Count", Cardinality.UNARY_STREAM, bytes, bytes)
                elif kind == "unary":
                    call = channel.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes)
                else:
                    call = stub.chat()
                opened.append(call)
                await call.send_message(b"1", end=True)
            await until(lambda: server._handler_pool.busy == calls)
            [connection] = server._connections
            await until(lambda: connection.wire.outbox.data_size > calls * size - 100_000)
            await turns(20)
            held = [seen() for seen in codec.seen if seen() is not None and len(seen().data) == size]
            assert len(held) == (calls if kind == "chat" else 0)  # a send that waits for room has encoded nothing yet
            for call in opened:
                await call.cancel()
            await until(lambda: not server._handler_pool.busy)
