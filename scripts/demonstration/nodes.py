"""The demo's node processes, with their folders and status."""

from __future__ import annotations

import json
import random
import shutil
import signal
import socket
import sys
from contextlib import AsyncExitStack, ExitStack, closing
from pathlib import Path
from typing import Any, Final, Self

import anyio
from clusters.processes import Processes

from orbit_net.client import BackoffPolicy, Channel, ChannelSettings
from orbit_net.errors import RpcError
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest, HealthCheckResponseServingStatus
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.proto.orbit.node import GetReportRequest, RaftReport
from orbit_net.proto.orbit.node.services import OperatorServiceStub

from .checks import DemoError, waiting_for

LOOPS: Final = {"a": "asyncio", "b": "trio", "c": "asyncio"}
"""The nodes, and the event loop of each."""

_PAUSE: Final = 0.05
"""Seconds between polls of a node."""


def new_channel(target: str) -> Channel:
    """Return a channel with a short backoff, which reconnects quickly after a restart."""
    return Channel(
        target, settings=ChannelSettings(connect_timeout=2.0, backoff=BackoffPolicy(initial=0.05, maximum=0.2))
    )


class Nodes:
    """The node processes and a channel to each."""

    def __init__(self, folder: Path) -> None:
        self._stack = AsyncExitStack()
        self.targets = dict(zip(LOOPS, _free_addresses(len(LOOPS), self._stack), strict=True))
        self._folder = folder
        self._processes = Processes()
        self._channels = {name: new_channel(target) for name, target in self.targets.items()}
        shutil.copy(Path(__file__).with_name("bank.py"), folder)
        (folder / "peers.json").write_text(json.dumps(self.targets), "utf-8")

    async def __aenter__(self) -> Self:
        self._stack.enter_context(self._processes)
        for channel in self._channels.values():
            await self._stack.enter_async_context(channel)
        return self

    async def __aexit__(self, *details: Any) -> None:
        self._processes.kill_all()
        await self._stack.aclose()

    def start(self, name: str) -> None:
        """Start a node, which recovers any state from its data folder."""
        command = [sys.executable, "bank.py", name, LOOPS[name]]
        with (self._folder / f"{name}.log").open("a", encoding="utf-8") as log:
            self._processes.start(name, command, output=log, folder=self._folder)

    async def wait_ready(self, name: str) -> None:
        """Wait until a node passes its readiness check."""
        health = HealthStub(self._channels[name])
        request = HealthCheckRequest(service="readiness")
        with waiting_for(f"node {name} to be ready"):
            while True:
                if (code := self._processes.code(name)) is not None:
                    raise DemoError(f"node {name} exited during startup with status {code}")
                try:
                    response = await health.check(request, timeout=2.0)
                except RpcError:
                    pass  # the node is not listening yet
                else:
                    if response.status == HealthCheckResponseServingStatus.SERVING:
                        return
                await anyio.sleep(_PAUSE)

    async def leader(self, *, other_than: str = "") -> str:
        """Wait until a running node reports a leader, and return its name."""
        with waiting_for("a leader"):
            while True:
                for name in list(self._processes):
                    found = await self._report(name)
                    if found is not None and found.leader not in ("", other_than):
                        return found.leader
                await anyio.sleep(_PAUSE)

    async def _report(self, name: str) -> RaftReport | None:
        """Return a node's Raft status, or None if it does not respond."""
        try:
            return (await OperatorServiceStub(self._channels[name]).get_report(GetReportRequest(), timeout=1.0)).raft
        except RpcError:
            return None

    def kill(self, name: str) -> None:
        """Kill a node with SIGKILL."""
        self._processes.kill(name)

    def destroy_disk(self, name: str) -> None:
        """Delete the data folder of a node that does not run."""
        shutil.rmtree(self._folder / name)

    async def drain(self, name: str) -> None:
        """Shut a node down gracefully with SIGTERM, and wait until it exits."""
        self._processes.signal(name, signal.SIGTERM)
        with waiting_for(f"node {name} to drain"):
            code = await anyio.to_thread.run_sync(self._processes.wait, name, abandon_on_cancel=True)
        if code:
            raise DemoError(f"node {name} exited after SIGTERM with status {code}")


def _free_addresses(count: int, claims: AsyncExitStack) -> list[str]:
    """Return addresses that nothing listens on.

    The ports are below the ephemeral range, so that no outgoing connection takes one while its node restarts. The
    nodes listen only seconds later, so the next port stays bound until ``claims`` closes. That keeps another demo from
    choosing the same ones, and calling these nodes.
    """
    for first in (7001, *random.sample(range(10_001, 30_000, 10), 100)):
        ports = range(first, first + count)
        with ExitStack() as stack:
            try:
                for port in ports:
                    stack.enter_context(closing(socket.create_server(("127.0.0.1", port))))
                claims.enter_context(closing(socket.create_server(("127.0.0.1", first + count))))
            except OSError:
                continue
        return [f"127.0.0.1:{port}" for port in ports]
    raise DemoError(f"failed to find {count} free ports")
