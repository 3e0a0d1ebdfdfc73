"""Measure the memory of an idle connection in the client process and in the server process.

``python scripts/bench_memory.py [CONNECTIONS]`` adds that many loopback TCP connections (default 800) to as many idle
ones, makes one call on each, and writes the growth of resident memory to the benchmark page. Linux only.
"""

from __future__ import annotations

import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import anyio
from benchmarks.machine import this_machine, time_of_day
from benchmarks.page import write_section

from orbit_net.client import Channel
from orbit_net.health import OrbitHealthService
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.proto.orbit.shared.services import HealthServiceStub
from orbit_net.server import ConnectionLimits, Server, ServerSettings

_TEXT = """# Memory per idle connection

| loop | client kB | server kB |
| --- | --: | --: |
{rows}
{date}. {machine}. Growth of the resident memory by {number} connections that have each served one call.
"""
PAGE_KB = 4.096
REST = 15.0
"""Seconds after which a connection without calls has given back what it needs for them."""


def resident(process: int | str = "self") -> float:
    """Return the resident memory of a process in kB."""
    return int(Path(f"/proc/{process}/statm").read_text().split()[1]) * PAGE_KB


async def serve() -> None:
    """Serve until killed."""
    settings = ServerSettings(connections=ConnectionLimits(total=10_000, per_peer=10_000))
    async with Server([OrbitHealthService()], settings=settings) as server:
        print(*await server.listen("127.0.0.1:0"), flush=True)
        await anyio.sleep_forever()


async def measure(target: str, server: int, number: int) -> tuple[float, float]:
    """Return the marginal memory of one of ``number`` connections at the client and at the server."""

    async def connect() -> None:
        channel = await stack.enter_async_context(Channel(target))
        await HealthServiceStub(channel).check(HealthCheckRequest(service="orbit"))

    async with AsyncExitStack() as stack:
        # Twice: what a connection gives back when it rests is what the next one begins with, and not the system's.
        for _ in range(2):
            here, there = resident(), resident(server)
            for _ in range(number):
                await connect()
            await anyio.sleep(REST)
        return (resident() - here) / number, (resident(server) - there) / number


def main() -> None:
    """Measure each loop in processes of its own."""
    match sys.argv[1:]:
        case ["serve", loop]:
            anyio.run(serve, backend=loop)
        case ["measure", loop, number]:
            with subprocess.Popen(
                [sys.executable, __file__, "serve", loop], stdout=subprocess.PIPE, text=True
            ) as server:
                assert server.stdout is not None
                target = server.stdout.readline().strip()
                client, peer = anyio.run(measure, target, server.pid, int(number), backend=loop)
                print(f"| {loop} | {client:.0f} | {peer:.0f} |")
                server.kill()
        case given:
            [number] = given or ["800"]
            rows = [
                subprocess.check_output([sys.executable, __file__, "measure", loop, number], text=True)
                for loop in ("asyncio", "trio")
            ]
            report = _TEXT.format(rows="".join(rows), number=number, date=time_of_day(), machine=this_machine())
            print(report)
            write_section("memory", report)


if __name__ == "__main__":
    main()
