"""The load that a client generates. A workload runs for some seconds and returns its figures."""

from __future__ import annotations

import json
import os
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from time import perf_counter, process_time
from typing import Any

import anyio

from .echo import Connection

Figures = dict[str, float]
Workloads = dict[str, Callable[[float], Awaitable[Figures]]]

_SMALL = bytes(range(100))
_LARGE = _SMALL * 30_000
_TEXT = json.dumps([{"id": n, "name": f"player-{n * 7919 % 1000}", "score": n * 31 % 97} for n in range(200)]).encode()


def check(received: object, expected: object) -> None:
    """Fail the measurement if a response is wrong."""
    if received != expected:
        raise ValueError(f"expected {expected!r:.200}, got {received!r:.200}")


def trace_headers() -> tuple[tuple[str, str], ...]:
    """Return the headers that differ in each request of a traced program."""
    trace, span = os.urandom(24).hex(" ", -16).split()
    return ("x-request-id", trace), ("traceparent", f"00-{trace}-{span}-01")


class Meter:
    """Counts the calls of one sample. ``cpu`` returns the CPU seconds that the measured processes have used."""

    def __init__(self, seconds: float, cpu: Callable[[], float] = process_time) -> None:
        self.calls = 0
        self._cpu, self._used = cpu, cpu()
        self._started = perf_counter()
        self._deadline = self._started + seconds

    def count(self) -> bool:
        """Count a call, and return whether there is time for another."""
        self.calls += 1
        return perf_counter() < self._deadline

    def figures(self) -> Figures:
        rate = self.calls / (perf_counter() - self._started)
        return {"calls": self.calls, "rate": rate, "cpu_us": (self._cpu() - self._used) / self.calls * 1e6}


async def repeat(
    call: Callable[[int], Awaitable[object]], callers: int, seconds: float, cpu: Callable[[], float] = process_time
) -> Figures:
    """Run ``callers`` tasks that each repeat ``call`` with their own number, at least once."""

    async def caller(number: int) -> None:
        await call(number)
        while meter.count():
            await call(number)

    meter = Meter(seconds, cpu)
    async with anyio.create_task_group() as tasks:
        for number in range(callers):
            tasks.start_soon(caller, number)
    return meter.figures()


def repeat_in_threads(call: Callable[[int], object], threads: int, seconds: float) -> Figures:
    """Run ``threads`` threads that each repeat ``call`` with their own number, at least once."""

    def caller(number: int) -> int:
        own = Meter(seconds)
        while True:
            call(number)
            if not own.count():
                return own.calls

    meter = Meter(seconds)
    with ThreadPoolExecutor(threads) as pool:
        meter.calls = sum(pool.map(caller, range(threads)))
    return meter.figures()


async def _unary(payload: Any, callers: int, connection: Connection, seconds: float) -> Figures:
    async def call(_: int) -> None:
        check(await connection.unary(payload), payload)

    return await repeat(call, callers, seconds)


async def _blocking(payload: bytes, threads: int, call: Callable[[bytes], bytes], seconds: float) -> Figures:
    return repeat_in_threads(lambda _: check(call(payload), payload), threads, seconds)


async def _ping_pong(connection: Connection, seconds: float) -> Figures:
    async def call(_: int) -> None:
        await stream.send(_SMALL)
        check(await stream.receive(), _SMALL)

    async with connection.stream() as stream:
        figures = await repeat(call, 1, seconds)
        await stream.end()
        await stream.receive()
    return figures


async def _pipelined(payload: bytes, connection: Connection, seconds: float) -> Figures:
    async def send() -> None:
        await stream.send(payload)
        while meter.count():
            await stream.send(payload)
        await stream.end()

    meter, echoes = Meter(seconds), 0
    async with connection.stream() as stream, anyio.create_task_group() as tasks:
        tasks.start_soon(send)
        async for reply in stream.messages:
            check(reply, payload)
            echoes += 1
    check(echoes, meter.calls)
    return meter.figures()


ECHOES = {
    "unary": partial(_unary, _SMALL, 64),
    "one-by-one": partial(_unary, _SMALL, 1),
    "3mb": partial(_unary, _LARGE, 1),
    "text": partial(_unary, _TEXT, 16),
    "ping-pong": _ping_pong,
    "pipelined": partial(_pipelined, _SMALL),
    "pipelined-64kib": partial(_pipelined, _LARGE[: 1 << 16]),
    "pipelined-1mib": partial(_pipelined, _LARGE[: 1 << 20]),
}
"""The workloads of a :class:`Connection`."""
SHARED = {
    **ECHOES,
    "string": partial(_unary, "x" * 100, 16),
    "one-string": partial(_unary, "x" * 100, 1),
    "one-thread": partial(_blocking, _SMALL, 1),
    "threads": partial(_blocking, _SMALL, 8),
    "one-thread-3mb": partial(_blocking, _LARGE, 1),
}
