"""Who has an actor between its yes and the end of its transaction, and who waits for it."""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from enum import Enum
from itertools import takewhile
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from orbit_net._cluster.transactions.core.config import ParticipantConfig
    from orbit_net._cluster.transactions.core.history import Name
    from orbit_net._cluster.transactions.core.messages import TransactionOperation
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference


class InDoubtQuota:
    """Shares ``votes`` in doubt, and the ``size`` of their states, among coordinators: each may have what is free.

    So one that never decides takes up one half, two take up a third each, and there is always room for the next one
    (Choudhury and Hahne, *Dynamic queue length thresholds for shared-memory packet switches*, 1998).
    """

    __slots__ = ("_free_size", "_free_votes", "_taken")

    def __init__(self, votes: int, size: int) -> None:
        self._free_votes = votes
        self._free_size = size
        self._taken: dict[str, list[int]] = {}

    def is_spent(self, name: Name) -> bool:
        """Whether there is no room for another vote of the coordinator of a transaction."""
        taken = self._taken.get(name[1].coordinator.key)
        return taken is not None and (taken[0] >= self._free_votes or taken[1] >= self._free_size)

    def take(self, name: Name, state: str | None, votes: int = 1) -> None:
        """Count a vote, or, with ``votes`` of -1, count it no more.

        It is never refused here: what was promised before a restart has to be kept.
        """
        # By the key alone, whose hash is known: nodes of two namespaces with one key share.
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
        return f"<DoubtBudget, {votes} votes of {len(self._taken)} coordinators>"


_MOST_WAITING: Final = 10_000
"""Claims that wait at a time for all actors together, each with its operations and for a second or so."""
_FIRST_GUESS: Final = 0.02
_PATIENCE: Final = 4
"""How many usual times a younger one waits: few are refused then who are in no circle."""
_LONGER: Final = 0.1
_SHORTER: Final = 0.5
"""How much of the difference is learned: after bad times the usual is back sooner than it went."""
_MOST: Final = 2
"""How many usual times a lock can count: those of a circle must not make the next circle last longer."""


@dataclass(frozen=True, slots=True)
class Claim:
    """What a transaction wants of an actor: with others if it only reads; it waits until ``until``."""

    name: Name
    operations: tuple[TransactionOperation, ...]
    shared: bool
    until: float

    @property
    def attempts(self) -> int:
        """How often its owner has tried before."""
        return self.name[1].previous_attempts


class Place(Enum):
    """What comes of a claim."""

    FIRST = "the actor is free"
    WAITING = "it waits for its turn"
    REFUSED = "the queue is too long"


