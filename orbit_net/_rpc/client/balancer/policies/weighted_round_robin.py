"""Weighted round robin: each as often as its weight, and as evenly spread as that allows (gRFC A58)."""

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


class Shares(Generic[Item]):
    """Earliest deadline first: an item of weight ``w`` is due every ``1 / w``; a pick takes the one that is due first.

    A pick costs O(log n). The first deadlines lie by chance within the item's own period, so that clients that made
    their schedules together do not go around together. Weights are above 0.
    """

    __slots__ = ("_heap", "_items")

    def __init__(self, items: Sequence[Item], weights: Sequence[float], random: Random) -> None:
        self._items = items
        # A period relative to the heaviest keeps deadlines small, whatever the unit of the weights.
        most = max(weights)
        periods = [most / weight for weight in weights]
        self._heap = [(random.random() * period, number, period) for number, period in enumerate(periods)]
        heapify(self._heap)

    def pick(self) -> Item:
        """Return the item that is due first."""
        heap = self._heap
        due, number, period = heap[0]
        heapreplace(heap, (due + period, number, period))
        return self._items[number]


def usable(weights: Sequence[float]) -> list[float] | None:
    """Return weights of which each is above 0, or None when they say nothing: gRFC A58, "Weight Calculation".

    An item without a weight (0) gets the mean of the others; fewer than two weights are too few to compare.
    """
    known = [weight for weight in weights if weight > 0]
    if len(known) < 2:
        return None
    mean = sum(known) / len(known)
    return [weight if weight > 0 else mean for weight in weights]


class WeightedPicker(Generic[CandidateT]):
    """Picks by the shares of the moment, which its policy replaces when weights have changed."""

    __slots__ = ("shares",)

    def __init__(self, shares: Shares[CandidateT]) -> None:
        self.shares = shares

    def pick(self, call: PickInfo) -> CandidateT | None:
        """Return the backend that is due."""
        return self.shares.pick()


class WeightedRoundRobinPolicy(Policy[CandidateT]):
    """``weighted_round_robin``: weights of reports while there are two at least, else those of the resolver."""

    name = "weighted_round_robin"

    def __init__(self, settings: WeightedRoundRobin, random: Random) -> None:
        self._settings = settings
        self._random = random
        self._ready: Sequence[CandidateT] = ()
        self._weights: list[float] = []
        self._picker: WeightedPicker[CandidateT] | None = None

    def update_state(self, ready: Sequence[CandidateT], now: float) -> WeightedPicker[CandidateT] | None:
        """Share the calls out among those that are READY."""
        self._ready = ready
        self._weights = self._weigh(now)
        self._picker = WeightedPicker(self._share()) if ready else None
        return self._picker

    def tick(self, now: float) -> None:
        """Weigh anew, as gRFC A58 has it every ``update_period``."""
        weights = self._weigh(now)
        # New shares begin at chance deadlines. Servers that report the same again, period after period, would be picked
        # by chance more than by turns if their shares were made anew each time.
        if weights != self._weights and self._picker is not None:
            self._weights = weights
            self._picker.shares = self._share()

    def _weigh(self, now: float) -> list[float]:
        settings = self._settings
        reported = [0.0 if one.reported is None else one.reported.now(now, settings) for one in self._ready]
        return usable(reported) or [one.endpoint.weight for one in self._ready]

    def _share(self) -> Shares[CandidateT]:
        return Shares(self._ready, self._weights, self._random)
