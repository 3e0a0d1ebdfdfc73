"""The in-memory Raft log, with its stable, commit and applied indexes, and the follower's log matching rules."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from orbit_net._transports.raft.core.messages import Snapshot
from orbit_net.errors import InternalError

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit_net._transports.raft.core.membership import Membership
    from orbit_net._transports.raft.core.messages import AppendEntriesRequest, Entry


def match_entries(log: RaftLog, request: AppendEntriesRequest) -> dict[str, Any] | None:
    """Append a leader's entries if the previous entry matches (§5.3), and return the fields of the response.

    Returns None and changes nothing if an entry violates the Log Matching property.
    """
    prev, entries = request.prev_log_index, request.entries
    if entries and prev < log.last_index and log.contradicts(entries):
        return None
    if prev < log.commit:
        # Committed entries always match (§5.4.3) and may be compacted, so skip them.
        entries, prev = entries[log.commit - prev :], log.commit
    elif log.term(prev) != request.prev_log_term:
        hint = log.conflict(prev, request.prev_log_term)
        where = {"match": hint, "match_term": log.term(hint) or 0, "rejected": prev}
        return {"success": False, "last_log_index": log.last_index, **where}
    log.accept(prev, entries)
    last = prev + len(entries)
    log.commit_to(min(request.leader_commit, last))
    return {"success": True, "last_log_index": log.last_index, "match": last}


class EntryId(NamedTuple):
    """The index and the term of an entry, which identify it and all entries before it (§5.3)."""

    index: int  # type: ignore[assignment]
    term: int


def commit_matching(log: RaftLog, committed: EntryId) -> bool:
    """Commit a follower's log up to an entry that is known to be committed, and return whether it has that entry."""
    if log.term(committed.index) != committed.term:
        return False
    log.commit_to(committed.index)
    return True


def install(log: RaftLog, snapshot: Snapshot) -> dict[str, Any]:
    """Install a leader's snapshot in a follower's Raft log, if it is ahead of the commit index.

    Returns the fields of the follower's response to the InstallSnapshot request.
    """
    if snapshot.index > log.commit:
        if log.term(snapshot.index) == snapshot.term:
            log.commit_to(snapshot.index)  # §7: retain the entries that follow
        else:
            log.restore(snapshot)
    return {"success": True, "last_log_index": log.last_index, "match": log.commit}


