"""The nodes of the demo: processes of ``orbit-net serve``, their files, and what they say of themselves."""

from __future__ import annotations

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

from .expectation import Surprise, expected

LOOPS: Final = {"a": "asyncio", "b": "trio", "c": "asyncio"}
"""The nodes, and the event loop of each."""

_FILE: Final = """\
[node]
name = "{name}"
data = "{name}"                     # a folder beside this file: what must survive a crash
raft = true                    # a majority of the nodes agrees on what is written

[peers]
{peers}

[directory]                    # stores the actors' placement and state
{directory}
lease = 5                      # seconds until a silent node is taken for dead

[raft]                         # a demo shares its machine with other work
election_timeout = [0.5, 1.0]
heartbeat_interval = "100ms"
"""
_PAUSE: Final = 0.05
"""Seconds between two questions to another process: asking is the only way to know."""


def new_channel(target: str) -> Channel:
    """Return a channel to a node that may be away, and is found as soon as it is back."""
    return Channel(
        target, settings=ChannelSettings(connect_timeout=2.0, backoff=BackoffPolicy(initial=0.05, maximum=0.2))
    )


class Nodes:
    """The processes and a channel to each; ``endpoint`` is that of an etcd, if that is the directory."""

    def __init__(self, folder: Path, endpoint: str | None = None) -> None:
        self.targets = dict(zip(LOOPS, _free_addresses(len(LOOPS)), strict=True))
        self.has_etcd = endpoint is not None
        self._folder = folder
        self._processes = Processes()
        self._channels = {name: new_channel(target) for name, target in self.targets.items()}
        self._stack = AsyncExitStack()
        shutil.copy(Path(__file__).with_name("shop.py"), folder)
        peers = "\n".join(f'{name} = "{target}"' for name, target in self.targets.items())
        directory = 'kind = "raft"' if endpoint is None else f'kind = "etcd"\nendpoints = ["{endpoint}"]'
        for name in LOOPS:
            text = _FILE.format(name=name, peers=peers, directory=directory)
            (folder / f"{name}.toml").write_text(text, "utf-8")

    async def __aenter__(self) -> Self:
        self._stack.enter_context(self._processes)
        for channel in self._channels.values():
            await self._stack.enter_async_context(channel)
        return self

    async def __aexit__(self, *details: Any) -> None:
        self._processes.kill_all()
        await self._stack.aclose()

    def start(self, name: str) -> None:
        """Start a node; it goes on from its folder."""
        command = ["serve", "shop:application", "--config", f"{name}.toml", "--loop", LOOPS[name]]
        with (self._folder / f"{name}.log").open("a", encoding="utf-8") as log:
            self._processes.start(
                name, [sys.executable, "-m", "orbit_net.cli", *command], output=log, folder=self._folder
            )

    async def wait_ready(self, name: str) -> None:
        """Wait until a node says that it can work."""
        health = HealthStub(self._channels[name])
        request = HealthCheckRequest(service="readiness")
        with expected(f"node {name} to be ready"):
            while True:
                if (code := self._processes.code(name)) is not None:
                    raise Surprise(f"node {name} to run, and not to end with exit code {code}")
                try:
                    answer = await health.check(request, timeout=2.0)
                except RpcError:
                    pass  # the node is not listening yet
                else:
                    if answer.status == HealthCheckResponseServingStatus.SERVING:
                        return
                await anyio.sleep(_PAUSE)

    async def leader(self, *, other_than: str = "") -> str:
        """Wait until the nodes that run have a leader, and return its name."""
        with expected("a leader"):
            while True:
                for name in list(self._processes):
                    found = await self.report(name)
                    if found is not None and found.leader not in ("", other_than):
                        return found.leader
                await anyio.sleep(_PAUSE)

    async def report(self, name: str) -> RaftReport | None:
        """Return what a node says of the log that the nodes share; None if it does not answer."""
        try:
            return (await OperatorServiceStub(self._channels[name]).get_report(GetReportRequest(), timeout=1.0)).raft
        except RpcError:
            return None

    def kill(self, name: str) -> None:
        """End a node at once: SIGKILL."""
        self._processes.kill(name)

    async def leave(self, name: str) -> None:
        """Have a node leave, as an update does, and wait until it has."""
        self._processes.signal(name, signal.SIGTERM)
        with expected(f"node {name} to leave"):
            code = await anyio.to_thread.run_sync(self._processes.wait, name, abandon_on_cancel=True)
        if code:
            raise Surprise(f"node {name} to leave with exit code 0, and not {code}")


def _free_addresses(count: int) -> list[str]:
    """Return addresses that nothing listens on.

    Their ports are below those that systems give to connections, for a node that was away has to find its own free.
    """
    for first in (7001, *random.sample(range(10_001, 30_000, 10), 100)):
        ports = range(first, first + count)
        with ExitStack() as stack:
            try:
                for port in ports:
                    stack.enter_context(closing(socket.create_server(("127.0.0.1", port))))
            except OSError:
                continue
        return [f"127.0.0.1:{port}" for port in ports]
    raise Surprise(f"{count} free ports")
