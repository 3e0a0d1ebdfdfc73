"""Context managers that add CPU load and pause processes. Linux only: reads /proc."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path
from typing import TYPE_CHECKING, Self

if TYPE_CHECKING:
    from random import Random

PAUSE = (0.1, 1.0)
"""Seconds between two stops."""


class Load:
    """Busy-looping processes."""

    def __init__(self, processes: int) -> None:
        self._wanted = processes
        self._running: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Self:
        # The input is never written to: its end, ours too by accident, ends the process.
        command = [
            sys.executable,
            "-c",
            (
                "import threading, sys; t = threading.Thread(target=sys.stdin.read); "
                "t.start()\nwhile t.is_alive(): sum(range(10_000))"
            ),
        ]
        self._running = [subprocess.Popen(command, stdin=subprocess.PIPE) for _ in range(self._wanted)]
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._running:
            assert process.stdin is not None
            process.stdin.close()
            process.wait()


class Stops:
    """Pauses processes under ``root``, one at a time, for up to ``longest`` seconds. Resumes all on exit."""

    def __init__(self, root: int, longest: float, random: Random) -> None:
        self._root = root
        self._longest = longest
        self._random = random
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        if self._longest > 0:
            self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        if self._thread.is_alive():
            self._thread.join()

    def _run(self) -> None:
        while not self._over.wait(self._random.uniform(*PAUSE)):
            victims = descendants(self._root)
            if not victims:
                continue
            victim = self._random.choice(victims)
            with contextlib.suppress(ProcessLookupError):
                os.kill(victim, signal.SIGSTOP)
                try:
                    self._over.wait(self._random.uniform(0, self._longest))
                finally:
                    os.kill(victim, signal.SIGCONT)


def descendants(root: int) -> list[int]:
    """Return the ids of the processes that ``root`` has started, and those that these have started."""
    parents = {}
    for status in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            # After the name, which is in brackets and may hold anything: the state and the parent.
            parents[int(status.parent.name)] = int(status.read_text().rpartition(")")[2].split()[1])
    found: list[int] = []
    queue = [root]
    while queue:
        parent = queue.pop()
        children = [child for child, its in parents.items() if its == parent]
        found += children
        queue += children
    return found
