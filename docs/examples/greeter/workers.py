"""Two worker processes on one address."""

import os
import signal
from functools import partial

import anyio

from generated.greeter import Hello, Reply
from generated.greeter.services import GreeterBase, GreeterStub
from orbit_net.client import Channel
from orbit_net.server import Server, serve_workers

WORKERS = 2


class Greeter(GreeterBase):
    """Says hello, and which process it is."""

    async def say(self, request: Hello) -> Reply:
        """Return a greeting."""
        return Reply(text=f"Hello, {request.name}, from {os.getpid()}")


def make_server() -> Server:
    """Return the server of one process: this is called in each."""
    return Server([Greeter()])


async def main() -> None:
    """Serve, call until every worker has responded, then shut down gracefully."""
    async with anyio.create_task_group() as tasks:
        [target] = await tasks.start(partial(serve_workers, make_server, "127.0.0.1:0", workers=WORKERS))
        greetings: set[str] = set()
        while len(greetings) < WORKERS:
            async with Channel(target) as channel:  # each connection leads to one of them
                greetings.add((await GreeterStub(channel).say(Hello(name="Ada"), timeout=5)).text)
        print(len(greetings), "processes said hello")
        signal.raise_signal(signal.SIGTERM)


if __name__ == "__main__":  # the processes import this file as well
    anyio.run(main)
