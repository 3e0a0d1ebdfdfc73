"""The weighted round robin load balancing policy (gRFC A58)."""

from __future__ import annotations

from heapq import heapify, heapreplace
from typing import TYPE_CHECKING, Generic, TypeVar

from orbit_net._rpc.client.balancer.policies.policy import CandidateT, Policy

if TYPE_CHECKING:
    from collections.abc import Sequence
    from random import Random

    from orbit_net._rpc.client.balancer.config import WeightedRoundRobin
    from orbit_net._rpc.client.balancer.policies.policy import PickInfo


Item = TypeVar("Item")


class EdfScheduler(Generic[Item]):
    """An earliest-deadline-first scheduler: an item with positive weight ``w`` is due every ``1 / w``.

    A pick is O(log n). First deadlines are random within each item's period, so that clients do not synchronize.
    """

    __slots__ = ("_heap", "_items")

    def __init__(self, items: Sequence[Item], weights: Sequence[float], random: Random) -> None:
        self._items = items
        # Scale periods to the largest weight, to keep deadlines small.
        heaviest = max(weights)
        periods = [heaviest / weight for weight in weights]
        self._heap = [(random.random() * period, number, period) for number, period in enumerate(periods)]
        heapify(self._heap)

    def pick(self) -> Item:
        """Return the item that is due first."""
        heap = self._heap
        due, number, period = heap[0]
        heapreplace(heap, (due + period, number, period))
        return self._items[number]


def usable(weights: Sequence[float]) -> list[float] | None:
    """Replace missing (0) weights with the mean; None if fewer than two are known (gRFC A58)."""
    known = [weight for weight in weights if weight > 0]
    if len(known) < 2:
        return None
    mean = sum(known) / len(known)
    return [weight if weight > 0 else mean for weight in weights]


class WeightedPicker(Generic[CandidateT]):
    """Picks with a scheduler that the policy replaces when the weights change."""

    __slots__ = ("scheduler",)

    def __init__(self, scheduler: EdfScheduler[CandidateT]) -> None:
        self.scheduler = scheduler

    def pick(self, call: PickInfo) -> CandidateT | None:
        """Return the backend that is due."""
        return self.scheduler.pick()


class WeightedRoundRobinPolicy(Policy[CandidateT]):
    """The ``weighted_round_robin`` policy. Uses reported weights if there are at least two, else the resolver's."""

    name = "weighted_round_robin"

    def __init__(self, settings: WeightedRoundRobin, random: Random) -> None:
        self._settings = settings
        self._random = random
        self._ready: Sequence[CandidateT] = ()
        self._weights: list[float] = []
        self._picker: WeightedPicker[CandidateT] | None = None

    def update_state(self, ready: Sequence[CandidateT], now: float) -> WeightedPicker[CandidateT] | None:
        """Return a picker over the READY backends."""
        self._ready = ready
        self._weights = self._weigh(now)
        self._picker = WeightedPicker(self._new_scheduler()) if ready else None
        return self._picker

    def tick(self, now: float) -> None:
        """Recompute the weights. Called every ``update_period`` (gRFC A58)."""
        weights = self._weigh(now)
        # Keep the scheduler if nothing changed: each new one starts at random deadlines, which makes picks less even.
        if weights != self._weights and self._picker is not None:
            self._weights = weights
            self._picker.scheduler = self._new_scheduler()

    def _weigh(self, now: float) -> list[float]:
        settings = self._settings
        reported = [0.0 if one.reported is None else one.reported.now(now, settings) for one in self._ready]
        return usable(reported) or [one.endpoint.weight for one in self._ready]

    def _new_scheduler(self) -> EdfScheduler[CandidateT]:
        return EdfScheduler(self._ready, self._weights, self._random)
