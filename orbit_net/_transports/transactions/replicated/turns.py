"""Orders one node's repeated attempts that contend for a replicated actor.

Of concurrent attempts that read and change one actor, only one can commit. If all of them repeated at once, the work
would grow with the square of their number. A turn is no lock: an attempt that overlaps another only risks a conflict.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

import anyio

from orbit_net._transports.transactions.transaction_id import name_of

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from orbit_net.model import AddressableReference

_MAX_TURN: Final = 0.25
"""Seconds after which the next attempt starts anyway, so that a slow function holds up no other. This is the mean of
the longest backoff."""


class _Turn:
    def __init__(self) -> None:
        self.started = anyio.Event()
        self.ended = anyio.Event()

    async def wait(self) -> None:
        await self.started.wait()
        with anyio.move_on_after(_MAX_TURN):
            await self.ended.wait()


class Turns:
    """A queue for each contended actor, in which each attempt waits for the one before it."""

    def __init__(self) -> None:
        self._last: WeakValueDictionary[tuple[str, str], _Turn] = WeakValueDictionary()

    @asynccontextmanager
    async def take(self, actor: AddressableReference, deadline: float) -> AsyncGenerator[None]:
        """Run the block after the earlier ones for ``actor``, but no later than ``deadline``."""
        name, turn = name_of(actor), _Turn()
        previous, self._last[name] = self._last.get(name), turn
        try:
            if previous is not None:
                with anyio.CancelScope(deadline=deadline):
                    await previous.wait()
            turn.started.set()
            yield
        finally:
            turn.started.set()
            turn.ended.set()
