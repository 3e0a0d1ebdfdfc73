"""A TCP relay on loopback that adds a delay, a rate and a bottleneck queue to each connection."""

from __future__ import annotations

import socket
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress

import anyio
from anyio.abc import SocketAttribute, SocketStream

RTT = 0.1
RATE = 12_500_000
"""Bytes per second in each direction."""
_QUEUE = 0.2
_SOCKET_BUFFER = 131_072
"""Limited, because the kernel would otherwise add megabytes to the queue."""


@asynccontextmanager
async def relay(address: str, rtt: float = RTT, rate: float = RATE) -> AsyncGenerator[str, None]:
    """Yield an address that leads to ``address``."""
    host, _, port = address.rpartition(":")

    async def join(client: SocketStream) -> None:
        with suppress(OSError):
            async with client, await anyio.connect_tcp(host, int(port)) as server, anyio.create_task_group() as tasks:
                await anyio.sleep(rtt)  # TCP's handshake
                tasks.start_soon(_forward, client, server, rtt / 2, rate)
                tasks.start_soon(_forward, server, client, rtt / 2, rate)

    listener = await anyio.create_tcp_listener(local_host="127.0.0.1")
    async with listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, join)
        yield f"127.0.0.1:{listener.extra(SocketAttribute.local_port)}"
        tasks.cancel_scope.cancel()


async def _forward(source: SocketStream, sink: SocketStream, delay: float, rate: float) -> None:
    departures, arrivals = anyio.create_memory_object_stream[tuple[float, bytes]](4_096)

    async def deliver() -> None:
        with arrivals, suppress(anyio.BrokenResourceError, anyio.ClosedResourceError, OSError):
            async for due, data in arrivals:
                await anyio.sleep_until(due)
                await sink.send(data)
            await sink.send_eof()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(deliver)
        with departures, suppress(anyio.BrokenResourceError, anyio.ClosedResourceError, OSError):
            source.extra(SocketAttribute.raw_socket).setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _SOCKET_BUFFER)
            free_at = anyio.current_time()
            async for data in source:
                free_at = max(free_at, anyio.current_time()) + len(data) / rate
                await departures.send((free_at + delay, data))
                await anyio.sleep_until(free_at - _QUEUE)
