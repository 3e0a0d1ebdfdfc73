"""A server with two worker threads: ``thread_program.py BACKEND GRACE``.

Prints the server's target. A call returns the ID of its thread, after a byte from a port if it names one. ``block``
prints that word and blocks the thread for ever.
"""

import logging
import sys
import threading
from functools import partial

import anyio

from orbit_net._rpc.server import supervisor
from orbit_net.server import Server, serve_workers
from support.echo import Echo, RawCodec


class Threaded(Echo):
    async def unary(self, request):
        if request == b"block":
            print("block", flush=True)
            threading.Event().wait()
        elif request.startswith(b"port "):
            async with await anyio.connect_tcp("127.0.0.1", int(request.removeprefix(b"port "))) as gate:
                await gate.receive()
        return b"%d" % threading.get_native_id()


def new_server():
    return Server([Threaded()], codec=RawCodec())


async def main(grace):
    """Serve, and print the target."""
    serve = partial(serve_workers, new_server, "127.0.0.1:0", workers=2, threads=True, grace=grace)
    async with anyio.create_task_group() as tasks:
        print(*await tasks.start(serve), flush=True)
    print("end")


if __name__ == "__main__":
    logging.basicConfig(level="INFO")
    if sys.argv[2] == "0":
        supervisor._EXIT_TIMEOUT = 0.2
    anyio.run(main, float(sys.argv[2]), backend=sys.argv[1])