class RaftLog:
    """The in-memory Raft log. Entries up to index ``base`` are compacted; only the term of ``base`` is kept.

    ``stable`` is the last index that is durable on this node. Invariants: ``base <= snapshot.index <= applied <= commit
    <= last_index`` and ``applied <= stable <= last_index``. The snapshot may be ahead of ``base``, so that slightly
    lagging members need no snapshot. ``log_id`` identifies the storage; it changes when a node loses its disk.
    """

    def __init__(self, snapshot: Snapshot, entries: Sequence[Entry] = (), *, log_id: int = 1) -> None:
        self.log_id = log_id
        self.snapshot = snapshot
        self.base = snapshot.index
        self.base_term = snapshot.term
        if entries and entries[0].index <= snapshot.index:
            # Keep the entries that the snapshot covers, for followers. The first becomes the base, as no earlier term
            # is known.
            self.base, self.base_term = entries[0].index, entries[0].term
            entries = entries[1:]
        self._entries: list[Entry] = list(entries)
        self._memberships: list[tuple[int, Membership]] = [(snapshot.index, snapshot.membership)]
        self._track_memberships(entry for entry in entries if entry.index > snapshot.index)
        self.commit = self.applied = snapshot.index
        self.stable = self.last_index
        self.restored: Snapshot | None = None
        """A snapshot from the leader that has not been passed to the driver yet."""
        self.installing = False
        """Whether such a snapshot is not durable yet. While it is not, ``stable`` must not be acknowledged."""
        self.initial_state: Iterable[bytes] | None = None
        """The state before the first entry, if it can be sent to a follower."""
        self._persisting: int | None = None
        if self.last_index < snapshot.index or [e.index for e in entries] != list(
            range(self.base + 1, self.last_index + 1)
        ):
            raise InternalError(f"the log has a gap after the snapshot at index {snapshot.index}")

    # --- queries ---------------------------------------------------------------------------------

    @property
    def last_index(self) -> int:
        """The index of the last Raft log entry, or of the last compacted one if no entries remain."""
        return self.base + len(self._entries)

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return self._entries[-1].term if self._entries else self.base_term

    @property
    def end(self) -> tuple[int, int]:
        """The index and the term of the last entry."""
        return self.last_index, self.last_term

    def term(self, index: int) -> int | None:
        """Return the term of an entry, or None if it is compacted or beyond the end of the log."""
        place = index - self.base
        if 0 < place <= len(self._entries):
            return self._entries[place - 1].term
        return self.base_term if place == 0 else None

    def entry(self, index: int) -> Entry:
        """Return the entry at ``index``, which must be in the log."""
        return self._entries[index - self.base - 1]

    def slice(self, first: int, last: int) -> tuple[Entry, ...]:
        """Return the entries from ``first`` to ``last``, both included."""
        return tuple(self._entries[first - self.base - 1 : max(0, last - self.base)])

    def batch(self, first: int, max_entries: int, max_bytes: int) -> tuple[Entry, ...]:
        """Return consecutive log entries from index ``first``, limited in count and bytes, but at least one."""
        start = first - self.base - 1
        entries = self._entries[start : start + max_entries]
        size = 0
        for count, entry in enumerate(entries):
            # An oversized entry must still be sent, or it would block all that follow it.
            size += len(entry.command)
            if size > max_bytes and count:
                return tuple(entries[:count])
        return tuple(entries)

    def first_snapshot(self) -> Snapshot | None:
        """Return the snapshot that replaces the first entry for a follower with an empty log, if there is one.

        With that entry, the follower would begin with the state that its own program has given it. The entry has no
        command, so the state after it is the initial one. A follower takes a snapshot as committed.
        """
        if self.snapshot.index:
            return self.snapshot
        if self.initial_state is None or not self.commit or self.entry(1).command:
            return None
        return Snapshot(1, self.entry(1).term, self.membership_at(1), self.initial_state)

    def offer_initial_state(self, state: Iterable[bytes] | None) -> None:
        """Keep the state before the first entry, if there is one, for the followers that have no log."""
        self.initial_state = state

    def withhold_initial_state(self) -> None:
        """Send no follower the state before the first entry."""
        self.initial_state = None

    def up_to_date(self, index: int, term: int) -> bool:
        """Return whether a candidate's log, given by its last entry, is at least as up to date as this (§5.4.1)."""
        return (term, index) >= (self.last_term, self.last_index)

    def conflict(self, index: int, term: int) -> int:
        """Return the highest index, up to ``index``, at which this log may still match another node's log.

        The other log has ``term`` at ``index``. Terms never decrease along a log, so local entries with a higher term
        cannot match. This lets the leader skip them after a rejected AppendEntries (Raft paper, end of §5.3).
        """
        index = min(index, self.last_index)
        while index > self.base and self.entry(index).term > term:
            index -= 1
        return index

    @property
    def membership(self) -> Membership:
        """The latest membership in the log, committed or not (§6)."""
        return self._memberships[-1][1]

    @property
    def membership_index(self) -> int:
        """The log index of :attr:`membership`."""
        return self._memberships[-1][0]

    def membership_at(self, index: int) -> Membership:
        """Return the membership in effect at ``index``, which must not precede the snapshot."""
        return next(membership for at, membership in reversed(self._memberships) if at <= index)

    def names(self, node: str) -> bool:
        """Return whether ``node`` is a member in any cluster configuration that this Raft log still holds."""
        return any(node in membership.members for _, membership in self._memberships)

    @property
    def voters(self) -> frozenset[str]:
        """The voters of the last committed membership and of all later ones. Each of them may campaign.

        Example: A is removed from {A, B} and has that entry, but B does not. B needs A's vote, which A denies because
        its log is newer. No leader is elected unless A campaigns, although its own log no longer lists it (thesis
        §4.2.2, figure 4.6).
        """
        sure = self.membership_at(self.commit)
        later = (membership for at, membership in self._memberships if at > self.commit)
        return frozenset().union(*(one.voters | one.outgoing for one in (sure, *later)))

    def contradicts(self, entries: Iterable[Entry]) -> bool:
        """Return whether any entry has the index and term of a local entry but different content.

        That violates the Log Matching property (§5.3), so one of the two logs is corrupt or forged.
        """
        for entry in entries:
            if self.term(entry.index) == entry.term and entry.index > self.base:
                own = self.entry(entry.index)
                if (own.command, own.membership) != (entry.command, entry.membership):
                    return True
        return False

    # --- updates ---------------------------------------------------------------------------------

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries to the end of the log."""
        self._entries += entries
        self._track_memberships(entries)

    def accept(self, prev_index: int, entries: Sequence[Entry]) -> None:
        """Store a leader's entries after the matching ``prev_index``, truncating from the first conflict (§5.3).

        Without a conflict nothing is truncated: the request may be a delayed one, and later entries already
        acknowledged.
        """
        for place, entry in enumerate(entries):
            if entry.index <= self.base or self.term(entry.index) == entry.term:
                continue
            if entry.index <= self.last_index:
                self._truncate(entry.index)
            self.append(entries[place:])
            return

    def _truncate(self, first: int) -> None:
        if first <= self.commit:
            raise InternalError(f"cannot truncate the log at index {first}: the commit index is {self.commit}")
        del self._entries[first - self.base - 1 :]
        while self._memberships[-1][0] >= first:
            self._memberships.pop()
        self.stable = min(self.stable, first - 1)
        # A write of the old entries may be in progress. Its completion must not mark their replacements as stable.
        if self._persisting is not None:
            self._persisting = min(self._persisting, first - 1)

    def _track_memberships(self, entries: Iterable[Entry]) -> None:
        self._memberships += [(entry.index, entry.membership) for entry in entries if entry.membership is not None]

    def commit_to(self, index: int) -> None:
        """Advance the commit index to ``index``. It never decreases."""
        if index > self.commit:
            if index > self.last_index:
                raise InternalError(f"cannot commit index {index}: the log ends at {self.last_index}")
            self.commit = index

    def compact(self, snapshot: Snapshot, keep: int) -> None:
        """Adopt a local snapshot and discard the entries that it covers, except the last ``keep``."""
        if not self.snapshot.index < snapshot.index <= self.applied:
            raise InternalError(f"cannot compact to a snapshot at index {snapshot.index}: {self.applied} is applied")
        self.snapshot = snapshot
        current = self.membership_at(snapshot.index)
        self._memberships = [
            (snapshot.index, current),
            *((at, m) for at, m in self._memberships if at > snapshot.index),
        ]
        base = max(self.base, snapshot.index - keep)
        if base > self.base:
            self.base_term = self.entry(base).term
            del self._entries[: base - self.base]
            self.base = base

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the whole log with a snapshot from the leader (§7)."""
        self.snapshot = self.restored = snapshot
        self.installing = True
        self.base, self.base_term = snapshot.index, snapshot.term
        self._entries = []
        self._memberships = [(snapshot.index, snapshot.membership)]
        self.commit = self.applied = self.stable = snapshot.index
        if self._persisting is not None:
            # The write in progress is of entries that no longer exist.
            self._persisting = 0

    # --- output to storage and the state machine -------------------------------------------------

    @property
    def unstable(self) -> bool:
        """Whether the log has entries or a snapshot to write to storage, and no write is in progress."""
        return self._persisting is None and (self.restored is not None or self.stable < self.last_index)

    def persist(self) -> tuple[Snapshot | None, tuple[Entry, ...]]:
        """Return the snapshot and entries to persist. Call :meth:`persisted` when they are durable."""
        snapshot, self.restored = self.restored, None
        self._persisting = self.last_index
        return snapshot, self.slice(self.stable + 1, self.last_index)

    def persisted(self) -> None:
        """Mark the data that :meth:`persist` returned as written to storage, except entries overwritten since."""
        self.stable = max(self.stable, self._persisting or 0)
        self._persisting = None
        self.installing = self.restored is not None

    @property
    def applicable(self) -> int:
        """The last index that may be applied: committed, and durable on this node."""
        return min(self.commit, self.stable)

    def take_committed(self) -> tuple[Entry, ...]:
        """Return the entries to apply next, and mark them as applied."""
        first, self.applied = self.applied + 1, self.applicable
        return self.slice(first, self.applied)

    def __repr__(self) -> str:
        return f"<RaftLog {self.base + 1}–{self.last_index}, commit {self.commit}, applied {self.applied}>"
