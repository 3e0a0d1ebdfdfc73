"""Actor locks for two-phase commit, held from a yes vote to the decision, with queues and deadlock prevention.

The transactions of one coordinator wait at that coordinator, in the order of their commits. Those of different
coordinators wait at the participant.

If two transactions each hold a lock that the other needs, the one with fewer attempts aborts as ``retryable``. Each
retry raises a transaction's priority, so it eventually gets its locks.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from enum import Enum
from itertools import takewhile
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from orbit_net._transports.common.feature_settings import ParticipantConfig
    from orbit_net._transports.transactions.core.history import Name
    from orbit_net._transports.transactions.core.messages import TransactionOperation
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference


class InDoubtQuota:
    """Shares the limits on in-doubt ``votes`` and their state ``size`` fairly among coordinators.

    Each may use as much as is still free. So one that never decides takes half, two take a third each, and there is
    always capacity for another (Choudhury and Hahne, *Dynamic queue length thresholds for shared-memory packet
    switches*, 1998).
    """

    __slots__ = ("_free_size", "_free_votes", "_taken")

    def __init__(self, votes: int, size: int) -> None:
        self._free_votes = votes
        self._free_size = size
        self._taken: dict[str, list[int]] = {}

    def is_spent(self, name: Name) -> bool:
        """Return whether the transaction's coordinator has used up its share."""
        taken = self._taken.get(name[1].coordinator.key)
        return taken is not None and (taken[0] >= self._free_votes or taken[1] >= self._free_size)

    def take(self, name: Name, state: str | None, votes: int = 1) -> None:
        """Count a vote, or with ``votes=-1`` release it.

        This never rejects, because recovered votes must be honoured.
        """
        # Keyed by the node key alone, whose hash is cached. Nodes with the same key in two namespaces share a quota.
        key = name[1].coordinator.key
        taken = self._taken.setdefault(key, [0, 0])
        size = votes * (len(state or "") + len(getattr(name[0].key, "key", "")))
        taken[0] += votes
        taken[1] += size
        self._free_votes -= votes
        self._free_size -= size
        if not taken[0]:
            del self._taken[key]

    def __repr__(self) -> str:
        votes = sum(votes for votes, _ in self._taken.values())
        return f"<InDoubtQuota, {votes} votes of {len(self._taken)} coordinators>"


_MAX_WAITING: Final = 10_000
"""Maximum lock requests waiting on all actors together."""
_FIRST_GUESS: Final = 0.02
_PATIENCE: Final = 4
"""Typical lock durations that a younger transaction waits for an older one. Few rejections are then needless."""
_LONGER: Final = 0.1
_SHORTER: Final = 0.5
"""Smoothing factors of the typical lock duration. It falls faster than it rises."""
_MAX_SAMPLE: Final = 2
"""Cap on one sample, in typical durations, so that a deadlock does not lengthen the next one."""


@dataclass(slots=True)  # hot path: a frozen one takes four times as long to build
class Claim:
    """A lock request on an actor. It is ``shared`` if it only reads, and expires at ``until``."""

    name: Name
    operations: tuple[TransactionOperation, ...]
    shared: bool
    until: float

    @property
    def attempts(self) -> int:
        """The number of earlier attempts at this transaction."""
        return self.name[1].previous_attempts


class Place(Enum):
    """The result of a lock request."""

    FIRST = "the actor is free"
    WAITING = "the request is queued"
    REFUSED = "the queue is too long"


