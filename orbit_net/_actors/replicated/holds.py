"""Keeps calls away from an actor whose reminder waits, and keeps their order. No I/O.

The leader *turns away* a call that reaches a held actor: it discards the call, and the member that has sent it keeps it
in a :class:`Line`, of which only the first is sent again.

The calls of the held actor itself keep their order. So until the member *resumes*, the leader also turns away its later
calls of that actor, which were already on their way. A call of another actor that needs the held one delays no other.
"""

from __future__ import annotations

from bisect import insort
from contextlib import contextmanager
from typing import TYPE_CHECKING

import anyio

from orbit_net._base.lru import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net.model import AddressableReference


class Hold:
    """One reminder's hold. ``awaited`` has the rows of the held actors for which its own calls wait."""

    def __init__(self) -> None:
        self.has_turned_away = False
        self.awaited: list[str] = []


class Holds:
    """The leader's held actors by row, and the row for which it has turned away each member's calls of an actor."""

    def __init__(self) -> None:
        self.rows: dict[str, Hold] = {}
        self.turned_away: BoundedDict[tuple[str, AddressableReference], str] = BoundedDict(100_000)

    @contextmanager
    def holding(self, row: str) -> Iterator[Hold]:
        """Hold an actor."""
        hold = Hold()
        self.rows[row] = hold
        try:
            yield hold
        finally:
            if self.rows.get(row) is hold:  # after a new term, the actor may have another
                del self.rows[row]

    def clear(self) -> None:
        """Release all actors, because the term has ended."""
        self.rows.clear()
        self.turned_away.clear()

    def keeps_turning_away(self, member: str, reference: AddressableReference, resumes: str | bool) -> str | None:
        """Return the row for which a member's call must wait behind its earlier ones, or None.

        A member of 0.14 ``resumes`` with True, and not with the row.
        """
        row = self.turned_away.get((member, reference))
        if row is not None and resumes in (row, True):
            del self.turned_away[member, reference]
            return None
        return row

    def leads_to(self, row: str, waiter: str) -> bool:
        """Return whether the reminder that holds ``row`` is that of ``waiter``, or waits for it."""
        left = [row]
        seen = set()
        while left:
            row = left.pop()
            if row == waiter:
                return True
            if row not in seen and row in self.rows:
                seen.add(row)
                left += self.rows[row].awaited
        return False

    @contextmanager
    def waiting(self, waiter: str, row: str) -> Iterator[None]:
        """Record that the reminder of ``waiter`` waits for a held actor."""
        awaited = self.rows[waiter].awaited if waiter in self.rows else []
        awaited.append(row)
        try:
            yield
        finally:
            awaited.remove(row)


class Line:
    """A member's calls that wait for one held actor, or for a starting leader, by their numbers.

    Attributes:
        is_blocked: Whether the leader turns them away, so that only the first is sent until one has an outcome.
    """

    def __init__(self) -> None:
        self.is_blocked = True
        self.numbers: list[int] = []
        self._turns: dict[int, anyio.Event] = {}

    def enter(self, number: int) -> None:
        """Add a call, unless it is in the line."""
        if number not in self._turns:
            insort(self.numbers, number)
            self._turns[number] = anyio.Event()

    async def wait_first(self, number: int) -> None:
        """Wait until no earlier call is in the line."""
        while self.numbers[0] != number:
            turn = anyio.Event()  # a new one, since an earlier call may have entered after this one was woken
            self._turns[number] = turn
            await turn.wait()

    def leave(self, number: int) -> None:
        """Remove a call, if it is in the line."""
        if self._turns.pop(number, None) is not None:
            self.numbers.remove(number)
            if self.numbers:
                self._turns[self.numbers[0]].set()
