"""A loop over more items than one step of the event loop should handle."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

from anyio.lowlevel import checkpoint

from orbit_net._base.aio.backend import current_backend

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

T = TypeVar("T")

_SLICE: Final = 0.005
"""Seconds of work between two checkpoints."""


async def for_each(items: Iterable[T], handle: Callable[[T], object]) -> None:
    """Call ``handle`` with each item, and let other tasks run in between."""
    now = current_backend().clock
    end = now() + _SLICE
    for item in items:
        handle(item)
        if now() >= end:
            await checkpoint()
            end = now() + _SLICE
