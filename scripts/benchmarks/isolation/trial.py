"""One trial: a new server, a process that sends an input in a loop, and this process as an ordinary client."""

from __future__ import annotations

import os
import re
from collections.abc import AsyncGenerator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import median

import anyio
from anyio import to_thread

from orbit_net.client import Channel, Stub
from orbit_net.errors import OrbitError

from ..peers.orbit import Raw
from ..processes import Worker, WorkerFailed
from ..workloads import Figures, Workloads
from .inputs import ALL, CROWDS, MIB, PUT, SMALL_LIMIT, Input

_ANSWER = 30.0
"""Seconds for a process to start or to report."""
_LONGEST = 15.0
"""Seconds after which a trial ends in any case."""
_POLL = 0.05
_CALL_INTERVAL = 0.02
"""The ordinary client starts calls whatever the replies do, so that a stall weighs on the median by its length."""
_DEADLINE = 1.0
"""Of its calls in the benchmark, as in the section on overload."""
_GROWTH, _SETTLED = 8 * MIB, 2.0
"""Open calls have had their effect when the server's peak memory grows by less than these bytes in these seconds."""


@dataclass(slots=True)
class Result:
    server: dict[str, float] = field(default_factory=dict)
    """The server's last report. Empty if it did not survive."""
    exit: str = ""
    """In that case, its exit status and the end of its stderr."""
    peak_memory: int = 0
    """The most resident bytes of the server."""
    sent: int = 0
    outcomes: dict[str, int] = field(default_factory=dict)
    """With ``sent``, the sender's ``Progress``."""
    latencies: list[float] = field(default_factory=list)
    """Seconds of each call of the ordinary client, until it succeeded or failed."""
    errors: list[str] = field(default_factory=list)
    """Of those that failed."""


class _Stub(Stub):
    async def put(self, timeout: float) -> None:
        await self._unary_unary(PUT, b"", bytes, timeout=timeout)


def _peak_memory(pid: int) -> int:
    """Return the most resident bytes of a child process so far, or 0 if it has exited."""
    found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text("utf-8"))
    return int(found[1]) * 1_024 if found else 0


async def _observe(request: Input, pid: int, seconds: float, result: Result) -> None:
    """Return when ``seconds`` have passed and the input has had its effect, or when the server has exited."""
    began = grew = anyio.current_time()
    level = 0
    while peak := _peak_memory(pid):
        now, result.peak_memory = anyio.current_time(), peak
        if peak > level + _GROWTH:
            level, grew = peak, now
        has_acted = now > grew + _SETTLED if request.stays_open else result.outcomes
        if now > began + _LONGEST or (now > began + seconds and result.sent and has_acted):
            return
        await anyio.sleep(_POLL)


async def _follow(sender: Worker, result: Result) -> None:
    """Keep copying the sender's progress. A busy sender may take seconds to report it."""
    while True:
        progress = await to_thread.run_sync(partial(sender.ask, limit=_ANSWER))
        result.sent, result.outcomes = progress["sent"], progress["outcomes"]
        await anyio.sleep(_POLL)


async def run(name: str, side: str, *, limit: int, seconds: float, deadline: float, calls: int | None = None) -> Result:
    """Send an input to a new server.

    Args:
        name: The key of the input.
        side: The server: ``asyncio``, ``trio`` or ``grpc.aio``.
        limit: Bytes of the server's address space.
        seconds: The minimum length of the trial.
        deadline: Seconds for each call of the ordinary client.
        calls: Replaces the input's number of calls per connection.
    """
    request, result = ALL[name], Result()

    async def call(stub: _Stub) -> None:
        began = anyio.current_time()
        try:
            await stub.put(deadline)
        except OrbitError as error:
            result.errors.append(str(error))
        result.latencies.append(anyio.current_time() - began)

    async def keep_calling(stub: _Stub) -> None:
        while True:
            small_calls.start_soon(call, stub)
            await anyio.sleep(_CALL_INTERVAL)

    with ExitStack() as stack:
        options = ["web"] if request.json else []
        server = stack.enter_context(Worker(side, str(limit), *options, command=("-m", f"{__package__}.server")))
        started = server.answer(limit=_ANSWER)
        async with Channel(f"127.0.0.1:{started['port']}", codec=Raw()) as channel:
            await _Stub(channel).put(_ANSWER)
            arguments = name, str(started["port"]), str(calls or request.calls)
            sender = stack.enter_context(Worker(*arguments, command=("-m", f"{__package__}.sender")))
            sender.answer(limit=_ANSWER)
            async with anyio.create_task_group() as small_calls:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(keep_calling, _Stub(channel))
                    tasks.start_soon(_follow, sender, result)
                    await _observe(request, started["pid"], seconds, result)
                    tasks.cancel_scope.cancel()
                if not request.stays_open:
                    await to_thread.run_sync(sender.close)  # else the last small calls could wait behind new input
        result.peak_memory = max(result.peak_memory, _peak_memory(started["pid"]))
        try:
            result.server = server.ask(limit=_ANSWER)
        except WorkerFailed as error:
            result.exit = str(error)
        server.close()  # before a sender whose exit would give it thousands of calls to cancel
    return result


def _safe_limit() -> int:
    """Return an address space that holds 100 decoded messages, unless that would endanger the machine."""
    return min(4 * SMALL_LIMIT, os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 3)


async def _sample(name: str, side: str, seconds: float) -> Figures:
    limit = SMALL_LIMIT if name in CROWDS else _safe_limit()
    result = await run(name, side, limit=limit, seconds=seconds, deadline=_DEADLINE)
    # Calls to a server that has exited fail immediately, so their median would look good.
    latency = {"median_ms": median(result.latencies) * 1e3} if result.server else {}
    return {
        **result.server,
        **latency,
        "survived": float(bool(result.server)),
        "calls_made": len(result.latencies),
        "failed": len(result.errors),
        "peak_mib": result.peak_memory / MIB,
    }


@asynccontextmanager
async def connect(argument: str) -> AsyncGenerator[Workloads, None]:
    """The benchmark's peer. ``argument`` is ``INPUT: SIDE``."""
    yield {"trial": partial(_sample, *argument.split(": "))}