class LockTable:
    """Shared and exclusive actor locks that break distributed deadlocks by a delayed wait-die rule.

    A younger transaction waits for an older one only for :attr:`patience` and is then rejected, which breaks any cycle
    across nodes. Age is the number of previous attempts, not a clock, so a rejected transaction eventually becomes the
    oldest.

    Plain wait-die (Rosenkrantz, Stearns and Lewis, 1978) rejects the younger one immediately. That wastes most
    attempts, because cycles are rare and the holder is usually about to finish.
    """

    def __init__(self, config: ParticipantConfig) -> None:
        self._longest = config.max_waiting
        self._budget = InDoubtQuota(config.max_in_doubt, config.max_doubt_size)
        self._usual = _FIRST_GUESS  # typical lock duration in seconds
        self._holders: dict[AddressableReference, dict[TransactionId, bool]] = {}
        self._queues: dict[AddressableReference, list[Claim]] = {}
        self._waiting: OrderedDict[Name, Claim] = OrderedDict()
        self._since: OrderedDict[AddressableReference, float] = OrderedDict()
        """The actors with waiters, and since when the current holder has blocked them, oldest first."""

    @property
    def patience(self) -> float:
        """How many seconds a younger transaction waits for an older one."""
        return _PATIENCE * self._usual

    def hold(self, name: Name, state: str | None) -> None:
        """Lock an actor. ``state`` is its state after a commit, or None for a shared lock."""
        self._holders.setdefault(name[0], {})[name[1]] = state is None
        self._budget.take(name, state)

    def release(self, name: Name, state: str | None, held: float) -> None:
        """Unlock an actor after ``held`` seconds. :meth:`pop` returns the next waiter."""
        self._budget.take(name, state, -1)
        difference = min(held, _MAX_SAMPLE * self._usual) - self._usual
        self._usual += difference * (_LONGER if difference > 0 else _SHORTER)
        holders = self._holders[name[0]]
        del holders[name[1]]
        if not holders:
            del self._holders[name[0]]

    def holder(self, actor: AddressableReference) -> TransactionId | None:
        """Return one of the transactions that hold the actor's lock, or None."""
        return next(iter(self._holders.get(actor, ())), None)

    def is_spent(self, name: Name) -> bool:
        """Return whether the transaction's coordinator has used up its in-doubt quota."""
        return self._budget.is_spent(name)

    @property
    def has_waiters(self) -> bool:
        """Whether any lock request is queued."""
        return bool(self._waiting)

    def waits(self, name: Name) -> bool:
        """Return whether a lock request is queued."""
        return name in self._waiting

    def claim(self, claim: Claim, now: float) -> Place:
        """Request a lock, queueing by number of attempts. On FIRST, the caller must call :meth:`hold`."""
        if self.is_free(claim):
            return Place.FIRST
        actor = claim.name[0]
        queue = self._queues.get(actor, [])
        if len(queue) >= self._longest or len(self._waiting) >= _MAX_WAITING:
            return Place.REFUSED
        place = len(queue)
        while place and queue[place - 1].attempts < claim.attempts:
            place -= 1
        queue.insert(place, claim)
        self._queues[actor] = queue
        self._waiting[claim.name] = claim
        self._since.setdefault(actor, now)
        return Place.WAITING

    def is_free(self, claim: Claim) -> bool:
        """Return whether a lock request would be granted immediately."""
        return claim.name[0] not in self._queues and self._fits(claim)

    def _fits(self, claim: Claim) -> bool:
        holders = self._holders.get(claim.name[0])
        return not holders or (claim.shared and all(holders.values()))

    def pop(self, actor: AddressableReference, now: float) -> Claim | None:
        """Dequeue and return the next request that can be granted, or None."""
        queue = self._queues.get(actor)
        if not queue or not self._fits(queue[0]):
            return None
        self._since.pop(actor, None)
        if len(queue) > 1:
            self._since[actor] = now
        return self.withdraw(queue[0].name)

    def withdraw(self, name: Name) -> Claim | None:
        """Dequeue and return a request, or return None if it is not queued."""
        claim = self._waiting.pop(name, None)
        if claim is not None:
            queue = self._queues[name[0]]
            queue.remove(claim)
            if not queue:
                del self._queues[name[0]]
                self._since.pop(name[0], None)
        return claim

    def due(self) -> float | None:
        """Return when :meth:`late` must next be called, or None if no request is queued."""
        if not self._waiting:
            return None
        late = next(iter(self._waiting.values())).until  # all have the same timeout, so the first expires first
        return min(late, next(iter(self._since.values())) + self.patience) if self._since else late

    def late(self, now: float) -> list[Name]:
        """Dequeue and return the requests that have timed out or lost to an older transaction."""
        late = list(takewhile(lambda name: self._waiting[name].until <= now, self._waiting))
        while self._since and next(iter(self._since.values())) + self.patience <= now:
            late += self._younger(self._since.popitem(last=False)[0])
        return [name for name in late if self.withdraw(name)]

    def _younger(self, actor: AddressableReference) -> list[Name]:
        """Return the requests that are waiting for an older transaction."""
        oldest = min((holder.rank for holder in self._holders.get(actor, ())), default=None)
        return [claim.name for claim in self._queues[actor] if oldest is not None and oldest < claim.name[1].rank]

    def __repr__(self) -> str:
        return f"<LockTable, {len(self._holders)} held, {len(self._waiting)} waiting>"
