"""The built-in load balancing policies, and the function that creates a policy from its settings.

The ring hash policy has its own module, :mod:`.ring_hash`.
"""

from __future__ import annotations

from heapq import heapify, heapreplace
from typing import TYPE_CHECKING, Generic, Protocol, TypeVar

from orbit_net._rpc.client.balancer.config import (
    LeastRequest,
    OutlierDetection,
    PickFirst,
    RingHash,
    WeightedRoundRobin,
)
from orbit_net._rpc.client.balancer.policies.policy import CandidateT, Policy
from orbit_net._rpc.client.balancer.policies.ring_hash import RingHashPolicy

if TYPE_CHECKING:
    from collections.abc import Sequence
    from random import Random

    from orbit_net._rpc.client.balancer.config import Balancing
    from orbit_net._rpc.client.balancer.policies.policy import PickInfo

Item = TypeVar("Item")


class FirstPicker(Generic[CandidateT]):
    """Picks the only backend, in any state. Its subchannel connects on demand, and queues or refuses calls."""

    __slots__ = ("_backend",)

    def __init__(self, backend: CandidateT) -> None:
        self._backend = backend

    def pick(self, call: PickInfo) -> CandidateT | None:
        """Return the backend."""
        return self._backend


class PickFirstPolicy(Policy[CandidateT]):
    """The ``pick_first`` policy: all calls use the first address that connects. The dialer chooses it."""

    name = "pick_first"
    lazy = True
    merged = True

    def __init__(self) -> None:
        self._backends: Sequence[CandidateT] = ()

    def update_backends(self, backends: Sequence[CandidateT]) -> None:
        """Store the only backend."""
        self._backends = backends

    def update_state(self, ready: Sequence[CandidateT], now: float) -> FirstPicker[CandidateT] | None:
        """Return a picker for the backend, READY or not; None if there is none."""
        return FirstPicker(self._backends[0]) if self._backends else None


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
    """The ``weighted_round_robin`` policy (gRFC A58).

    Uses reported weights if there are at least two, else the resolver's.
    """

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


class Busy(Protocol):
    """An item with a number of outstanding calls."""

    @property
    def active(self) -> int:
        """How many calls are open or wait for a stream."""


BusyT = TypeVar("BusyT", bound=Busy)


def least_busy(items: Sequence[BusyT], random: Random, choices: int) -> BusyT:
    """Return the least busy of ``choices`` items, sampled with replacement as in the gRFC."""
    # Three times faster than randrange(), with negligible bias.
    count = len(items)
    best = items[int(random.random() * count)]
    least = best.active
    for _ in range(choices - 1):
        item = items[int(random.random() * count)]
        active = item.active
        if active < least:
            best, least = item, active
    return best


class LeastRequestPicker(Generic[CandidateT]):
    """Picks the least busy of a random sample of READY backends.

    The counts are current and local to this client. They include queued calls, so that saturated backends can still be
    compared.
    """

    __slots__ = ("_choices", "_random", "_ready")

    def __init__(self, ready: Sequence[CandidateT], random: Random, choices: int) -> None:
        self._ready = ready
        self._random = random
        self._choices = choices

    def pick(self, call: PickInfo) -> CandidateT | None:
        """Return the backend for a call."""
        return least_busy(self._ready, self._random, self._choices)


class LeastRequestPolicy(Policy[CandidateT]):
    """The ``least_request`` policy (gRFC A48)."""

    name = "least_request"

    def __init__(self, settings: LeastRequest, random: Random) -> None:
        self._choices = settings.choices
        self._random = random

    def update_state(self, ready: Sequence[CandidateT], now: float) -> LeastRequestPicker[CandidateT] | None:
        """Return a picker over the READY backends."""
        return LeastRequestPicker(ready, self._random, self._choices) if ready else None


def policy_for(balancing: Balancing, random: Random) -> Policy[CandidateT]:
    """Return the policy for ``balancing``; for outlier detection, that of its child."""
    match balancing:
        case OutlierDetection():
            # Ejection is part of a backend's state, so the child needs no wrapper.
            return policy_for(balancing.child, random)
        case PickFirst():
            return PickFirstPolicy()
        case WeightedRoundRobin():
            return WeightedRoundRobinPolicy(balancing, random)
        case LeastRequest():
            return LeastRequestPolicy(balancing, random)
        case RingHash():
            return RingHashPolicy(balancing, random)
        case _:
            return RoundRobinPolicy(random)
