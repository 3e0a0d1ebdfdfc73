"""Runs ``orbit-net`` against nodes on the event loop of a test."""

import json

import anyio

from orbit_net.cli import main

SECRET = "sixteen bytes or more"


class CommandLine:
    """Runs commands in a thread. ``options`` follow each, and ``security`` is what the nodes need for them."""

    def __init__(self, capsys):
        self.options = ["--plaintext"]
        self.security = None
        self._capsys = capsys

    async def attempt(self, command, *words):
        """Return the exit status and all output."""
        status = await anyio.to_thread.run_sync(main, [*command.split(), *words, *self.options])
        return status, "".join(self._capsys.readouterr())

    async def __call__(self, command, *words):
        status, output = await self.attempt(command, *words)
        assert status == 0, output
        return output

    async def nodes(self, target):
        """Return the figures of ``orbit-net status`` by name, whatever its exit status."""
        _, output = await self.attempt("status --interval 0 --json", target)
        return {node["name"]: node for node in json.loads(output)["nodes"]}
