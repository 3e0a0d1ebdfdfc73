"""Logs between two fires: they know what was acknowledged, and compare it with what is read back."""

from __future__ import annotations

from copy import deepcopy

from orbit_net._cluster.transactions.core.records import Applied, Decided, Failed, Finished, Pruned, Undone, Voted
from support.simulation.broken import Broken

__all__ = ["DecisionWitness", "VoteWitness"]

_SLOW = 0.2
"""Seconds after which an operation is a slow one."""
_REMEMBERED = 10.0
"""Seconds for which that explains something: a transaction may take as long."""


def _all_of(identity):
    """Return everything of an id: some fields do not count when ids are compared."""
    return identity.id, identity.coordinator, identity.log_id, identity.number, identity.previous_attempts


class _Decisions:
    """What a coordinator's log should hold."""

    def __init__(self):
        self.open = {}
        self.log_id = None
        self.opened = 0

    def write(self, record):
        match record:
            case Decided(identity, participants):
                self.open[identity] = _all_of(identity), participants
            case Finished(identity):
                self.open.pop(identity, None)

    def compare(self, found):
        """Return what is wrong, or None."""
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
    """What the log of a node's participants should hold."""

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
        """Return what is wrong, or None. Of what was applied long ago, that it is long ago must be known."""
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


class _Witness:
    """The log of one node through all its lives; :meth:`open` gives it the one of the next.

    ``content`` is what is durable for certain: a write counts when the thread that does it has ended. Of one that is
    under way then, the next life finds all or nothing. ``seen(host, records)`` is called at that moment, before anybody
    else hears of them.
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
        """Stand before another object of the same log."""
        self._log = log
        return self

    def lose(self):
        """The log is gone, with everything in it."""
        self.content, self._under_way = self._new(), ()

    # --- what a log has --------------------------------------------------------------------------

    def load(self):
        """Load, and compare."""
        found = self._log.load()
        wrong = self.content.compare(found)
        if wrong is None:
            self._under_way = ()
        else:
            after = deepcopy(self.content)
            for record in self._under_way:
                after.write(record)
            if after.compare(found) is not None:
                self._host.world.broke(Broken(f"{self._host.name} reads back {wrong}; or {self._under_way}"))
        self._end(found)
        return found

    def write(self, records):
        """Write, and remember it."""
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
        """Make the log shorter."""
        self._writes = 0
        self._wait()
        self._log.checkpoint()
        self._free = self._host.disk.done

    def close(self):
        """Close."""
        self._log.close()

    def __repr__(self):
        return f"<Witness of {self._log!r}>"

    @property
    def was_slow(self):
        """Whether it took so long lately that nobody could know what it has."""
        return self._host.world.now < self._slow_until

    # --- what is known ---------------------------------------------------------------------------

    def _wait(self):
        """Two threads work on a log by turns: the simulation does a checkpoint at one stroke."""
        self._host.disk.wait(self._free)

    def _end(self, found=None):
        self._free = self._host.disk.done
        if self._free > self._host.now + _SLOW:
            self._slow_until = self._free + _REMEMBERED
        self._host.world.at(self._free, self._done, self._host.lives, found)

    def _done(self, life, found):
        """A thread has ended, if its process still lives: what it has written is durable."""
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
        """What ``found`` says of the opening is durable as well."""

    def _enter(self, record):
        """Compare a record that is durable with what is known."""
        raise NotImplementedError


class DecisionWitness(_Witness):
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
            case Failed():
                raise Broken(f"{self._host.name}: {record}")


class VoteWitness(_Witness):
    """The log of a node's participants."""

    _new = _Votes

    def _enter(self, record):
        match record:
            case Voted(actor, identity, state):
                self._vote(actor, identity, state)
            case Applied(actor, identity):
                if (actor, identity) not in self.content.votes:
                    raise Broken(f"{actor} applies {identity} without a vote")
                self._ledger.apply(identity, actor, self.content.votes[actor, identity])
            case Undone(actor, identity):
                self._ledger.undo(identity, actor)

    def _vote(self, actor, identity, state):
        """Who has said yes has the actor alone, or with others that only read."""
        for (other, holder), theirs in self.content.votes.items():
            if other == actor and (state is not None or theirs is not None):
                raise Broken(f"{actor} votes for {identity}, and {holder} has it")
        self._ledger.vote(identity, actor)
