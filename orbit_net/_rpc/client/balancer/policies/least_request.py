"""The least request load balancing policy (gRFC A48)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, Protocol, TypeVar

from orbit_net._rpc.client.balancer.policies.policy import CandidateT, Policy

if TYPE_CHECKING:
    from collections.abc import Sequence
    from random import Random

    from orbit_net._rpc.client.balancer.config import LeastRequest
    from orbit_net._rpc.client.balancer.policies.policy import PickInfo


class Busy(Protocol):
    """An item with a number of outstanding calls."""

    @property
    def active(self) -> int:
        """How many calls are open or wait for a stream."""


Item = TypeVar("Item", bound=Busy)


def least_busy(items: Sequence[Item], random: Random, choices: int) -> Item:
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
    """The ``least_request`` policy."""

    name = "least_request"

    def __init__(self, settings: LeastRequest, random: Random) -> None:
        self._choices = settings.choices
        self._random = random

    def update_state(self, ready: Sequence[CandidateT], now: float) -> LeastRequestPicker[CandidateT] | None:
        """Return a picker over the READY backends."""
        return LeastRequestPicker(ready, self._random, self._choices) if ready else None
