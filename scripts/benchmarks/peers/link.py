"""Transfers through the relay, with default settings. Each sample has a new connection."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from statistics import median
from time import perf_counter
from types import SimpleNamespace
from typing import Any

import anyio

from ..relay import RATE, relay
from ..workloads import Figures, Workloads, check
from . import grpcio_, orbit

_PIECE, _COUNT, _MB = bytes(62_500), 256, 1_000_000


async def _reply(request: bytes, context: Any = None) -> bytes:
    return bytes(int(request))


async def _pieces(requests: AsyncIterable[bytes], context: Any = None) -> AsyncGenerator[bytes, None]:
    """Respond to an empty request with the whole stream, and to the end of the requests with their size."""
    size = 0
    async for request in requests:
        size += len(request)
        for _ in range(0 if request else _COUNT):
            yield _PIECE
    yield b"%d" % size


class _Service(orbit.Echo):
    async def unary(self, request: bytes) -> bytes:
        return await _reply(request)

    async def stream(self, stream: Any) -> None:
        async for message in _pieces(stream):
            await stream.send_message(message)


async def stream(connection: Any, *, up: bool = False) -> None:
    """Transfer 16 MB in one stream."""
    async with connection.stream() as call:
        for message in [_PIECE] * _COUNT if up else [b""]:
            await call.send(message)
        await call.end()
        *pieces, size = [message async for message in call.messages]
    check((len(pieces), int(size)), (0, 16 * _MB) if up else (_COUNT, 0))


async def unary(connection: Any, size: int = _MB) -> None:
    """Fetch one reply of ``size`` bytes."""
    check(len(await connection.unary(b"%d" % size)), size)


async def _milliseconds(work: Awaitable[None]) -> float:
    started = perf_counter()
    await work
    return (perf_counter() - started) * 1e3


async def _twice(transfer: Callable[[Any], Awaitable[None]], size: int, connection: Any) -> Figures:
    new, warm = [await _milliseconds(transfer(connection)) for _ in range(2)]
    return {"ms": new, "warm_ms": warm, "percent": size / RATE / warm * 1e5}


async def _replies(connection: Any) -> Figures:
    started = perf_counter()
    async with anyio.create_task_group() as tasks:
        for _ in range(16):
            tasks.start_soon(unary, connection)
    return {"ms": (perf_counter() - started) * 1e3}


async def _beside(connection: Any) -> Figures:
    times, done = [], anyio.Event()

    async def transfer() -> None:
        await stream(connection)
        done.set()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(transfer)
        while not done.is_set():
            times.append(await _milliseconds(unary(connection, 0)))
    return {"ms": median(times)}


@asynccontextmanager
async def _connect(library: Any, address: str) -> AsyncGenerator[Workloads, None]:
    async def sample(work: Callable[[Any], Awaitable[Figures]], seconds: float) -> Figures:
        async with relay(address) as distant, library.connect(distant) as connection:
            await unary(connection, 0)
            return await work(connection)

    yield {
        "stream-down": partial(sample, partial(_twice, stream, 16 * _MB)),
        "stream-up": partial(sample, partial(_twice, partial(stream, up=True), 16 * _MB)),
        "one-reply": partial(sample, partial(_twice, unary, _MB)),
        "replies": partial(sample, _replies),
        "beside": partial(sample, _beside),
    }


GRPCIO = SimpleNamespace(serve=partial(grpcio_.serve, _reply, _pieces), connect=partial(_connect, grpcio_))
OURS = SimpleNamespace(serve=partial(orbit.serve, _Service), connect=partial(_connect, orbit))
