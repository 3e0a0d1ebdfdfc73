"""What a node has to remember, and the storage that forgets it with the process."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Protocol

from orbit_net._base.public import set_module
from orbit_net._cluster.raft.core.messages import Entry, HardState, Snapshot

if TYPE_CHECKING:
    from collections.abc import Sequence


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class Recovered:
    """What storage holds. Entries rise by one; they follow the snapshot, and may begin before its end."""

    hard_state: HardState = field(default_factory=HardState)
    snapshot: Snapshot = field(default_factory=Snapshot)
    entries: tuple[Entry, ...] = ()
    empty: bool = True
    """Whether nothing was ever stored: only then may a node be given its first members."""
    log_id: int = 1
    """A random number above 0 that this storage got when it was empty, by which others notice that it was lost."""


@set_module("orbit_net.raft")
class Storage(Protocol):
    """Keeps one node's state. The contract:

    - When a method returns, what it was given survives a crash of the process and of the machine; when it raises
      :class:`StorageError`, that is not certain, every later call raises too, and the node has to stop.
    - The effects of a call are seen after a crash in this order, and the last may be missing: hard state, snapshot,
      entries. Of entries whose writing was interrupted any first part may be there.
    - What was damaged *before* its end is refused by :meth:`load` with :class:`StorageError`, and never guessed.

    When ``blocking`` is true the calls come from worker threads: one at a time, but :meth:`compact` beside the others.
    """

    blocking: bool
    snapshot: Snapshot
    """The last one that is stored. Its data may be read as long as there is no later one."""

    def load(self) -> Recovered:
        """Return what is stored; called first, once."""
        ...

    def persist(self, hard_state: HardState | None, snapshot: Snapshot | None, entries: Sequence[Entry]) -> None:
        """Store what is given. A snapshot replaces all entries; entries replace those at their index and above."""
        ...

    def compact(self, snapshot: Snapshot, first: int) -> None:
        """Store the node's own snapshot; entries before ``first`` may be forgotten.

        Its data is drawn once. What it raises is raised, and nothing has changed then.
        """
        ...

    def close(self) -> None:
        """Let go of files; nothing more is stored."""
        ...


@set_module("orbit_net.raft")
class MemoryStorage:
    """Storage for tests, and for clusters that may lose everything when a majority restarts.

    ``random`` gives it its id.
    """

    blocking = False

    def __init__(self, *, random: Random | None = None) -> None:
        self._log_id = (random or SystemRandom()).randrange(1, 2**64)
        self._hard_state = HardState()
        self.snapshot = Snapshot()
        self._empty = True
        self._entries: list[Entry] = []

    def load(self) -> Recovered:
        """Return what is stored."""
        return Recovered(self._hard_state, self.snapshot, tuple(self._entries), self._empty, self._log_id)

    def persist(self, hard_state: HardState | None, snapshot: Snapshot | None, entries: Sequence[Entry]) -> None:
        """Store what is given."""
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
        """Store the snapshot and forget the entries before ``first``."""
        self.snapshot = replace(snapshot, data=tuple(snapshot.data))
        if self._entries:
            del self._entries[: max(0, first - self._entries[0].index)]

    def close(self) -> None:
        """Do nothing: what is stored can be loaded again."""

    def __repr__(self) -> str:
        return f"<MemoryStorage term {self._hard_state.term}, {len(self._entries)} entries>"
