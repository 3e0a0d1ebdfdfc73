"""Two server processes with one metrics endpoint: ``metrics_program.py BACKEND FOLDER``.

Prints the server's target and the address of the metrics endpoint.
"""

import sys
from contextlib import asynccontextmanager

import anyio

from orbit_net.server import Server, serve_workers
from orbit_net.telemetry.prometheus import metrics_server, worker_metrics
from support.echo import RawCodec
from support.worker_program import Slow


@asynccontextmanager
async def make_server():
    async with worker_metrics(sys.argv[2]), Server([Slow()], codec=RawCodec()) as server:
        yield server


async def main():
    """Serve, and print the address."""

    async def serve(*, task_status):
        await serve_workers(make_server, "127.0.0.1:0", workers=2, task_status=task_status)

    async with metrics_server("127.0.0.1:0", workers=sys.argv[2]) as page, anyio.create_task_group() as tasks:
        print(*await tasks.start(serve), *page.addresses, flush=True)


if __name__ == "__main__":
    anyio.run(main, backend=sys.argv[1])
