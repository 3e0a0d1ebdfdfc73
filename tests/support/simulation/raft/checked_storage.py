"""A Raft storage wrapper that checks recovered data against acknowledged writes."""

from __future__ import annotations

import math
from contextlib import contextmanager
from dataclasses import replace

from orbit_net.raft import HardState, Snapshot
from support.simulation.violation import InvariantViolation

__all__ = ["CheckedStorage"]


class CheckedStorage:
    """Tracks a host's durable state across restarts; :meth:`open` wraps each new storage.

    ``state``, ``kept`` (a snapshot) and ``entries`` (terms by index) are known to be durable. An operation is durable
    when its thread finishes; recovery may find any prefix of one in progress.
    """

    blocking = True

    def __init__(self, host):
        self.lost = False
        """Whether the disk is lost or damaged, and the node may not have everything again that it has promised."""
        self.anew = False
        """Whether the log began again after damage: without the first members."""
        self.outcomes = None
        """The record of outcomes that the current incarnation has loaded."""
        self._host = host
        self._storage = None
        self._life = 0
        self.forget()

    def forget(self):
        """Reset the expected state to empty."""
        self._under_way = []  # (when it is done, what)
        self._before_load = None  # (when the last load's syncs are done, what was known until then)
        self.state = HardState()
        self.kept = _whole(Snapshot())
        self.entries = {}
        self._last = 0

    def open(self, storage):
        """Wrap the instance that a restarted node has opened."""
        self._settle()
        if self._before_load is not None and self._host.ended < self._before_load[0]:
            self.state, self.kept, self.entries, self._last, self._under_way = self._before_load[1]
        self._before_load = None
        for under_way in self._under_way:  # its process has ended, so it never finishes
            under_way[0] = math.inf
        self._storage, self._life = storage, self._host.lives
        return self

    # --- what a Storage has ----------------------------------------------------------------------

    @property
    def snapshot(self):
        """The last one that is stored."""
        return self._storage.snapshot

    def load(self):
        """Load the stored data and check it against the expected state."""
        found = self._storage.load()
        nothing = not (found.entries or found.snapshot.membership.members)
        self.anew = not found.empty and (self.anew or (self.lost and nothing))
        if self.lost and nothing:
            # The node knows that it has nothing. That is written by now, and durable when the thread has ended.
            self.forget()
            self._under_way = [[self._host.disk.done, (found.hard_state, None, None)]]
            return found
        known = self.state, self.kept, dict(self.entries), self._last, self._under_way
        self._before_load = self._host.disk.done, known
        self._compare(found)
        self.lost = self.lost and (nothing or found.hard_state.newcomer)
        self._expect(found)
        return found

    def adopt(self, found):
        """Expect what an offline command has left on the disk."""
        self.forget()
        self.lost = False
        self._expect(found)

    def _expect(self, found):
        self._under_way = []
        self.state, self.kept = found.hard_state, _whole(found.snapshot)
        self.entries = {entry.index: entry.term for entry in found.entries}
        self._last = max(self.entries, default=0)

    def persist(self, hard_state, snapshot, entries):
        """Write, and update the expected state."""
        snapshot = snapshot and _whole(snapshot)
        with self._operation(hard_state, snapshot, entries):
            self._storage.persist(hard_state, snapshot, entries)

    def compact(self, snapshot, first, **options):
        """Compact the log. Only entries covered by the snapshot may be discarded, and no newer snapshot."""
        snapshot = _whole(snapshot)
        if snapshot.index < self.snapshot.index:
            name, stored = self._host.name, self.snapshot.index
            self._host.world.broke(InvariantViolation(f"{name} replaces its snapshot at {stored} by {snapshot.index}"))
        with self._operation(None, snapshot, None):
            self._storage.compact(snapshot, first, **options)

    def _read_outcomes(self):
        self.outcomes = self._storage._read_outcomes()
        return self.outcomes

    def _write_outcomes(self, record):
        self._storage._write_outcomes(record)

    def close(self):
        self._storage.close()

    def __repr__(self):
        return f"<CheckedStorage of {self._storage!r}>"

    # --- what is known ---------------------------------------------------------------------------

    @contextmanager
    def _operation(self, *operation):
        """Track an operation. A failed one stays pending, because its effect is unknown."""
        under_way = [math.inf, operation]
        self._under_way.append(under_way)
        yield
        under_way[0] = self._host.disk.done

    def _settle(self):
        host = self._host
        now = host.now if host.up and host.lives == self._life else host.ended
        while self._under_way and self._under_way[0][0] <= now:
            self._apply(*self._under_way.pop(0)[1])

    def _apply(self, hard_state, snapshot, entries):
        if hard_state is not None:
            self.lost = self.lost and (hard_state.newcomer or not self.state.newcomer)
            self.state = hard_state
        if snapshot is not None:
            self.kept = snapshot
            if entries is not None:  # from a leader: it replaces everything
                self.entries, self._last = {}, 0
        if entries:
            for index in range(entries[-1].index + 1, self._last + 1):
                self.entries.pop(index, None)
            self.entries.update((entry.index, entry.term) for entry in entries)
            self._last = entries[-1].index

    def holds(self, index, term):
        """Whether an entry is durable here, or in a snapshot."""
        self._settle()
        return index <= self.kept.index or self.entries.get(index) == term

    @property
    def last(self):
        """The last index of which everything is durable."""
        self._settle()
        return max(self.kept.index, self._last)

    def promised(self, term, vote=None):
        """Return whether ``term`` and ``vote`` would survive a crash."""
        self._settle()
        return self.state.term > term or (self.state.term == term and vote in (None, self.state.vote))

    def _compare(self, found):
        """Check that recovery found all acknowledged writes, plus at most a part of the pending ones."""
        possible = [(self.state, self.kept, dict(self.entries))]
        for _, (hard_state, snapshot, entries) in self._under_way:
            for part in (
                (hard_state, None, None),
                (None, snapshot, entries and ()),
                *((None, None, entries[: n + 1]) for n in range(len(entries or ()))),
            ):
                self._apply(*part)
                possible.append((self.state, self.kept, dict(self.entries)))
        terms = {entry.index: entry.term for entry in found.entries}
        for state, snapshot, entries in possible:
            if (
                found.hard_state == state
                and _whole(found.snapshot) == snapshot
                and _same(terms, entries, snapshot.index)
            ):
                return
        raise InvariantViolation(
            f"{self._host.name} has stored {possible[0]} and reads back {found.hard_state}, {found.snapshot}, {terms}"
        )


def _whole(snapshot):
    return replace(snapshot, data=(b"".join(snapshot.data),))


def _same(found, known, index):
    """Return whether two logs match after the snapshot index."""
    behind = [{place: term for place, term in log.items() if place > index} for log in (found, known)]
    return behind[0] == behind[1]
