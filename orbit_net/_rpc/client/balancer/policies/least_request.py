"""Least request: the less busy of a few (gRFC A48)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, Protocol, TypeVar

from orbit_net._rpc.client.balancer.policies.policy import CandidateT, Policy

if TYPE_CHECKING:
    from collections.abc import Sequence
    from random import Random

    from orbit_net._rpc.client.balancer.config import LeastRequest
    from orbit_net._rpc.client.balancer.policies.policy import PickInfo


class Busy(Protocol):
    """What has a number of open calls."""

    @property
    def active(self) -> int:
        """How many calls are open or wait for a stream."""


Item = TypeVar("Item", bound=Busy)


def least_busy(items: Sequence[Item], random: Random, choices: int) -> Item:
    """Return the item with the fewest open calls of ``choices`` taken by chance; the cost does not depend on how many.

    The same item may be taken twice, as in the gRFC: what matters is that the busiest is hardly ever chosen.
    """
    # A third of what ``randrange`` costs, and uneven only in the last of 53 bits.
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
    """Picks the least busy of a few of the backends that were READY.

    The numbers are those of the moment of the pick, and of this client alone. Calls that wait for a stream count too:
    a server whose streams are all taken is as busy as its queue is long, and not just as its limit.
    """

    __slots__ = ("_choices", "_random", "_ready")

    def __init__(self, ready: Sequence[CandidateT], random: Random, choices: int) -> None:
        self._ready = ready
        self._random = random
        self._choices = choices

    def pick(self, call: PickInfo) -> CandidateT | None:
        """Return the least busy of a few."""
        return least_busy(self._ready, self._random, self._choices)


class LeastRequestPolicy(Policy[CandidateT]):
    """``least_request``."""

    name = "least_request"

    def __init__(self, settings: LeastRequest, random: Random) -> None:
        self._choices = settings.choices
        self._random = random

    def update_state(self, ready: Sequence[CandidateT], now: float) -> LeastRequestPicker[CandidateT] | None:
        """Choose among those that are READY."""
        return LeastRequestPicker(ready, self._random, self._choices) if ready else None
