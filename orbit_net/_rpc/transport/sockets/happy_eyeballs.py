"""Happy Eyeballs: staggered connection attempts to several addresses (RFC 8305, gRFC A61)."""

from __future__ import annotations

import math
from itertools import zip_longest
from typing import TYPE_CHECKING, TypeVar

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._rpc.transport.sockets.address import TcpAddress

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit_net._rpc.transport.sockets.address import Address


Won = TypeVar("Won")


class HappyEyeballs:
    """The sans-IO schedule of ``count`` attempts. Each starts ``delay`` seconds after the last, or on a failure.

    Poll :meth:`due` for the next attempt, and report each failure to :meth:`failed`.
    """

    __slots__ = ("_count", "_delay", "_failed", "_next_at", "_started")

    def __init__(self, count: int, delay: float) -> None:
        self._count = count
        self._delay = delay
        self._started = 0
        self._failed = 0
        self._next_at = -math.inf

    @property
    def next_at(self) -> float:
        """When the next attempt is due, unless one fails earlier. Infinite if none is left."""
        return self._next_at if self._started < self._count else math.inf

    @property
    def lost(self) -> bool:
        """Whether every attempt has failed."""
        return self._failed == self._count

    def due(self, now: float) -> int | None:
        """Return the index of the attempt to start now, if any."""
        if now < self.next_at:
            return None
        number = self._started
        self._started += 1
        self._next_at = now + self._delay
        return number

    def failed(self, now: float) -> None:
        """Record a failed attempt, which makes the next one due immediately."""
        self._failed += 1
        self._next_at = min(self._next_at, now)


async def race(
    attempts: Sequence[Callable[[], Awaitable[Won]]],
    delay: float,
    failures: type[Exception],
    discard: Callable[[Won], None],
) -> tuple[list[Won], list[Exception]]:
    """Race connection attempts. Return the first result (in a list, empty if all failed) and the errors so far.

    Args:
        attempts: Functions that each open a connection. Those still running at the end are cancelled.
        delay: Seconds between the starts of two attempts.
        failures: The exception type of a failed attempt. Any other exception ends the race.
        discard: Closes a surplus result, or the winner if the race is cancelled.
    """
    eyeballs, changed = HappyEyeballs(len(attempts), delay), Signal()
    won: list[Won] = []
    errors: list[Exception] = []

    async def run(attempt: Callable[[], Awaitable[Won]]) -> None:
        try:
            opened = await attempt()
        except failures as error:
            errors.append(error)
            eyeballs.failed(anyio.current_time())
        else:
            # Two attempts may succeed in one loop iteration, before the second is cancelled.
            if won:
                discard(opened)
            won.append(opened)
        changed.set()

    try:
        async with anyio.create_task_group() as tasks:
            while not (won or eyeballs.lost):
                number = eyeballs.due(anyio.current_time())
                if number is not None:
                    tasks.start_soon(run, attempts[number])
                    continue
                with anyio.CancelScope(deadline=eyeballs.next_at):
                    await changed.wait()
            # The others close what they have opened so far.
            tasks.cancel_scope.cancel()
    except BaseException:
        for opened in won[:1]:  # the others are closed
            discard(opened)
        raise
    return won[:1], errors


def interleave(addresses: Sequence[Address]) -> list[Address]:
    """Deduplicate addresses and interleave their families, keeping the first one first (RFC 8305 §4)."""
    families: dict[str, list[Address]] = {}
    for address in dict.fromkeys(addresses):
        families.setdefault(_family(address), []).append(address)
    return [address for turn in zip_longest(*families.values()) for address in turn if address is not None]


def _family(address: Address) -> str:
    if not isinstance(address, TcpAddress):
        return "unix"
    return "ipv6" if ":" in address.host else "ipv4"
