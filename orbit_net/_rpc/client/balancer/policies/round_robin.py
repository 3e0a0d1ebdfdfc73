"""Round robin: one after the other."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

from orbit_net._rpc.client.balancer.policies.policy import CandidateT, Policy

if TYPE_CHECKING:
    from collections.abc import Sequence
    from random import Random

    from orbit_net._rpc.client.balancer.policies.policy import PickInfo


Item = TypeVar("Item")


class Turns(Generic[Item]):
    """Gives the items in turn, beginning with number ``start`` modulo their number.

    Invariant: after ``n`` picks any two items were picked equally often, or one once more than the other.
    """

    __slots__ = ("_items", "_next")

    def __init__(self, items: Sequence[Item], start: int) -> None:
        self._items = items
        self._next = start % len(items)

    def pick(self) -> Item:
        """Return whose turn it is."""
        items, number = self._items, self._next
        self._next = number + 1 if number + 1 < len(items) else 0
        return items[number]


class RoundRobinPicker(Generic[CandidateT]):
    """Picks the backends that were READY in turn."""

    __slots__ = ("_turns",)

    def __init__(self, turns: Turns[CandidateT]) -> None:
        self._turns = turns

    def pick(self, call: PickInfo) -> CandidateT | None:
        """Return whose turn it is."""
        return self._turns.pick()


class RoundRobinPolicy(Policy[CandidateT]):
    """``round_robin``."""

    name = "round_robin"

    def __init__(self, random: Random) -> None:
        self._random = random

    def update_state(self, ready: Sequence[CandidateT], now: float) -> RoundRobinPicker[CandidateT] | None:
        """Begin anew with those that are READY."""
        if not ready:
            return None
        # By chance: a server comes back, and a thousand clients make their pickers in the same second. If all began
        # with the first backend, it would get the next call of each.
        return RoundRobinPicker(Turns(ready, self._random.randrange(len(ready))))
