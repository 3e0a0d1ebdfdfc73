"""The client workloads of the benchmark."""

from __future__ import annotations

import json
import re
import struct
import tempfile
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from time import perf_counter_ns
from typing import Any

import anyio
import anyio.to_thread

from .echo import UNARY as UNARY_PATH
from .echo import Connection, Duplex

Drive = Callable[[Connection, Any, int], Awaitable[list[int]]]


class WrongEcho(Exception):
    """The response differs from the request, which invalidates the measurement."""


@dataclass(frozen=True, slots=True)
class Workload:
    """One table row. ``drive`` makes calls and returns their latencies in nanoseconds, where those are meaningful."""

    name: str
    title: str
    unit: str
    drive: Drive
    payload_bytes: int = 100
    make: Callable[[], Any] | None = None

    @property
    def payload(self) -> Any:
        """The result of ``make``, or else a cycle of all byte values, which exposes any text encoding."""
        if self.make is not None:
            return self.make()
        return bytes(index % 256 for index in range(self.payload_bytes))


async def _unary(connection: Connection, payload: Any, calls: int, *, in_flight: int) -> list[int]:
    latencies: list[int] = []
    tickets = iter(range(calls))  # shared: each caller takes the next ticket, so all stay busy to the end
    call = connection.unary

    async def caller() -> None:
        for _ in tickets:
            start = perf_counter_ns()
            reply = await call(payload)
            latencies.append(perf_counter_ns() - start)
            if reply != payload:
                raise WrongEcho(f"sent {payload!r:.200}, got {reply!r:.200}")

    async with anyio.create_task_group() as tasks:
        for _ in range(in_flight):
            tasks.start_soon(caller)
    return latencies


async def _blocking(call: Any, payload: Any, calls: int, *, threads: int) -> list[int]:
    latencies: list[int] = []
    tickets = iter(range(calls))

    def caller() -> None:
        for _ in tickets:
            start = perf_counter_ns()
            reply = call(payload)
            latencies.append(perf_counter_ns() - start)
            if reply != payload:
                raise WrongEcho(f"sent {payload!r:.200}, got {reply!r:.200}")

    limiter = anyio.CapacityLimiter(threads)
    async with anyio.create_task_group() as tasks:
        for _ in range(threads):
            tasks.start_soon(partial(anyio.to_thread.run_sync, caller, abandon_on_cancel=True, limiter=limiter))
    return latencies


async def _h2load(address: Any, payload: bytes, calls: int, *, connections: int, streams: int) -> list[int]:
    with tempfile.NamedTemporaryFile() as body:
        body.write(struct.pack(">BI", 0, len(payload)) + payload)
        body.flush()
        counts = ["-n", str(calls), "-c", str(min(connections, calls)), "-m", str(streams)]
        headers = ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        ran = await anyio.run_process(["h2load", *counts, *headers, "-d", body.name, f"http://{address}{UNARY_PATH}"])
    # h2load does not read grpc-status, but a failed call has no message.
    received = re.search(rb"\((\d+)\) data", ran.stdout)
    if received is None or int(received[1]) != calls * (len(payload) + 5):
        raise WrongEcho(ran.stdout.decode())
    return []


async def _ping_pong(connection: Connection, payload: Any, calls: int) -> list[int]:
    latencies: list[int] = []
    async with connection.stream() as stream:
        send, receive = stream.send, stream.receive
        for _ in range(calls):
            start = perf_counter_ns()
            await send(payload)
            reply = await receive()
            latencies.append(perf_counter_ns() - start)
            if reply != payload:
                raise WrongEcho(f"sent {payload!r:.200}, got {reply!r:.200}")
        await stream.end()
        await receive()
    return latencies


async def _pipelined(connection: Connection, payload: Any, calls: int) -> list[int]:
    echoes = 0
    async with connection.stream() as stream, anyio.create_task_group() as tasks:
        tasks.start_soon(_send_all, stream, payload, calls)
        async for reply in stream.messages:
            echoes += 1
            if reply != payload:
                raise WrongEcho(f"sent {payload!r:.200}, got {reply!r:.200}")
    if echoes != calls:
        raise WrongEcho(f"sent {calls} messages, got {echoes}")
    return []


async def _send_all(stream: Duplex, payload: Any, calls: int) -> None:
    send = stream.send
    for _ in range(calls):
        await send(payload)
    await stream.end()


UNARY = Workload("unary", "unary, 64 in flight, one connection", "call", partial(_unary, in_flight=64))
ONE_BY_ONE = Workload("one-by-one", "unary, one at a time", "call", partial(_unary, in_flight=1))
PING_PONG = Workload("ping-pong", "ping-pong on one bidi stream", "round trip", _ping_pong)
PIPELINED = Workload("pipelined", "bidi stream, pipelined", "message", _pipelined)
ONE_THREAD = Workload("one-thread", "unary, one thread", "call", partial(_blocking, threads=1))
EIGHT_THREADS = Workload("8-threads", "unary, 8 threads, one connection", "call", partial(_blocking, threads=8))
THREADS = Workload("threads", "unary, 64 threads, one connection", "call", partial(_blocking, threads=64))
H2LOAD = Workload("h2load", "unary, 64 in flight, one connection", "call", partial(_h2load, connections=1, streams=64))
H2LOAD_SPREAD = Workload(
    "h2load-8", "unary, 8 connections, 8 in flight on each", "call", partial(_h2load, connections=8, streams=8)
)
H2LOAD_ONE = Workload("h2load-1", "unary, one at a time", "call", partial(_h2load, connections=1, streams=1))

KILOBYTE = replace(UNARY, name="1k-unary", title="unary, 64 in flight", payload_bytes=1_000)
POOLED = replace(UNARY, name="pooled", title="unary, 64 in flight")
LARGE_PIPELINED = replace(PIPELINED, name="64k-pipelined", title="64 KiB, bidi stream, pipelined", payload_bytes=65_536)
HUGE_PIPELINED = replace(PIPELINED, name="1m-pipelined", title="1 MiB, bidi stream, pipelined", payload_bytes=1_048_576)
HUGE_UNARY = Workload(
    "1m-unary", "1 MiB, unary, 8 in flight", "call", partial(_unary, in_flight=8), payload_bytes=1_048_576
)


def _text() -> bytes:
    """Return JSON of some variety: gzip makes about a fifth of it."""
    rows = [{"id": index, "name": f"player-{index * 7919 % 1000}", "score": index * 31 % 97} for index in range(200)]
    return json.dumps(rows).encode()


TEXT_UNARY = Workload(
    "text-unary",
    "unary, 16 in flight, 10 kB of JSON",
    "call",
    partial(_unary, in_flight=16),
    payload_bytes=len(_text()),
    make=_text,
)


def _actor_message() -> Any:
    from .codecs.rows import actor_message  # imported by the workers that need it, not by grpcio's

    return actor_message()


ACTOR_PING_PONG = replace(
    PING_PONG, name="actor-ping-pong", title="actor message, ping-pong", make=_actor_message, payload_bytes=106
)
MESSAGE_UNARY = replace(UNARY, name="message-unary", make=_actor_message, payload_bytes=106)
MESSAGE_ONE_BY_ONE = replace(ONE_BY_ONE, name="message-one-by-one", make=_actor_message, payload_bytes=106)
ACTOR_PIPELINED = replace(
    PIPELINED, name="actor-pipelined", title="actor message, pipelined", make=_actor_message, payload_bytes=106
)


def _argument() -> str:
    return "x" * 100


INVOCATION = replace(
    UNARY, name="invocation", title="actor invocation, 64 in flight, one link", unit="invocation", make=_argument
)
