"""The global history of a Raft cluster, and its safety properties (Raft paper, figure 3)."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_net.raft import Membership, decode_command
from support.simulation.raft.registers import digest
from support.simulation.violation import InvariantViolation

__all__ = ["Ledger", "is_majority"]


def is_majority(membership, names):
    """Return whether the nodes form a quorum. Deliberately independent of the core's implementation."""
    halves = [membership.voters, membership.outgoing] if membership.joint else [membership.voters]
    return all(2 * len(half & names) > len(half) for half in halves)


@dataclass(frozen=True)
class _Known:
    """An entry as first observed. ``force`` is the membership in effect from that entry on."""

    before: int | None
    command: bytes
    membership: Membership | None
    force: Membership


class Ledger:
    """The history of entries, commits, votes and leaders. Each method checks a new event against it."""

    def __init__(self, membership):
        self.entries = {(0, 0): _Known(None, b"", None, membership)}
        self.changes = []
        """Every membership that was ever in a log, with its index."""
        self.committed = [0]
        """The term of each committed entry, by its index."""
        self.states = [0]
        """The checksum of the state machine after each committed entry."""
        self.places = {}
        """Where each command of a client was committed, by its number."""
        self.refused = set()
        """The commands reported as definitely not applied."""
        self.leaders = {}
        self.votes = {}

    @property
    def highest(self):
        """The last index that was committed."""
        return len(self.committed) - 1

    def force(self, index, term):
        """Return the membership in force after an entry."""
        return self.entries[index, term].force

    # --- new clusters ----------------------------------------------------------------------------

    def rewind(self, index, term):
        """Forget all commits after ``index`` and all terms after ``term``, because a new cluster takes over there."""
        self.entries = {key: known for key, known in self.entries.items() if key[1] <= term}
        del self.committed[index + 1 :], self.states[index + 1 :]
        self.places = {number: place for number, place in self.places.items() if place <= index}
        self.changes, self.refused, self.leaders, self.votes = [], set(), {}, {}

    def skip_to(self, snapshot):
        """Continue at a restored snapshot, which has the last committed state at a higher index."""
        gap = snapshot.index - self.highest
        self.committed += [snapshot.term] * gap
        self.states += [self.states[-1]] * gap
        self.entries[snapshot.index, snapshot.term] = _Known(None, b"", None, snapshot.membership)

    # --- logs ------------------------------------------------------------------------------------

    def append(self, name, before, entry):
        """Check Log Matching: index and term identify an entry and all entries before it.

        By induction, it suffices to compare the entry and the preceding term with their first observation.
        """
        known = self.entries.get((entry.index, entry.term))
        if known is None:
            former = self.entries[entry.index - 1, before].force
            known = _Known(before, entry.command, entry.membership, entry.membership or former)
            self.entries[entry.index, entry.term] = known
            if entry.membership is not None:
                self.changes.append((entry.index, entry.membership))
        if (known.before, known.command, known.membership) != (before, entry.command, entry.membership):
            raise InvariantViolation(f"log matching: {name} has {entry} after term {before}, another had {known}")
        if entry.term < before:
            raise InvariantViolation(f"log matching: terms fall at {entry} of {name}")

    def commit(self, name, entry):
        """Check State Machine Safety: all nodes commit the same entry at an index."""
        if entry.index <= self.highest:
            if self.committed[entry.index] != entry.term:
                raise InvariantViolation(
                    f"state-machine safety: {name} commits {entry}, another had {self.committed[entry.index]}"
                )
            return
        self.committed.append(entry.term)
        state = self.states[-1]
        if entry.command:
            command = decode_command(entry.command)
            state = digest(state, entry.index, command)
            self._place(entry, command)
        self.states.append(state)

    def durable(self, holders):
        """The last committed entry is on the disks of a majority: of the members then, or of a later membership."""
        index, term = self.highest, self.committed[-1]
        forces = [self.force(index, term), *(force for at, force in self.changes if at > index)]
        if not any(is_majority(force, holders) for force in forces):
            raise InvariantViolation(f"the commit of {index} of term {term} is only durable on {sorted(holders)}")

    def _place(self, entry, command):
        number = getattr(command, "value", [0])[0]
        if not number:
            return
        if number in self.places:
            raise InvariantViolation(
                f"the command {number} is committed twice: at {self.places[number]} and {entry.index}"
            )
        if number in self.refused:
            raise InvariantViolation(f"command {number} is committed at {entry.index}, but was reported as rejected")
        self.places[number] = entry.index

    def refuse(self, number):
        """Record that a command was reported as definitely not applied."""
        if number in self.places:
            raise InvariantViolation(f"the command {number} is committed at {self.places[number]}, and refused")
        self.refused.add(number)

    # --- elections -------------------------------------------------------------------------------

    def vote(self, term, voter, candidate):
        """Check that a node votes once per term, including for itself and across restarts."""
        if self.votes.setdefault((term, voter), candidate) != candidate:
            raise InvariantViolation(f"two votes: {voter} in term {term} for {self.votes[term, voter]} and {candidate}")

    def forget_votes(self, voter):
        """Discard the votes of a node that lost its disk. Election Safety is still checked."""
        self.votes = {vote: candidate for vote, candidate in self.votes.items() if vote[1] != voter}

    def lead(self, term, name):
        """Check Election Safety: at most one leader per term."""
        self.vote(term, name, name)
        if self.leaders.setdefault(term, name) != name:
            raise InvariantViolation(f"election safety: {self.leaders[term]} and {name} lead term {term}")
