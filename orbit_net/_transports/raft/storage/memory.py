"""The Raft storage interface and its in-memory implementation."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Protocol

from orbit_net._base.public import set_module
from orbit_net._transports.raft.core.messages import Entry, HardState, Snapshot

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._transports.raft.core.outcome_history import OutcomeRecord


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class Recovered:
    """The state loaded from Raft storage. Entries are consecutive and may overlap the end of the snapshot."""

    hard_state: HardState = field(default_factory=HardState)
    snapshot: Snapshot = field(default_factory=Snapshot)
    entries: tuple[Entry, ...] = ()
    empty: bool = True
    """Whether nothing was ever stored. Only then is the initial membership applied."""
    log_id: int = 1
    """A positive random ID assigned when the storage was created. A change shows peers that the log was lost."""


@set_module("orbit_net.raft")
class Storage(Protocol):
    """The interface that persists one Raft node's state.

    - When a method returns, its data survives a process or machine crash. When it raises :class:`StorageError`, the
      outcome is unknown, all later calls raise too, and the node stops.
    - Data becomes durable in the order hard state, snapshot, entries. After a crash any prefix may be present.
    - :meth:`load` raises :class:`StorageError` for corruption anywhere but in a torn final write.

    If ``blocking`` is true, the methods are called from worker threads: one at a time, except that :meth:`compact` may
    run concurrently with the others. It never overlaps a :meth:`persist` with a snapshot, and never gets an older
    snapshot than the stored one.

    A storage that wraps a :class:`DurableStorage` should also have its method ``check_owner``.
    """

    blocking: bool
    snapshot: Snapshot
    """The latest stored snapshot. Its data stays readable until a newer one is stored."""

    def load(self) -> Recovered:
        """Return the stored term, vote, snapshot and log entries. Called once, before any other method."""
        ...

    def persist(self, hard_state: HardState | None, snapshot: Snapshot | None, entries: Sequence[Entry], /) -> None:
        """Durably store Raft's term and vote, a snapshot and log entries, whichever are given.

        A snapshot replaces all stored entries. New entries replace the stored ones at their index and above. A snapshot
        at index 0 has data too: the state machine's initial state.
        """
        ...

    def compact(self, snapshot: Snapshot, first: int, /) -> None:
        """Store a snapshot of this node's state machine. Log entries before index ``first`` may then be discarded.

        Iterate over ``snapshot.data`` only once. If the iteration raises, propagate the exception and change nothing.

        The snapshot is never older than the stored one. This method can run during a ``persist``, but not during one
        that has a snapshot.
        """
        ...

    def close(self) -> None:
        """Release the storage's files. No further calls follow."""
        ...


@set_module("orbit_net.raft")
class MemoryStorage:
    """Raft storage in memory, for tests and for clusters that may lose their data when a majority restarts.

    ``random`` generates the ID of the log, by which a leader detects that a follower has lost its data.
    """

    blocking = False

    def __init__(self, *, random: Random | None = None) -> None:
        self._log_id = (random or SystemRandom()).randrange(1, 2**64)
        self._hard_state = HardState()
        self.snapshot = Snapshot()
        self._empty = True
        self._entries: list[Entry] = []
        self._outcomes: OutcomeRecord | None = None

    def load(self) -> Recovered:
        """Return the stored Raft state: term, vote, snapshot and log entries."""
        return Recovered(self._hard_state, self.snapshot, tuple(self._entries), self._empty, self._log_id)

    def persist(self, hard_state: HardState | None, snapshot: Snapshot | None, entries: Sequence[Entry]) -> None:
        """Store the hard state, snapshot and entries in memory."""
        self._empty = False
        if hard_state is not None:
            self._hard_state = hard_state
        if snapshot is not None:
            self.snapshot, self._entries = replace(snapshot, data=tuple(snapshot.data)), []
        if entries:
            if self._entries:
                del self._entries[max(0, entries[0].index - self._entries[0].index) :]
            self._entries += entries

    def compact(self, snapshot: Snapshot, first: int) -> None:
        """Store the snapshot and discard the entries before ``first``."""
        self.snapshot = replace(snapshot, data=tuple(snapshot.data))
        if self._entries:
            del self._entries[: max(0, first - self._entries[0].index)]

    def _read_outcomes(self) -> OutcomeRecord | None:
        """Return the outcomes of ``apply`` in the earlier runs on this storage."""
        return self._outcomes

    def _write_outcomes(self, record: OutcomeRecord) -> None:
        """Replace the stored outcomes."""
        self._outcomes = record

    def close(self) -> None:
        """Do nothing. The stored state can be loaded again."""

    def __repr__(self) -> str:
        return f"<MemoryStorage term {self._hard_state.term}, {len(self._entries)} entries>"
