"""A server with default settings: ``python -m benchmarks.isolation.server SIDE LIMIT [web]``.

SIDE is ``asyncio``, ``trio`` or ``grpc.aio``, and LIMIT the bytes of its address space. The process writes a line of
JSON with its port and ID, and answers each line of its input with its figures so far. A thread answers, so that a
stalled event loop cannot delay the report.
"""

from __future__ import annotations

import json
import logging
import os
import resource
import sys
import threading
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from importlib import import_module
from pathlib import Path
from typing import Any

import anyio

from orbit_net.compiler import load_protos
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.server import Server, current_call
from orbit_net.status import Status

PROTO = Path(__file__).with_name("store.proto")
_TICK = 0.002
"""Seconds between two readings of the clocks: the resolution of a stall."""


class Stalls:
    """The longest time in which the event loop did not run a task that was due.

    It is measured as elapsed time, and as CPU time of the whole process. The second does not depend on the machine's
    load, and includes a helper thread that the loop waits for.
    """

    def __init__(self) -> None:
        self._last = time.perf_counter(), time.process_time()
        self._elapsed = self._cpu = 0.0

    async def watch(self) -> None:
        while True:
            self._elapsed, self._cpu = self.longest()
            self._last = time.perf_counter(), time.process_time()
            await anyio.sleep(_TICK)

    def longest(self) -> tuple[float, float]:
        """Return the elapsed and the CPU seconds, including a stall that has not ended."""
        elapsed, cpu = self._last
        return max(self._elapsed, time.perf_counter() - elapsed), max(self._cpu, time.process_time() - cpu)


class _MemoryErrors(logging.Handler):
    """Counts the log records of failed allocations: a server may survive them, but they can hit any caller."""

    count = 0

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        self.count += isinstance(error, MemoryError) or "MemoryError" in record.getMessage()


def new_service() -> Any:
    """Return the service of store.proto, for orbit_net."""
    store = load_protos(PROTO, PROTO.parent).store

    class Store(store.services.StoreBase):
        async def put(self, request: Any) -> Any:
            return store.Done()

        async def find(self, request: Any) -> Any:
            current_call().abort(Status.NOT_FOUND, f"there is no {request.name}")

        async def hold(self, request: Any) -> Any:
            await anyio.sleep_forever()

    return Store()


@asynccontextmanager
async def _serve_ours(*, web: bool) -> AsyncGenerator[int, None]:
    async with Server([new_service(), GrpcHealthService(HealthRegistry())], web=web) as server:
        [address] = await server.listen("127.0.0.1:0")
        yield int(address.rpartition(":")[2])


@asynccontextmanager
async def _serve_grpcio() -> AsyncGenerator[int, None]:
    import grpc

    async def put(request: Any, context: Any) -> bytes:
        return b""

    async def find(request: Any, context: Any) -> None:
        await context.abort(grpc.StatusCode.NOT_FOUND, f"there is no {request.name}")

    async def hold(request: Any, context: Any) -> None:
        await anyio.sleep_forever()

    async def check(request: bytes, context: Any) -> bytes:
        return b"\x08\x01"  # SERVING

    unary, parse = grpc.unary_unary_rpc_method_handler, import_module("store_pb2").Batch.FromString
    services = {
        "store.Store": {"Put": unary(put, parse), "Find": unary(find, parse), "Hold": unary(hold, parse)},
        "grpc.health.v1.Health": {"Check": unary(check)},
    }
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler(*pair) for pair in services.items()])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield port


def _report(stalls: Stalls, errors: _MemoryErrors) -> None:
    try:
        for _ in sys.stdin:
            elapsed, cpu = stalls.longest()
            figures = {"stall_ms": elapsed * 1e3, "stall_cpu_ms": cpu * 1e3, "memory_errors": errors.count}
            print(json.dumps(figures), flush=True)
    finally:
        os._exit(0)  # a graceful stop would wait for the open calls


async def _main(side: str, web: bool) -> None:
    errors = _MemoryErrors()
    logging.getLogger().addHandler(errors)
    async with _serve_grpcio() if side == "grpc.aio" else _serve_ours(web=web) as port:
        stalls = Stalls()
        threading.Thread(target=_report, args=(stalls, errors), daemon=True).start()
        print(json.dumps({"port": port, "pid": os.getpid()}), flush=True)
        await stalls.watch()


def main(side: str, limit: str, *options: str) -> None:
    resource.setrlimit(resource.RLIMIT_AS, (int(limit), int(limit)))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    anyio.run(_main, side, "web" in options, backend="trio" if side == "trio" else "asyncio")


if __name__ == "__main__":
    main(*sys.argv[1:])
