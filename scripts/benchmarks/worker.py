"""The measured process: ``python -m benchmarks.worker PROGRAM LOOP [ADDRESS] [--adapter]``.

It writes a line of JSON when it is ready, and answers each line of its input with another, until the input ends.

    server (no address)   {"address"}           {}                             → {"cpu": seconds so far}
    client                {}, or {"missing"}    {"work", "seconds", "limit"}   → the workload's figures
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from collections.abc import Callable
from functools import partial
from pkgutil import resolve_name
from typing import Any

import anyio
from anyio import to_thread

from .processes import Missing
from .workloads import SHARED


async def _server(program: Any, answer: Callable[..., None]) -> None:
    async with program.serve() as address:
        answer(address=address)
        while await to_thread.run_sync(sys.stdin.readline):
            answer(cpu=time.process_time())


async def _client(program: Any, answer: Callable[..., None], address: str) -> None:
    async with program.connect(address) as connection:
        answer()
        while line := await to_thread.run_sync(sys.stdin.readline):
            command = json.loads(line)
            name = command["work"]
            work = connection[name] if isinstance(connection, dict) else partial(SHARED[name], connection)
            with anyio.fail_after(command["limit"]):
                answer(**await work(command["seconds"]))


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("program")
    parser.add_argument("loop")
    parser.add_argument("address", nargs="?")
    parser.add_argument("--adapter", action="store_true")
    options = parser.parse_args()
    # Other output goes to standard error, so that it cannot pass for an answer.
    answers = os.fdopen(os.dup(sys.stdout.fileno()), "w")
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())

    def answer(**values: Any) -> None:
        print(json.dumps(values), file=answers, flush=True)

    if options.adapter:
        resolve_name("orbit_net.grpcio:install")()
    program = resolve_name(options.program if "." in options.program else f"benchmarks.peers.{options.program}")
    try:
        if options.address is None:
            anyio.run(_server, program, answer, backend=options.loop)
        else:
            anyio.run(_client, program, answer, options.address, backend=options.loop)
    except Missing as error:
        answer(missing=str(error))


if __name__ == "__main__":
    main()
