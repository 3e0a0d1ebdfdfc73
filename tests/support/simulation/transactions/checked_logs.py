"""Transaction log wrappers that check recovered data against acknowledged writes."""

from __future__ import annotations

from copy import deepcopy

from orbit_net._transports.transactions.core.records import Applied, Decided, Failed, Finished, Pruned, Undone, Voted
from support.simulation.violation import InvariantViolation

__all__ = ["CheckedDecisionLog", "CheckedVoteLog"]

_SLOW = 0.2
"""Seconds after which an operation is a slow one."""
_REMEMBERED = 10.0
"""Seconds for which that explains something: a transaction may take as long."""


def _all_of(identity):
    """Return all fields of an ID, including those that equality ignores."""
    return identity.id, identity.coordinator, identity.log_id, identity.number, identity.previous_attempts


class _Decisions:
    """The expected content of a decision log."""

    def __init__(self):
        self.open = {}
        self.log_id = None
        self.opened = 0

    def write(self, record):
        match record:
            case Decided(identity, participants):
                self.open[identity] = _all_of(identity), participants
            case Failed():
                self.open[record.transaction_id] = _all_of(record.transaction_id), None
            case Finished(identity):
                self.open.pop(identity, None)

    def compare(self, found):
        """Describe a mismatch, or return None."""
        there = {
            decision.transaction_id: (_all_of(decision.transaction_id), getattr(decision, "participants", None))
            for decision in found.decisions
        }
        if there != self.open:
            return f"decisions {there}, not {self.open}"
        if self.log_id not in (None, found.log_id) or found.opened <= self.opened:
            return f"{found.log_id} opened {found.opened} times, not {self.log_id} more often than {self.opened}"
        return None


class _Votes:
    """The expected content of a vote log."""

    def __init__(self):
        self.votes = {}
        self.states = {}
        self.applied = {}
        self.horizons = {}

    def write(self, record):
        match record:
            case Voted(actor, identity, state):
                self.votes[actor, identity] = state
            case Applied(actor, identity):
                state = self.votes.pop((actor, identity))
                if state is not None:
                    self.states[actor] = state
                self.applied[actor, identity] = _all_of(identity)
            case Undone(actor, identity):
                self.votes.pop((actor, identity), None)
            case Pruned(coordinator, log_id, horizon):
                self.horizons[coordinator, log_id] = horizon

    def compare(self, found):
        """Describe a mismatch, or return None. Evicted transactions must still be recognizable as old."""
        if dict(found.states) != self.states:
            return f"states {found.states}, not {self.states}"
        votes = {(vote.actor, vote.transaction_id): vote.state for vote in found.votes}
        if votes != self.votes:
            return f"votes {votes}, not {self.votes}"
        if dict(found.horizons) != self.horizons:
            return f"horizons {found.horizons}, not {self.horizons}"
        applied = {name: _all_of(name[1]) for name in found.applied}
        for name, identity in self.applied.items():
            if applied.get(name) != identity and name[1].place > self.horizons.get((identity[1], identity[2]), -1):
                return f"nothing of {name[1]}, which {name[0]} has applied"
        return None


class _CheckedLog:
    """Tracks a log's durable content across restarts; :meth:`open` wraps each new instance.

    ``content`` is known to be durable. A write is durable when its thread finishes; recovery finds all or none of a
    pending one. ``seen(host, records)`` is called when records become durable, before the writer is notified.
    """

    blocking = True

    def __init__(self, host, ledger, every, seen):
        self._host = host
        self._ledger = ledger
        self._every = every
        self._seen = seen
        self._log = None
        self._under_way = ()
        self._writes = 0
        self._slow_until = 0.0
        self._free = 0.0  # when the last operation on the log ends
        self.content = self._new()
        self.doomed = False
        """Whether the disk fails when this log is written next."""

    def open(self, log):
        """Wrap the instance that a restarted node has opened."""
        self._log = log
        return self

    def lose(self):
        """Simulate the loss of the whole log."""
        self.content, self._under_way = self._new(), ()

    # --- what a log has --------------------------------------------------------------------------

    def load(self):
        """Load the stored data and check it against the expected state."""
        found = self._log.load()
        wrong = self.content.compare(found)
        if wrong is None:
            self._under_way = ()
        else:
            after = deepcopy(self.content)
            for record in self._under_way:
                after.write(record)
            if after.compare(found) is not None:
                self._host.world.broke(
                    InvariantViolation(f"{self._host.name} reads back {wrong}; or {self._under_way}")
                )
        self._end(found)
        return found

    def write(self, records):
        """Write, and update the expected state."""
        self._wait()
        self._writes += 1
        self._under_way = tuple(records)
        if self.doomed:
            self._host.disk.errors, self.doomed = 1.0, False
        self._log.write(records)
        self._end()

    @property
    def checkpoint_due(self):
        """Whether it is time for a checkpoint: far sooner than by the size of the log."""
        return self._writes >= self._every

    def checkpoint(self):
        self._writes = 0
        self._wait()
        self._log.checkpoint()
        self._free = self._host.disk.done

    def close(self):
        self._log.close()

    def __repr__(self):
        return f"<CheckedLog of {self._log!r}>"

    @property
    def was_slow(self):
        """Return whether a recent write was slow enough to leave the log's content uncertain."""
        return self._host.world.now < self._slow_until

    # --- what is known ---------------------------------------------------------------------------

    def _wait(self):
        """Serialize the two threads that use the log. Simulated checkpoints are atomic."""
        self._host.disk.wait(self._free)

    def _end(self, found=None):
        self._free = self._host.disk.done
        if self._free > self._host.now + _SLOW:
            self._slow_until = self._free + _REMEMBERED
        self._host.world.at(self._free, self._done, self._host.lives, found)

    def _done(self, life, found):
        """Mark a finished thread's write as durable, if its process is still running."""
        if self._host.lives != life or not self._host.up:
            return
        records, self._under_way = self._under_way, ()
        if found is not None:
            self._opened(found)
        for record in records:
            self._enter(record)
            self.content.write(record)
        self._seen(self._host, records)

    def _opened(self, found):
        """Record the opening of the log, as reported in ``found``, as durable."""

    def _enter(self, record):
        """Check a durable record against the ledger."""
        raise NotImplementedError


class CheckedDecisionLog(_CheckedLog):
    """The log of a coordinator."""

    _new = _Decisions

    def _opened(self, found):
        self.content.log_id, self.content.opened = found.log_id, found.opened

    def _enter(self, record):
        match record:
            case Decided(identity, participants):
                self._ledger.decide(identity, participants)
            case Finished(identity):
                self._ledger.forget(identity)
            case Failed() if record.transaction_id not in self._ledger.refusable:
                raise InvariantViolation(f"{self._host.name}: {record}")


class CheckedVoteLog(_CheckedLog):
    """The log of a node's participants."""

    _new = _Votes

    def _enter(self, record):
        match record:
            case Voted(actor, identity, state):
                self._vote(actor, identity, state)
            case Applied(actor, identity):
                if (actor, identity) not in self.content.votes:
                    raise InvariantViolation(f"{actor} applies {identity} without a vote")
                self._ledger.apply(identity, actor, self.content.votes[actor, identity])
            case Undone(actor, identity):
                self._ledger.undo(identity, actor)

    def _vote(self, actor, identity, state):
        """Check that a YES vote holds an exclusive lock, or a lock shared only among readers."""
        for (other, holder), theirs in self.content.votes.items():
            if other == actor and (state is not None or theirs is not None):
                raise InvariantViolation(f"{actor} votes for {identity} while {holder} holds its lock")
        self._ledger.vote(identity, actor)
