"""A multi-process server: ``worker_program.py BACKEND ADDRESS``.

Each call waits for the requested time, or for a byte from a port (``port 1234``), and returns the worker's process ID;
``fork`` forks a child and terminates it. Workers fail to start while the file named by the environment variable
``BROKEN`` exists.
"""

import logging
import multiprocessing
import os
import signal
import sys
from pathlib import Path

import anyio

from orbit_net._rpc.server import supervisor as restarts
from orbit_net.server import Server, serve_workers
from support.echo import Echo, RawCodec

WORKERS = 2


class Slow(Echo):
    async def unary(self, request):
        if request == b"fork":
            child = multiprocessing.get_context("fork").Process(target=signal.pause)
            child.start()
            child.terminate()
            await anyio.to_thread.run_sync(child.join)
        elif request.startswith(b"port "):
            async with await anyio.connect_tcp("127.0.0.1", int(request.removeprefix(b"port "))) as gate:
                await gate.receive()
        else:
            await anyio.sleep(float(request))
        return str(os.getpid()).encode()


def make_server():
    if Path(os.environ.get("BROKEN", "nowhere")).exists():
        raise RuntimeError("no database")
    return Server([Slow()], codec=RawCodec())


async def main():
    """Serve, and print the address."""

    async def serve(*, task_status):
        await serve_workers(make_server, sys.argv[2], workers=WORKERS, grace=30, task_status=task_status)

    async with anyio.create_task_group() as tasks:
        print(*await tasks.start(serve), flush=True)
    print("end")


if __name__ == "__main__":
    logging.basicConfig(level="INFO")
    restarts._RESTART_DELAYS = (0.0, 0.0)  # restart without delay
    anyio.run(main, backend=sys.argv[1])
