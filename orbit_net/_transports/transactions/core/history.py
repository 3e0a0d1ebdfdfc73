"""A two-phase commit participant's bounded history of finished transactions, which detects delayed duplicates.

A participant's node retains the IDs of up to 10,000 commits of each coordinator. A Prepare that is older than those
could be a duplicate, so it gets a ``retryable`` NO.
"""

from __future__ import annotations

from collections import OrderedDict
from enum import Enum
from itertools import count
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from orbit_net._base.public import set_module
from orbit_net._transports.transactions.core.messages import TransactionVote
from orbit_net._transports.transactions.core.records import Pruned
from orbit_net._transports.transactions.core.refusals import no_vote

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


Name: TypeAlias = "tuple[AddressableReference, TransactionId]"

_ABORTED: Final = 10_000
"""Aborted transactions that are retained. Eviction is safe: a delayed Prepare is resolved by a status query."""
_MAX_LENGTH: Final = 1_000
"""Maximum characters of an actor key or abort reason to retain. Peers control their length."""
_COORDINATORS: Final = 1_000
"""Coordinators whose transactions are retained individually. For the least recently active, only a horizon is kept."""


@set_module("orbit_net.transactions")
class ParticipantState(Enum):
    """The state of one transaction at a two-phase commit participant.

    PAST means that the transaction is older than the participant's retained history, so its outcome is not known.
    """

    __hash__ = object.__hash__  # Enum.__hash__ is a Python function, and this is a hot dict key

    UNKNOWN = "unknown"
    PREPARED = "prepared"
    COMMITTED = "committed"
    ABORTED = "aborted"
    PAST = "over"


class _Abort(NamedTuple):
    """The cause of an abort, from which a no vote is repeated."""

    reason: str
    retryable: bool
    is_refusal: bool


