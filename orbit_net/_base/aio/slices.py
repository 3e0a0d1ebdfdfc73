"""A loop over more items than one step of the event loop should handle."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

from anyio import sleep
from anyio.lowlevel import checkpoint

from orbit_net._base.aio.backend import current_backend

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

T = TypeVar("T")

_SLICE: Final = 0.005
"""Seconds of work between two checkpoints."""
_BREAK: Final = 0.0005
"""Seconds of a break. Any real sleep makes the loop wait in its selector, which releases the GIL."""


async def for_each(items: Iterable[T], handle: Callable[[T], object]) -> None:
    """Call ``handle`` with each item, and let other tasks run in between."""
    now = current_backend().clock
    end = now() + _SLICE
    for item in items:
        handle(item)
        if now() >= end:
            await checkpoint()
            end = now() + _SLICE


class Breaks:
    """Divides long work beside a Raft log into slices, between which the event loop is idle for a moment.

    A checkpoint is not enough. A loop that is always busy retakes the GIL before the log's thread has woken, so that
    no write would finish.
    """

    def __init__(self) -> None:
        self._now = current_backend().clock
        self._end = self._now() + _SLICE / 2

    def is_due(self) -> bool:
        """Return whether the caller must await :meth:`take` now."""
        return self._now() >= self._end

    async def take(self) -> None:
        """Let other tasks and threads run."""
        await sleep(_BREAK)
        self._end = self._now() + _SLICE / 2
