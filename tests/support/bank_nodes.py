"""Three nodes of a bank as processes of their own (:mod:`support.traced_node`), with an etcd."""

import json
import os
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
from clusters.json_codec import JsonCodec

from orbit_net.client import Channel, Stub
from support.etcd_server import etcd, free_ports
from support.timeouts import HANG

__all__ = ["CONFIG", "TellerStub", "bank"]

CONFIG = {
    "methodConfig": [
        {
            "name": [{"service": "test.Teller", "method": "Transfer"}],
            "retryPolicy": {
                "maxAttempts": 2,
                "initialBackoff": "0.01s",
                "maxBackoff": "0.01s",
                "backoffMultiplier": 1,
                "retryableStatusCodes": ["UNAVAILABLE"],
            },
        }
    ]
}


class TellerStub(Stub):
    async def ask(self, method, request=None):
        return await self._unary_unary(f"/test.Teller/{method}", request, dict, timeout=HANG)


class Nodes:
    """The processes, whose files are in ``folder``."""

    def __init__(self, backend, endpoint, folder):
        self._command = [sys.executable, "-P", "-m", "support.traced_node", backend]
        self._where = [endpoint, str(folder)]
        self._ports = [f"{name}={port}" for name, port in zip("abc", free_ports(3), strict=True)]
        places = [Path(__file__).parents[1], Path(__file__).parents[2] / "scripts", os.environ.get("PYTHONPATH", "")]
        self._env = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, places))}
        self._running = {}
        self._folder = folder
        self.fronts = {}
        """Where clients reach each node."""
        self.pages = {}
        """Where each has its metrics."""

    async def start(self, *names):
        """Start nodes, and wait until they serve."""
        for name in names:
            command = [*self._command, name, *self._where, *self._ports]
            self._running[name] = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=self._env)
        for name in names:
            line = await anyio.to_thread.run_sync(self._running[name].stdout.readline)
            assert line, f"{name} did not start"
            self.fronts[name], self.pages[name] = line.split()

    async def leader(self, name):
        """Wait until a node knows a leader, and return it."""
        async with Channel(self.fronts[name], codec=JsonCodec()) as channel:
            return await TellerStub(channel).ask("Leader")

    async def end_of(self, name):
        """Wait until a node has died."""
        await anyio.to_thread.run_sync(self._running[name].wait)
        self._running.pop(name).stdout.close()

    def kill(self, *names):
        """Kill the given nodes, or all."""
        for name in names or list(self._running):
            process = self._running.pop(name)
            process.kill()
            process.wait()
            process.stdout.close()

    def spans(self, trace):
        """Return what the nodes have written of a trace, each span with its ``node``."""
        found = []
        for name in "abc":
            for line in (self._folder / f"{name}.spans").read_text().splitlines():
                span = json.loads(line)
                if span["context"]["trace_id"] == trace:
                    found.append({**span, "node": name})
        return found


@asynccontextmanager
async def bank(backend, folder):
    """Yield the nodes, and the names of the leader and the two others."""
    async with etcd() as [server]:
        nodes = Nodes(backend, server.endpoint, folder)
        try:
            await nodes.start(*"abc")
            leader = await nodes.leader("a")
            yield nodes, leader, *(name for name in "abc" if name != leader)
        finally:
            nodes.kill()
