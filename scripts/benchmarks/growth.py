"""Scalability benchmarks: each row does the same work at a small and at a large scale.

Server and clients share one process and use loopback TCP, so each figure is the sum of both sides.
"""

from __future__ import annotations

import math
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any

import anyio
from grpclib.const import Cardinality, Handler

from orbit_net._rpc.client.settings import ChannelSettings
from orbit_net.client import Channel, RoundRobin
from orbit_net.server import ConnectionLimits, Server, ServerSettings, ServerStream

from .peers.orbit import Echo, EchoStub, Raw

_CALLS = 2_000
_AT_ONCE = 64
"""Concurrency of connections or calls, where it is not the measured variable."""
_SETTINGS = ServerSettings(
    connections=ConnectionLimits(total=100_000, per_peer=100_000),
    max_concurrent_streams=20_000,
    max_receive_message=64 << 20,
)


@dataclass(frozen=True, slots=True)
class Row:
    """``measure(n)`` returns the CPU seconds per ``unit``, ideally the same for ``few`` and ``many``."""

    title: str
    unit: str
    few: int
    many: int
    measure: Callable[[int], Awaitable[float]]


@asynccontextmanager
async def _serving(services: Collection[Any] = ()) -> AsyncGenerator[tuple[Server, str], None]:
    async with Server([Echo(), *services], codec=Raw(), settings=_SETTINGS) as server:
        # Every address of the loopback net, for rows that want many servers.
        [target] = await server.listen("0.0.0.0:0")
        yield server, target.rpartition(":")[2]


def _channel(port: str, target: str = "127.0.0.1:{}", **options: Any) -> Channel:
    return Channel(target.format(port), codec=Raw(), **options)


async def _together(work: Callable[[], Awaitable[object]], times: int, at_once: int) -> None:
    tickets = iter(range(times))

    async def worker() -> None:
        for _ in tickets:
            await work()

    async with anyio.create_task_group() as tasks:
        for _ in range(min(at_once, times)):
            tasks.start_soon(worker)


async def _cpu_of(work: Awaitable[object], units: float) -> float:
    before = time.process_time()
    await work
    return (time.process_time() - before) / units


async def _cpu_of_calls(stub: EchoStub, calls: int = _CALLS, at_once: int = _AT_ONCE, size: int = 100) -> float:
    message = bytes(size)
    await _together(lambda: stub.unary(message), at_once, at_once)  # the code paths are warm, the buffers have grown
    return await _cpu_of(_together(lambda: stub.unary(message), calls, at_once), calls)


@asynccontextmanager
async def _connected(port: str, number: int) -> AsyncGenerator[None, None]:
    """Hold connections open, each after one call."""
    async with AsyncExitStack() as stack:
        channels = [await stack.enter_async_context(_channel(port)) for _ in range(number)]
        waiting = iter(channels)
        await _together(lambda: EchoStub(next(waiting)).unary(b"x"), number, _AT_ONCE)
        yield


async def connecting(number: int) -> float:
    """Open a channel, make a call."""
    async with _serving() as (_, port):
        async with _connected(port, _AT_ONCE):
            pass
        before = time.process_time()
        async with _connected(port, number):
            return (time.process_time() - before) / number


async def draining(number: int) -> float:
    """Measure the graceful shutdown of connections."""
    async with _serving() as (server, port), _connected(port, number):
        return await _cpu_of(server.drain(60.0), number)


async def beside_connections(number: int) -> float:
    """Measure calls while other connections are idle."""
    async with _serving() as (_, port), _connected(port, number), _channel(port) as channel:
        return await _cpu_of_calls(EchoStub(channel))


async def beside_streams(number: int) -> float:
    """Measure calls while other streams of the connection are idle."""
    async with _serving() as (_, port), _channel(port) as channel, AsyncExitStack() as stack:
        stub = EchoStub(channel)
        for _ in range(number):
            stream = await stack.enter_async_context(stub.stream())
            await stream.send_message(b"x")
            await stream.recv_message()
            stack.push_async_callback(stream.cancel)
        return await _cpu_of_calls(stub)


async def in_flight(number: int) -> float:
    """Measure concurrent calls."""
    async with _serving() as (_, port), _channel(port) as channel:
        return await _cpu_of_calls(EchoStub(channel), calls=max(_CALLS, 4 * number), at_once=number)


async def large_messages(mebibytes: int) -> float:
    """Echo a large message; the unit is a MiB."""
    size, calls = mebibytes << 20, math.ceil(64 / mebibytes)
    async with _serving() as (_, port), _channel(port, settings=ChannelSettings(max_receive_message=size)) as channel:
        return await _cpu_of_calls(EchoStub(channel), calls, at_once=1, size=size) / mebibytes


async def servers(number: int) -> float:
    """Call servers round-robin, one call at a time, so that batching does not hide the cost."""
    addresses = (f"127.{1 + index // 62_500}.{index // 250 % 250}.{1 + index % 250}" for index in range(number))
    async with _serving() as (_, port):
        target = "static:" + ",".join(f"{address}:{port}" for address in addresses)
        async with Channel(target, codec=Raw(), balancing=RoundRobin()) as channel:
            stub = EchoStub(channel)
            await _together(lambda: stub.unary(b"x"), 2 * number, _AT_ONCE)
            return await _cpu_of_calls(stub, at_once=1)


class _Methods:
    """A service with many unused methods."""

    def __init__(self, number: int) -> None:
        self._number = number

    async def _never(self, stream: ServerStream[bytes, bytes]) -> None:
        raise AssertionError

    def __mapping__(self) -> Mapping[str, Handler]:
        names: Iterable[str] = (f"/bench.Many/Method{index}" for index in range(self._number))
        return {name: Handler(self._never, Cardinality.UNARY_UNARY, bytes, bytes) for name in names}


async def beside_methods(number: int) -> float:
    """Measure calls to a server with many other methods."""
    async with _serving([_Methods(number)]) as (_, port), _channel(port) as channel:
        return await _cpu_of_calls(EchoStub(channel))


async def with_metadata(entries: int) -> float:
    """Measure calls that all carry the same metadata entries."""
    metadata = {f"x-entry-{index}": f"value-{index * 7919}" for index in range(entries)}
    async with _serving() as (_, port), _channel(port) as channel:
        return await _cpu_of_calls(EchoStub(channel).having(metadata=metadata))


ROWS = (
    Row("a connection opened, and called once", "connection", 100, 5_000, connecting),
    Row("a connection drained by its server", "connection", 100, 5_000, draining),
    Row("a call beside idle connections", "call", 100, 5_000, beside_connections),
    Row("a call beside idle streams of its connection", "call", 100, 10_000, beside_streams),
    Row("a call among others under way", "call", 64, 4_096, in_flight),
    Row("a MiB in messages of so many MiB", "MiB", 1, 16, large_messages),
    Row("a call to one of many servers", "call", 10, 1_000, servers),
    Row("a call beside methods that nobody calls", "call", 10, 10_000, beside_methods),
    Row("a call with entries of metadata, always the same", "call", 5, 50, with_metadata),
)
