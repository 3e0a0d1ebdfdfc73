"""Management of child processes and of the cluster nodes that run in them."""

from __future__ import annotations

import random
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, Any, Final, Generic, Self, TypeVar

import anyio

from orbit_net.client import BackoffPolicy, Channel, ChannelSettings

Stub = TypeVar("Stub")

_SETTINGS: Final = ChannelSettings(connect_timeout=2.0, backoff=BackoffPolicy(initial=0.02, multiplier=1.0))


class Processes:
    """Named child processes with line-based output. Exiting the context kills those still running."""

    def __init__(self) -> None:
        self._running: dict[str, subprocess.Popen[str]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *details: object) -> None:
        self.kill_all()

    def __iter__(self) -> Iterator[str]:
        return iter(self._running)

    def start(
        self,
        name: str,
        command: Sequence[str],
        *,
        output: int | IO[str] = subprocess.PIPE,
        folder: Path | None = None,
    ) -> None:
        """Start a process in ``folder``. If ``output`` is DEVNULL or a file, it also receives stderr."""
        self._running[name] = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=None if output == subprocess.PIPE else output,
            cwd=folder,
            text=True,
        )

    def code(self, name: str) -> int | None:
        """Return the exit code of a process; None while it runs."""
        return self._running[name].poll()

    def read_line(self, name: str) -> str:
        """Return a process's next output line, or an empty one if it has exited."""
        stream = self._running[name].stdout
        assert stream is not None
        return stream.readline().strip()

    async def wait_ready(self, name: str) -> None:
        """Wait for the line ``ready``, which a node prints when it serves. Raises :class:`RuntimeError`."""
        if await anyio.to_thread.run_sync(self.read_line, name) != "ready":
            raise RuntimeError(f"the node {name} did not start")

    def wait(self, name: str, timeout: float | None = None) -> int:
        """Wait until a process has ended, and return its exit code. Raises :class:`subprocess.TimeoutExpired`."""
        code = self._running[name].wait(timeout)
        self.kill(name)
        return code

    def signal(self, name: str, number: int) -> None:
        self._running[name].send_signal(number)

    def kill(self, name: str) -> None:
        """Kill the process with SIGKILL."""
        process = self._running.pop(name)
        process.kill()
        process.wait()
        for stream in (process.stdin, process.stdout):
            if stream is not None:
                stream.close()

    def kill_all(self) -> None:
        for name in list(self._running):
            self.kill(name)

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self._running.values()]


class NodeProcesses(ABC, Generic[Stub]):
    """Nodes ``a``, ``b``, ``c`` … on loopback addresses of their own, so that ports never collide, and a stub of each.

    A node prints ``ready`` when it serves.
    """

    def __init__(self, size: int) -> None:
        net = f"127.{random.randrange(1, 255)}.{random.randrange(1, 255)}"
        self.hosts = {chr(ord("a") + number): f"{net}.{number + 1}" for number in range(size)}
        self.processes = Processes()
        self.stubs: dict[str, Stub] = {}
        self._channels: list[Channel] = []

    @abstractmethod
    def command(self, name: str) -> list[str]:
        """Return a node's command line."""

    @abstractmethod
    def connect(self, host: str, settings: ChannelSettings) -> tuple[Channel, Stub]:
        """Return a channel to the node at ``host`` and its stub."""

    async def __aenter__(self) -> Self:
        for name in self.hosts:
            self.start(name)
        try:
            for name in self.hosts:
                await self.wait_started(name)
            for name, host in self.hosts.items():
                channel, self.stubs[name] = self.connect(host, _SETTINGS)
                self._channels.append(await channel.__aenter__())
        except BaseException:
            self.processes.kill_all()
            raise
        return self

    async def __aexit__(self, *details: Any) -> None:
        for channel in reversed(self._channels):
            channel.close()
        self.processes.kill_all()
        for channel in reversed(self._channels):
            await channel.__aexit__(None, None, None)

    def start(self, name: str) -> None:
        """Start a node that does not run."""
        self.processes.start(name, self.command(name))

    async def wait_started(self, name: str) -> None:
        """Wait until a node serves."""
        await self.processes.wait_ready(name)

    async def wait_died(self, name: str) -> int:
        """Wait until a node has ended, and return its exit code."""
        return await anyio.to_thread.run_sync(self.processes.wait, name, abandon_on_cancel=True)

    def kill(self, name: str) -> None:
        """Kill the process with SIGKILL."""
        self.processes.kill(name)


def cpu_seconds(pids: Sequence[int]) -> float:
    """Return the CPU seconds of processes so far."""
    # Linux's ID of a process's CPU clock, as from clock_getcpuclockid(3). /proc counts only in steps of 10 ms.
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)
