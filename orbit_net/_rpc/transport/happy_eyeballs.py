"""Happy eyeballs: in which order, and when, several addresses are tried (RFC 8305, gRFC A61)."""

from __future__ import annotations

import math
from itertools import zip_longest
from typing import TYPE_CHECKING, TypeVar

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._rpc.transport.address import TcpAddress

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit_net._rpc.transport.address import Address


Won = TypeVar("Won")


class HappyEyeballs:
    """Pure: attempts ``0 … count - 1``, each begun ``delay`` seconds after the one before, or when that has failed.

    Ask :meth:`due` what to begin, tell :meth:`failed` of each end; the first success ends the race.
    """

    __slots__ = ("_begun", "_count", "_delay", "_failed", "_next_at")

    def __init__(self, count: int, delay: float) -> None:
        self._count = count
        self._delay = delay
        self._begun = 0
        self._failed = 0
        self._next_at = -math.inf

    @property
    def next_at(self) -> float:
        """When :meth:`due` gives something next, unless an attempt fails before that; infinite if never."""
        return self._next_at if self._begun < self._count else math.inf

    @property
    def lost(self) -> bool:
        """Whether every attempt has failed."""
        return self._failed == self._count

    def due(self, now: float) -> int | None:
        """Return the number of the attempt to begin now, if any."""
        if now < self.next_at:
            return None
        number = self._begun
        self._begun += 1
        self._next_at = now + self._delay
        return number

    def failed(self, now: float) -> None:
        """Take notice that an attempt has failed: the next one need not wait."""
        self._failed += 1
        # The delay is there to spare the others a connection that the first may win. A refusal has come within a round
        # trip, and nothing is left to wait for:
        #
        #     0 ms    [2001:db8::1]:443 begins
        #     3 ms    … is refused            192.0.2.1:443 begins now, and not at 250 ms
        self._next_at = min(self._next_at, now)


async def race(
    attempts: Sequence[Callable[[], Awaitable[Won]]],
    delay: float,
    failures: type[Exception],
    discard: Callable[[Won], None],
) -> tuple[list[Won], list[Exception]]:
    """Return what the first attempt to succeed has opened, if any, and what the others have raised until then.

    An attempt fails with ``failures``; anything else ends the race. Those that are under way when it is over are
    cancelled, and should one have opened something all the same, ``discard`` closes it. So it does with everything when
    the race itself is cancelled.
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
            # Two may answer in one turn of the loop, before the cancellation reaches the second.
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
    """Return the addresses with their families alternating, in the order of each, without repetitions.

    The first stays the first (RFC 8305 §4): where one family does not work, the second attempt is of the other.
    """
    families: dict[str, list[Address]] = {}
    for address in dict.fromkeys(addresses):
        families.setdefault(_family(address), []).append(address)
    return [address for turn in zip_longest(*families.values()) for address in turn if address is not None]


def _family(address: Address) -> str:
    if not isinstance(address, TcpAddress):
        return "unix"
    return "ipv6" if ":" in address.host else "ipv4"
