"""The parameters and the result of a chaos scenario."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import anyio

HANG: Final = 60.0
"""Seconds after which something hangs, on however busy a machine."""


@dataclass(frozen=True)
class Trial:
    """The event loop, folder and seed of one run, and the ``faults`` that the user has selected, if any."""

    backend: str
    directory: Path
    seed: int
    faults: tuple[str, ...] = ()

    @property
    def random(self) -> random.Random:
        """A seeded random generator."""
        return random.Random(self.seed)


@dataclass(frozen=True)
class Outcome:
    """``done`` summarizes the run; ``wrong`` lists invariant violations."""

    done: str
    wrong: list[str] = field(default_factory=list)


async def until(condition: Callable[[], Awaitable[bool]], what: str) -> None:
    """Poll until a condition holds. Raises :class:`TimeoutError`."""
    with anyio.move_on_after(HANG) as limit:
        while not await condition():
            await anyio.sleep(0.02)
    if limit.cancelled_caught:
        raise TimeoutError(f"timed out after {HANG:.0f} s waiting until {what}")