class History:
    """The committed and aborted transactions of each actor.

    The newest ``remembered`` commits of each coordinator are kept. Older ones are summarised by a horizon per decision
    log: the highest transaction position that counts as PAST.
    """

    def __init__(self, remembered: int) -> None:
        self._remembered = remembered
        self._applied: dict[NodeId, OrderedDict[Name, int]] = {}
        self._order = count()
        self._aborted: OrderedDict[Name, _Abort] = OrderedDict()
        self._horizons: dict[tuple[NodeId, int], int] = {}
        self._index = ActorIndex()
        self.has_manual_commits = False
        """Whether a transaction without a log ID has committed here."""

    def recover(self, applied: Iterable[Name], horizons: Mapping[tuple[NodeId, int], int]) -> None:
        """Load the history from a recovered log."""
        self._horizons = dict(horizons)
        self.has_manual_commits |= any(not log_id for _, log_id in horizons)
        for name in applied:
            self.has_manual_commits |= not name[1].log_id
            self._applied.setdefault(name[1].coordinator, OrderedDict())[name] = next(self._order)
            self._index.add(name)

    def export(self) -> tuple[tuple[Name, ...], dict[tuple[NodeId, int], int]]:
        """Return the applied transactions and the horizons, as :meth:`recover` takes them."""
        return tuple(name for applied in self._applied.values() for name in applied), dict(self._horizons)

    def merge(self, applied: Iterable[Name], horizons: Mapping[tuple[NodeId, int], int]) -> tuple[Pruned, ...]:
        """Add the history of another node; return the records of the horizons that have risen."""
        risen = {log: horizon for log, horizon in horizons.items() if horizon > self._horizons.get(log, -1)}
        new = [name for name in applied if name not in self._applied.get(name[1].coordinator, ())]
        self.recover(new, self._horizons | risen)
        return tuple(Pruned(*log, horizon) for log, horizon in risen.items())

    def standing(self, name: Name) -> ParticipantState:
        """Return the outcome of a transaction on an actor, or UNKNOWN."""
        transaction_id = name[1]
        coordinator = transaction_id.coordinator
        if name in self._applied.get(coordinator, ()):
            return ParticipantState.COMMITTED
        if name in self._aborted:
            return ParticipantState.ABORTED
        horizon = self._horizons.get((coordinator, transaction_id.log_id), -1)
        return ParticipantState.PAST if transaction_id.place <= horizon else ParticipantState.UNKNOWN

    def is_past(self, transaction_id: TransactionId) -> bool:
        """Return whether a commit of this transaction may have been pruned."""
        return transaction_id.place <= self._horizons.get((transaction_id.coordinator, transaction_id.log_id), -1)

    def coordinators(self) -> set[NodeId]:
        """Return the coordinators of all finished transactions."""
        aborting = {transaction_id.coordinator for _, transaction_id in self._aborted}
        return {*self._applied, *aborting, *(coordinator for coordinator, _ in self._horizons)}

    def latest_commit(self, coordinator: NodeId) -> TransactionId | None:
        """Return the transaction of a coordinator that was applied last, or None."""
        applied = self._applied.get(coordinator)
        return next(reversed(applied))[1] if applied else None

    def actors_of(self, transaction_id: TransactionId) -> list[AddressableReference]:
        """Return the actors on which a transaction has finished."""
        return self._index.find(transaction_id)

    def no_vote(self, name: Name) -> TransactionVote:
        """Return the vote on a transaction that is ABORTED or PAST. It repeats an earlier no vote."""
        abort = self._aborted.get(name)
        if abort is None:
            # Another attempt gets a new number, which is above the horizon.
            return TransactionVote.no("the transaction is older than this participant's history", retryable=True)
        return no_vote(abort.reason, retryable=abort.retryable, is_refusal=abort.is_refusal)

    def abort(self, name: Name, reason: str, *, retryable: bool = False, is_refusal: bool = False) -> None:
        """Record an abort, evicting the oldest if necessary. The flags are those of the no vote that caused it."""
        if len(getattr(name[0].key, "key", "")) > _MAX_LENGTH:
            return
        if name not in self._aborted:
            self._index.add(name)
        self._aborted[name] = _Abort(reason[:_MAX_LENGTH], retryable, is_refusal)
        if len(self._aborted) > _ABORTED:
            self._index.remove(self._aborted.popitem(last=False)[0])

    def apply(self, name: Name) -> tuple[Pruned, ...]:
        """Record a commit, and return the records of any pruning. They may be written lazily."""
        self.has_manual_commits |= not name[1].log_id
        coordinator = name[1].coordinator
        applied = self._applied.setdefault(coordinator, OrderedDict())
        applied[name] = next(self._order)
        self._index.add(name)
        if len(applied) > self._remembered:
            return tuple(self._prune(coordinator))
        return tuple(self._evict_coordinator()) if len(self._applied) > _COORDINATORS else ()

    def _evict_coordinator(self) -> Iterator[Pruned]:
        """Prune the whole history of the least recently active coordinator."""
        coordinator = min(self._applied, key=lambda each: next(reversed(self._applied[each].values()), -1))
        while self._applied[coordinator]:
            yield from self._prune(coordinator)
        del self._applied[coordinator]

    def _prune(self, coordinator: NodeId) -> Iterator[Pruned]:
        """Raise the horizon of each of a coordinator's logs, discarding the older half of its commits."""
        applied = self._applied[coordinator]
        places: dict[int, list[int]] = {}
        for _, transaction_id in applied:
            places.setdefault(transaction_id.log_id, []).append(transaction_id.place)
        # Order by transaction position, not by commit time, because a horizon is a single position.
        for log_id, some in places.items():
            log = (coordinator, log_id)
            # A transaction prepared before the last pruning can commit after it, below the horizon.
            horizon = max(sorted(some)[len(some) // 2], self._horizons.get(log, 0))
            self._horizons[log] = horizon
            yield Pruned(coordinator, log_id, horizon)
        kept = self._applied[coordinator] = OrderedDict()
        for name, order in applied.items():
            if name[1].place > self._horizons[coordinator, name[1].log_id]:
                kept[name] = order
            else:
                self._index.remove(name)

    def __repr__(self) -> str:
        return f"<History, {sum(map(len, self._applied.values()))} applied, {len(self._aborted)} aborted>"


class ActorIndex:
    """Indexes ``(actor, transaction)`` pairs by the transaction's UUID string, which is cheap to hash."""

    __slots__ = ("_names",)

    def __init__(self) -> None:
        self._names: dict[str, list[tuple[AddressableReference, TransactionId]]] = {}

    def __len__(self) -> int:
        return len(self._names)

    def add(self, name: tuple[AddressableReference, TransactionId]) -> None:
        """Add a pair that is not in the index."""
        self._names.setdefault(name[1].id, []).append(name)

    def remove(self, name: tuple[AddressableReference, TransactionId]) -> None:
        """Remove a pair that is in the index."""
        # The oldest pair is evicted first, so it is at the front of the list.
        names = self._names[name[1].id]
        names.remove(name)
        if not names:
            del self._names[name[1].id]

    def find(self, transaction_id: TransactionId) -> list[AddressableReference]:
        """Return the actors of a transaction."""
        # A peer can reuse another transaction's UUID, so compare the whole ID.
        return [actor for actor, known in self._names.get(transaction_id.id, ()) if known == transaction_id]

    def __repr__(self) -> str:
        return f"<ActorIndex of {len(self._names)} transactions>"
