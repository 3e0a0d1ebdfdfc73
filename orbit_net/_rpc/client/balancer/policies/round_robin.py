"""The round robin load balancing policy."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

from orbit_net._rpc.client.balancer.policies.policy import CandidateT, Policy

if TYPE_CHECKING:
    from collections.abc import Sequence
    from random import Random

    from orbit_net._rpc.client.balancer.policies.policy import PickInfo


Item = TypeVar("Item")


class Cycle(Generic[Item]):
    """Cycles through the items, starting at index ``start`` modulo their number."""

    __slots__ = ("_items", "_next")

    def __init__(self, items: Sequence[Item], start: int) -> None:
        self._items = items
        self._next = start % len(items)

    def pick(self) -> Item:
        """Return the next item."""
        items, number = self._items, self._next
        self._next = number + 1 if number + 1 < len(items) else 0
        return items[number]


class RoundRobinPicker(Generic[CandidateT]):
    """Cycles through the READY backends."""

    __slots__ = ("_cycle",)

    def __init__(self, cycle: Cycle[CandidateT]) -> None:
        self._cycle = cycle

    def pick(self, call: PickInfo) -> CandidateT | None:
        """Return the next backend."""
        return self._cycle.pick()


class RoundRobinPolicy(Policy[CandidateT]):
    """The ``round_robin`` policy."""

    name = "round_robin"

    def __init__(self, random: Random) -> None:
        self._random = random

    def update_state(self, ready: Sequence[CandidateT], now: float) -> RoundRobinPicker[CandidateT] | None:
        """Return a picker over the READY backends."""
        if not ready:
            return None
        # Start at a random index, or clients that rebuild their pickers together would all hit the same backend.
        return RoundRobinPicker(Cycle(ready, self._random.randrange(len(ready))))
