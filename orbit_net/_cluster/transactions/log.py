"""Where coordinators and participants keep their records: the protocols, and logs in memory for tests."""

from __future__ import annotations

from random import Random, SystemRandom
from typing import TYPE_CHECKING, Protocol

from orbit_net._base.public import set_module
from orbit_net._cluster.transactions.core.records import (
    Applied,
    Finished,
    Kept,
    Known,
    Opened,
    Pruned,
    Stored,
    StoredDecisions,
    Undone,
    Voted,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from orbit_net._cluster.transactions.core.records import Decided, DecisionRecord, Failed, KeptRecord, VoteRecord
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


@set_module("orbit_net.transactions")
class DecisionLog(Protocol):
    """What a coordinator needs of its log. The methods are called one at a time; all raise :class:`StorageError`.

    ``blocking`` says that they wait for a disk, so that they are called in a thread.
    """

    blocking: bool

    def load(self) -> StoredDecisions:
        """Open the log, and return the decisions that are not finished, and which log it is."""

    def write(self, records: Sequence[DecisionRecord]) -> None:
        """Return when all of these are durable; after a failure none or all of them may be."""

    @property
    def checkpoint_due(self) -> bool:
        """Whether :meth:`checkpoint` should be called. Does not block."""

    def checkpoint(self) -> None:
        """Make the log shorter, in a thread of its own, while others are written."""

    def close(self) -> None:
        """Let go of what was opened."""


@set_module("orbit_net.transactions")
class VoteLog(Protocol):
    """What the participants of a node need of their log; as :class:`DecisionLog` otherwise."""

    blocking: bool

    def load(self) -> Stored:
        """Open the log, and return what it holds."""

    def write(self, records: Sequence[VoteRecord]) -> None:
        """Return when all of these are durable; after a failure none or all of them may be."""

    @property
    def checkpoint_due(self) -> bool:
        """Whether :meth:`checkpoint` should be called. Does not block."""

    def checkpoint(self) -> None:
        """Make the log shorter, in a thread of its own, while others are written."""

    def close(self) -> None:
        """Let go of what was opened."""


@set_module("orbit_net.transactions")
class MemoryLog:
    """Decisions in memory: they survive the coordinator, not the process. ``writes`` counts the batches.

    ``random`` gives the log its id: a participant that has voted for a transaction of a process that is gone is told
    that nobody knows, and not that it is aborted.
    """

    blocking = False
    checkpoint_due = False

    def __init__(self, *, random: Random | None = None) -> None:
        self.writes = 0
        self.log_id = (random or SystemRandom()).randrange(1, 2**64)
        self._opened = 0
        self._decisions: dict[TransactionId, Decided | Failed] = {}

    def load(self) -> StoredDecisions:
        """Return the decisions that are not finished."""
        self._opened += 1
        return StoredDecisions(self.log_id, self._opened, tuple(self._decisions.values()))

    def records(self) -> Iterable[DecisionRecord]:
        """Return the fewest records that make this log again; what is written later does not change them."""
        return (Opened(self._opened), *self._decisions.values())

    def checkpoint(self) -> None:
        """It is as short as can be."""

    def write(self, records: Sequence[DecisionRecord]) -> None:
        """Keep or forget decisions."""
        self.writes += 1
        for record in records:
            if isinstance(record, Finished):
                self._decisions.pop(record.transaction_id, None)
            elif isinstance(record, Opened):
                self._opened = record.times
            else:
                self._decisions[record.transaction_id] = record

    def close(self) -> None:
        """Nothing was opened."""

    def __repr__(self) -> str:
        return f"<MemoryLog, {len(self._decisions)} decisions>"


@set_module("orbit_net.transactions")
class MemoryVoteLog:
    """Votes and states in memory: they survive the participants, not the process. ``writes`` counts the batches."""

    blocking = False
    checkpoint_due = False

    def __init__(self) -> None:
        self.writes = 0
        self._states: dict[AddressableReference, str] = {}
        self._votes: dict[tuple[AddressableReference, TransactionId], Voted] = {}
        self._applied: dict[tuple[AddressableReference, TransactionId], None] = {}
        self._horizons: dict[tuple[NodeId, int], int] = {}

    def load(self) -> Stored:
        """Return what is kept."""
        return Stored(dict(self._states), tuple(self._votes.values()), tuple(self._applied), dict(self._horizons))

    def records(self) -> Iterator[KeptRecord]:
        """Return the fewest records that make this log again; what is written later does not change them."""
        return _records(self.load())

    def checkpoint(self) -> None:
        """It is as short as can be."""

    def write(self, records: Sequence[KeptRecord]) -> None:
        """Keep what the records say."""
        self.writes += 1
        for record in records:
            self._write(record)

    def _write(self, record: KeptRecord) -> None:
        match record:
            case Voted(actor, identity):
                self._votes[actor, identity] = record
            case Applied(actor, identity):
                # What a file does by one record, no crash can interrupt here.
                state = self._votes.pop((actor, identity)).state
                if state is not None:
                    self._states[actor] = state
                self._applied[actor, identity] = None
            case Undone(actor, identity):
                self._votes.pop((actor, identity), None)
            case Pruned(coordinator, log_id, horizon):
                log = (coordinator, log_id)
                self._horizons[log] = horizon
                # Of what is older than the horizon, its place alone tells that it is past.
                for name in [name for name in self._applied if (name[1].coordinator, name[1].log_id) == log]:
                    if name[1].place <= horizon:
                        del self._applied[name]
            case Kept(actor, state):
                self._states[actor] = state
            case Known(actor, identity):
                self._applied[actor, identity] = None

    def close(self) -> None:
        """Nothing was opened."""

    def __repr__(self) -> str:
        return f"<MemoryVoteLog, {len(self._states)} actors, {len(self._votes)} votes>"


def _records(stored: Stored) -> Iterator[KeptRecord]:
    for log, horizon in stored.horizons.items():
        yield Pruned(*log, horizon)
    for actor, state in stored.states.items():
        yield Kept(actor, state)
    for name in stored.applied:
        yield Known(*name)
    yield from stored.votes
