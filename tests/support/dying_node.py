"""A program that starts an ``EmbeddedNode`` with transactions and Raft, and kills it at one of its syncs.

Each line of its input is JSON: the peers, the root of the folders, and the number of the sync. It runs the node ``b``
in a fork, which saves the time of the imports, and prints that process's exit code: 0 if the start had fewer syncs.
"""

import json
import os
import signal
import sys
from itertools import count
from pathlib import Path

import anyio

from orbit_net._transports.common.wal import files
from orbit_net.raft import KeyValueStore
from support.embedded_nodes import ANN, host


def node_of(name, peers, root):
    """Return a node of a cluster in which ``b`` hosts the accounts."""
    return host(name, peers, root, {"Account": "b"}, state_machine=KeyValueStore())


async def start(peers, root, fatal):
    numbers = count()

    def sync(descriptor):  # what a process has written survives its death without a sync
        if next(numbers) == fatal:
            os.kill(os.getpid(), signal.SIGKILL)

    files._DATA_SYNC = files.full_sync = sync
    with anyio.fail_after(60):
        async with node_of("b", peers, Path(root)) as node:
            await node.wait_ready()
            await node.transactions.coordinator.snapshot([ANN])
            os._exit(0)


def main():
    import anyio._backends._asyncio  # before the forks

    node_of("b", {"b": "127.0.0.1:1"}, Path("unused"))  # imports its parts; it is never opened
    for line in sys.stdin:
        child = os.fork()
        if not child:
            anyio.run(start, *json.loads(line))
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)


if __name__ == "__main__":
    main()
