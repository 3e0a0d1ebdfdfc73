"""The log interfaces of two-phase commit coordinators and participants, and their in-memory implementations."""

from __future__ import annotations

from random import Random, SystemRandom
from typing import TYPE_CHECKING, Protocol

from orbit_net._base.public import set_module
from orbit_net._transports.transactions.core.commits import RecentCommits, first_number
from orbit_net._transports.transactions.core.records import (
    Applied,
    Finished,
    Kept,
    Known,
    LogHistory,
    Opened,
    Pruned,
    Stored,
    StoredDecisions,
    Undone,
    Voted,
    store_state,
)
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from orbit_net._transports.transactions.core.records import Decided, DecisionRecord, Failed, KeptRecord, VoteRecord
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


@set_module("orbit_net.transactions")
class DecisionLog(Protocol):
    """The log interface of a two-phase commit coordinator.

    Methods are called one at a time and raise :class:`StorageError`.

    If ``blocking`` is true, they are called from a worker thread.
    """

    blocking: bool

    def load(self) -> StoredDecisions:
        """Open the coordinator's log, and return its ID and the commit decisions that are not yet acknowledged."""

    def write(self, records: Sequence[DecisionRecord]) -> None:
        """Atomically append a coordinator's log records, such as commit decisions. Return once they are durable."""

    @property
    def checkpoint_due(self) -> bool:
        """Whether the coordinator's log has grown enough to be compacted by :meth:`checkpoint`. Does not block."""

    def checkpoint(self) -> None:
        """Compact the coordinator's log. Called on a separate thread, concurrently with writes."""

    def close(self) -> None:
        """Close the transaction coordinator's log and release its resources."""


@set_module("orbit_net.transactions")
class VoteLog(Protocol):
    """The interface of the log in which a node's two-phase commit participants store votes and actor states.

    Methods are called one at a time and raise :class:`StorageError`. If ``blocking`` is true, they are called from a
    worker thread.
    """

    blocking: bool

    def load(self) -> Stored:
        """Open the participants' log, and return its actor states, in-doubt votes and recent commits."""

    def write(self, records: Sequence[VoteRecord]) -> None:
        """Atomically append participants' log records (yes votes, commits, aborts). Return once they are durable."""

    @property
    def checkpoint_due(self) -> bool:
        """Whether the participants' log has grown enough to be compacted by :meth:`checkpoint`. Does not block."""

    def checkpoint(self) -> None:
        """Compact the participants' log. Called on a separate thread, concurrently with writes."""

    def close(self) -> None:
        """Close the transaction participants' log and release its resources."""


def without_log(consequence: str, in_memory: str) -> ConfigurationError:
    """Return the error of a node that has no log, with the argument ``in_memory`` that asks for one in memory."""
    return ConfigurationError(
        f"{consequence}: it has no log, so a restart would lose what it has acknowledged. Pass directory= to a "
        "TransactionNode, a log on disk to one of its parts, or set node.data for an OrbitNode. For a test, ask for "
        f"memory with {in_memory}, or with node.data = ':memory:'"
    )


@set_module("orbit_net.transactions")
class MemoryLog:
    """A two-phase commit coordinator's log of commit decisions, kept in memory and lost when the process exits.

    ``writes`` counts the calls of :meth:`write`. ``random`` generates the log's ID, which is part of each transaction
    ID. After a restart the ID differs, so earlier transactions are reported as UNKNOWN and not presumed aborted.
    """

    blocking = False
    checkpoint_due = False

    def __init__(self, *, random: Random | None = None) -> None:
        self.writes = 0
        self.log_id = (random or SystemRandom()).randrange(1, 2**64)
        self._opened = 0
        self._decisions: dict[TransactionId, Decided | Failed] = {}
        self._commits = RecentCommits()

    def load(self) -> StoredDecisions:
        """Return the ID of the coordinator's log, and the commit decisions that are not yet acknowledged."""
        self._opened += 1
        history = LogHistory(self._commits.ids(), self._commits.horizon)
        return StoredDecisions(self.log_id, self._opened, tuple(self._decisions.values()), history=history)

    def records(self) -> Iterable[DecisionRecord]:
        """Return the shortest list of log records that rebuilds the coordinator's log, for a checkpoint."""
        return (Opened(self._opened), *self._decisions.values())

    def checkpoint(self) -> None:
        """Do nothing: a transaction log in memory holds only current data, so it needs no compaction."""

    def write(self, records: Sequence[DecisionRecord]) -> None:
        """Update the two-phase commit coordinator's in-memory log with a batch of log records.

        A record adds a commit decision, or marks one as acknowledged by all participants or as failed.
        """
        self.writes += 1
        for record in records:
            if isinstance(record, Finished):
                self._decisions.pop(record.transaction_id, None)
                self._commits.add(record.transaction_id)
            elif isinstance(record, Opened):
                self._replay_opening(record.times)
            else:
                self._decisions[record.transaction_id] = record

    def _replay_opening(self, times: int) -> None:
        self._opened = times
        self._commits.raise_horizon(first_number(times + 1))  # records() omits the finished commits

    def close(self) -> None:
        """Do nothing: a transaction log in memory has no resources to release."""

    def __repr__(self) -> str:
        return f"<MemoryLog, {len(self._decisions)} decisions>"


@set_module("orbit_net.transactions")
class MemoryVoteLog:
    """The log of a node's two-phase commit participants (votes and actor states), kept only in memory.

    It is lost when the process exits. ``writes`` counts the calls of :meth:`write`.
    """

    blocking = False
    checkpoint_due = False

    def __init__(self) -> None:
        self.writes = 0
        self._states: dict[AddressableReference, str] = {}
        self._votes: dict[tuple[AddressableReference, TransactionId], Voted] = {}
        self._applied: dict[tuple[AddressableReference, TransactionId], None] = {}
        self._horizons: dict[tuple[NodeId, int], int] = {}

    def load(self) -> Stored:
        """Return the actor states, in-doubt votes and recent commits in the participants' log."""
        return Stored(dict(self._states), tuple(self._votes.values()), tuple(self._applied), dict(self._horizons))

    def records(self) -> Iterator[KeptRecord]:
        """Return the shortest list of log records that rebuilds the participants' log, for a checkpoint."""
        return _records(self.load())

    def checkpoint(self) -> None:
        """Do nothing: a transaction log in memory holds only current data, so it needs no compaction."""

    def write(self, records: Sequence[KeptRecord]) -> None:
        """Update the two-phase commit participants' in-memory log with a batch of log records.

        A yes vote stores an actor's prepared state, a commit makes that the actor's state, and an abort discards it.
        """
        self.writes += 1
        for record in records:
            self._write(record)

    def _write(self, record: KeptRecord) -> None:
        match record:
            case Voted(actor, identity):
                self._votes[actor, identity] = record
            case Applied(actor, identity):
                # One record covers all of these changes, so they are atomic on disk too.
                store_state(self._states, actor, self._votes.pop((actor, identity)).state)
                self._applied[actor, identity] = None
            case Undone(actor, identity):
                self._votes.pop((actor, identity), None)
            case Pruned(coordinator, log_id, horizon):
                log = (coordinator, log_id)
                self._horizons[log] = horizon
                # Commits up to the horizon need no individual entry.
                for name in [name for name in self._applied if (name[1].coordinator, name[1].log_id) == log]:
                    if name[1].place <= horizon:
                        del self._applied[name]
            case Kept(actor, state):
                store_state(self._states, actor, state)
            case Known(actor, identity):
                self._applied[actor, identity] = None

    def close(self) -> None:
        """Do nothing: a transaction log in memory has no resources to release."""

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
