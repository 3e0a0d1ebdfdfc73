"""What a participant remembers of transactions that are over, so that a late duplicate is not taken for a new one."""

from __future__ import annotations

from collections import OrderedDict
from enum import Enum
from itertools import count
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit_net._base.public import set_module
from orbit_net._cluster.transactions.core.actor_index import ActorIndex
from orbit_net._cluster.transactions.core.records import Pruned

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


Name: TypeAlias = "tuple[AddressableReference, TransactionId]"

_ABORTED: Final = 10_000
"""Aborted transactions that are remembered. Forgetting one is harmless: a late Prepare ends in a question."""
_LONGEST: Final = 1_000
"""Characters of an actor's name and of a reason with which an abort is remembered: anybody may send as long ones."""
_COORDINATORS: Final = 1_000
"""Coordinators of which single transactions are remembered; of one that has been quiet for longer, how far it came."""


@set_module("orbit_net.transactions")
class Standing(Enum):
    """How a transaction stands with one actor. PAST is either end, too long ago to tell which."""

    __hash__ = object.__hash__  # that of Enum is a Python function, and tables are looked into all the time

    UNKNOWN = "unknown"
    PREPARED = "prepared"
    COMMITTED = "committed"
    ABORTED = "aborted"
    PAST = "over"


class History:
    """What was applied and what was aborted, by actor and transaction.

    Of each coordinator the newest ``remembered`` that were applied are known; what is older than these is past. Their
    places are compared within one log of a coordinator.
    """

    def __init__(self, remembered: int) -> None:
        self._remembered = remembered
        self._applied: dict[NodeId, OrderedDict[Name, int]] = {}
        self._order = count()
        self._aborted: OrderedDict[Name, str] = OrderedDict()
        self._horizons: dict[tuple[NodeId, int], int] = {}
        self._index = ActorIndex()

    def recover(self, applied: Iterable[Name], horizons: Mapping[tuple[NodeId, int], int]) -> None:
        """Begin with what a log holds."""
        self._horizons = dict(horizons)
        for name in applied:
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

    def standing(self, name: Name) -> Standing:
        """Return how it ended, or UNKNOWN."""
        transaction_id = name[1]
        coordinator = transaction_id.coordinator
        if name in self._applied.get(coordinator, ()):
            return Standing.COMMITTED
        if name in self._aborted:
            return Standing.ABORTED
        horizon = self._horizons.get((coordinator, transaction_id.log_id), -1)
        return Standing.PAST if transaction_id.place <= horizon else Standing.UNKNOWN

    def actors_of(self, transaction_id: TransactionId) -> list[AddressableReference]:
        """Return the actors that a transaction is over for."""
        return self._index.find(transaction_id)

    def reason(self, name: Name) -> str:
        """Return why it was aborted, for a person to read."""
        return self._aborted.get(name, "it is older than what is remembered here")

    def abort(self, name: Name, reason: str) -> None:
        """Remember an abort, for a while."""
        if len(getattr(name[0].key, "key", "")) > _LONGEST:
            return
        if name not in self._aborted:
            self._index.add(name)
        self._aborted[name] = reason[:_LONGEST]
        if len(self._aborted) > _ABORTED:
            self._index.remove(self._aborted.popitem(last=False)[0])

    def apply(self, name: Name) -> tuple[Pruned, ...]:
        """Remember a commit; return what is forgotten for it, to be written at any later time."""
        coordinator = name[1].coordinator
        applied = self._applied.setdefault(coordinator, OrderedDict())
        applied[name] = next(self._order)
        self._index.add(name)
        if len(applied) > self._remembered:
            return tuple(self._prune(coordinator))
        return tuple(self._forget_quietest()) if len(self._applied) > _COORDINATORS else ()

    def _forget_quietest(self) -> Iterator[Pruned]:
        """Make all past of the coordinator that was applied nothing of for the longest time."""
        coordinator = min(self._applied, key=lambda each: next(reversed(self._applied[each].values()), -1))
        while self._applied[coordinator]:
            yield from self._prune(coordinator)
        del self._applied[coordinator]

    def _prune(self, coordinator: NodeId) -> Iterator[Pruned]:
        """Forget the older half of each log; from now on nothing so old is taken for new."""
        applied = self._applied[coordinator]
        places: dict[int, list[int]] = {}
        for _, transaction_id in applied:
            places.setdefault(transaction_id.log_id, []).append(transaction_id.place)
        # By the place of the transactions and not by the order in which they were applied: a horizon is one number, and
        # what it cuts off must be told from what is new by that number alone.
        for log_id, some in places.items():
            log = (coordinator, log_id)
            # One that had voted before the last pruning may be applied after it, and be older than what is past.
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