class LockTable:
    """Locks for whoever comes first, and an end for those who wait in a circle.

    A holds x and wants y, B holds y and wants x, on two nodes that know nothing of each other. One of them is older,
    and nobody waits for an older one for long: after :attr:`patience` the younger one is refused, and the other has
    both. Who was refused comes again, is older then, and is older than everybody some day. Age is how often its owner
    has tried; no clock says anything.

    *Wait-die* (Rosenkrantz, Stearns and Lewis, 1978) refuses the younger one at once. But circles are rare, and the one
    that it would wait for is nearly always about to end: of 3.5 attempts one committed.
    """

    def __init__(self, config: ParticipantConfig) -> None:
        self._longest = config.max_waiting
        self._budget = InDoubtQuota(config.max_in_doubt, config.max_doubt_size)
        self._usual = _FIRST_GUESS  # seconds that an actor is locked
        self._holders: dict[AddressableReference, dict[TransactionId, bool]] = {}
        self._queues: dict[AddressableReference, list[Claim]] = {}
        self._waiting: OrderedDict[Name, Claim] = OrderedDict()
        self._since: OrderedDict[AddressableReference, float] = OrderedDict()
        """Where a younger one may be waiting for an older one, and since when, in that order."""

    @property
    def patience(self) -> float:
        """How many seconds a younger transaction waits for an older one."""
        return _PATIENCE * self._usual

    def hold(self, name: Name, state: str | None) -> None:
        """Lock an actor, which has ``state`` if the transaction commits; None is for one that only reads."""
        self._holders.setdefault(name[0], {})[name[1]] = state is None
        self._budget.take(name, state)

    def release(self, name: Name, state: str | None, held: float) -> None:
        """Unlock an actor that was locked for ``held`` seconds. :meth:`pop` says who is next."""
        self._budget.take(name, state, -1)
        difference = min(held, _MOST * self._usual) - self._usual
        self._usual += difference * (_LONGER if difference > 0 else _SHORTER)
        holders = self._holders[name[0]]
        del holders[name[1]]
        if not holders:
            del self._holders[name[0]]

    def holder(self, actor: AddressableReference) -> TransactionId | None:
        """Return one of those that have an actor."""
        return next(iter(self._holders.get(actor, ())), None)

    def is_spent(self, name: Name) -> bool:
        """Whether the coordinator of a transaction leaves too much undecided for another vote."""
        return self._budget.is_spent(name)

    def waits(self, name: Name) -> bool:
        """Whether a claim waits."""
        return name in self._waiting

    def claim(self, claim: Claim, now: float) -> Place:
        """Find a place for a claim, behind those that were tried as often; one that is FIRST has to :meth:`hold`."""
        actor = claim.name[0]
        queue = self._queues.get(actor, [])
        if not queue and self._fits(claim):
            return Place.FIRST
        if len(queue) >= self._longest or len(self._waiting) >= _MOST_WAITING:
            return Place.REFUSED
        place = len(queue)
        while place and queue[place - 1].attempts < claim.attempts:
            place -= 1
        queue.insert(place, claim)
        self._queues[actor] = queue
        self._waiting[claim.name] = claim
        self._since.setdefault(actor, now)
        return Place.WAITING

    def _fits(self, claim: Claim) -> bool:
        holders = self._holders.get(claim.name[0])
        return not holders or (claim.shared and all(holders.values()))

    def pop(self, actor: AddressableReference, now: float) -> Claim | None:
        """Return the claim whose turn it is, if there is one; it waits no more."""
        queue = self._queues.get(actor)
        if not queue or not self._fits(queue[0]):
            return None
        self._since.pop(actor, None)
        if len(queue) > 1:
            self._since[actor] = now
        return self.withdraw(queue[0].name)

    def withdraw(self, name: Name) -> Claim | None:
        """Let a claim wait no more, and return it; None if it did not."""
        claim = self._waiting.pop(name, None)
        if claim is not None:
            queue = self._queues[name[0]]
            queue.remove(claim)
            if not queue:
                del self._queues[name[0]]
                self._since.pop(name[0], None)
        return claim

    def due(self) -> float | None:
        """Return when :meth:`late` has something to say, or None while nobody waits."""
        if not self._waiting:
            return None
        late = next(iter(self._waiting.values())).until  # all wait equally long
        return min(late, next(iter(self._since.values())) + self.patience) if self._since else late

    def late(self, now: float) -> list[Name]:
        """Return those who have waited long enough; they wait no more."""
        late = list(takewhile(lambda name: self._waiting[name].until <= now, self._waiting))
        while self._since and next(iter(self._since.values())) + self.patience <= now:
            late += self._younger(self._since.popitem(last=False)[0])
        return [name for name in late if self.withdraw(name)]

    def _younger(self, actor: AddressableReference) -> list[Name]:
        """Return those who wait for an older one."""
        oldest = min((holder.rank for holder in self._holders.get(actor, ())), default=None)
        return [claim.name for claim in self._queues[actor] if oldest is not None and oldest < claim.name[1].rank]

    def __repr__(self) -> str:
        return f"<LockTable, {len(self._holders)} held, {len(self._waiting)} waiting>"
