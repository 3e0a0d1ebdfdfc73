"""Incremental checks of a Raft core against the ledger, after each iteration of its driver."""

from __future__ import annotations

import json

from orbit_net._transports.raft.applying.carried_log import CarriedLog
from orbit_net.raft import Role, decode_command
from support.simulation.raft.ledger import is_majority
from support.simulation.raft.peer_contact import PeerContact
from support.simulation.raft.registers import digest
from support.simulation.violation import InvariantViolation

__all__ = ["Observer"]

_STANDING = Role.PRE_CANDIDATE, Role.CANDIDATE


class Observer:
    """Checks one incarnation of a member, at a cost independent of the log's length."""

    def __init__(self, member, consensus, *, founder):
        self._name = member.name
        self._founder = founder
        self._driver = consensus._node.driver
        self._core = self._driver.core
        self._machine = member.machine
        self._witness = member.witness
        self._ledger = member.cluster.ledger
        self._hearing = PeerContact(member.name, self._core, member.cluster.world.broke)
        self._turns = -1
        self._entries = {}
        self._last = 0
        self._commit = self._core.log.snapshot.index
        self._role, self._term = Role.FOLLOWER, 0
        self._snapshot = None
        self._force = self._core.log.membership

    def look(self):
        """Check the changes since the last call. Raises :class:`InvariantViolation`."""
        if self._driver.turns == self._turns:
            return
        self._turns = self._driver.turns
        core, log, ledger = self._core, self._core.log, self._ledger
        led = self._role is Role.LEADER and core.role is Role.LEADER and self._term == core.term
        self._check_log(core, log, led)
        if log.commit < self._commit or core.term < self._term:
            self._broken(f"it was at {self._commit} of term {self._term}")
        if log.commit > self._commit:
            self._check_commit(core, log, led)
        if core.role is not self._role or core.term != self._term:
            self._look_at_role(core, log)
        if log.snapshot is not self._snapshot:
            self._check_snapshot(log.snapshot)
        applied = self._driver.applied  # behind the core's index while commands wait for a snapshot
        # A command that raises on every replica counts in the checksum, before its check has ended.
        allowed = ledger.states[applied : applied + 1 + self._driver.is_in_doubt]
        if self._machine.digest not in allowed and not self._driver.is_restoring:
            self._broken(f"its state at {applied} does not match the log")
        self._hearing.look()
        self._force = log.membership

    def _broken(self, text):
        raise InvariantViolation(f"{self._name}: {text}; {self._core!r}")

    # --- the log ---------------------------------------------------------------------------------

    def _check_log(self, core, log, led):
        """Check the new entries. Earlier ones match by induction."""
        entries, index, base, last = self._entries, log.last_index, log.base, self._last
        if index == last and (index == base or entries.get(index) is log.entry(index)):
            return
        new = []
        while index > base and entries.get(index) is not (entry := log.entry(index)):
            new.append(entry)
            index -= 1
        if led and index < last:
            self._broken(f"leader append-only: the leader replaced entries after {index}")
        self._last = log.last_index
        for place in range(self._last + 1, last + 1):
            entries.pop(place, None)
        before = log.term(index)
        for entry in reversed(new):
            # The first entry holds the initial membership.
            if (
                entry.index > 1
                and entry.membership is not None
                and core.role is Role.LEADER
                and entry.term == core.term
            ):
                self._check_change(log, entry, before)
            entries[entry.index] = entry
            self._ledger.append(self._name, before, entry)
            before = entry.term
        if self._last:
            self._compare_members(log.membership, self._last, log.last_term)

    def _compare_members(self, membership, index, term):
        """Check that a node uses the latest membership in its log. A joining node may have none yet."""
        force = self._ledger.force(index, term)
        if membership != force and (self._founder or membership.members):
            self._broken(f"its membership at {index} is {membership}, expected {force}")

    def _check_change(self, log, entry, before):
        """Members change one voter at a time, or jointly; one change after the other (§6; thesis §4.1, erratum)."""
        former, changed = self._ledger.force(entry.index - 1, before), entry.membership
        if former.joint:
            legal = changed.voters == former.voters and not changed.joint
        else:
            legal = len(former.voters ^ changed.voters) <= 1 or changed.outgoing == former.voters
        if not legal:
            self._broken(f"{former} is followed by {changed}")
        settled = min(log.commit, entry.index - 1)
        last = max((at for at, _ in log._memberships if at < entry.index), default=0)
        if last > settled or (log.term(settled) != entry.term and not former.joint):
            self._broken(f"membership change at {entry.index} before {settled} is committed")

    def _check_commit(self, core, log, led):
        """Check that commits agree, and that a leader counts replicas only for its own term (§5.4.2)."""
        for entry in log.slice(max(self._commit, log.base) + 1, log.commit):
            self._ledger.commit(self._name, entry)
        if led:
            self._check_majority(core, log)
        self._commit = log.commit
        if led and log.term(log.commit) != core.term:
            self._broken(f"it has committed {log.commit} of an earlier term by counting")

    def _check_majority(self, core, log):
        """Check that a quorum acknowledged the committed entries: both quorums when a joint change ends.

        Any membership since the last check qualifies. In one iteration a leader may commit a change, commit later
        entries under the new membership, and start another change.
        """
        changed = max(at for at, _ in log._memberships if at <= log.commit)
        forces = [self._force, log.membership]
        if changed > self._commit:
            forces.append(log.membership_at(changed))
            self._look_for_holders(core, log, changed, forces[-1])
        self._look_for_holders(core, log, log.commit, *forces)

    def _look_for_holders(self, core, log, index, *memberships):
        holders = {peer for peer, progress in core.progress.items() if progress.match >= index}
        # A reordered rejection may have followed the commit in the same iteration.
        holders |= {peer for peer, held in self._hearing.held_at_rejection.items() if held >= index}
        if log.stable >= index:
            holders.add(self._name)
        if not any(is_majority(membership, holders) for membership in memberships):
            self._broken(f"it committed {index}, acknowledged only by {sorted(holders)} of {memberships[0]}")

    def _check_snapshot(self, snapshot):
        """A snapshot is the state after the entry that it names, and has the members in force there (§7)."""
        self._snapshot = snapshot
        index, ledger = snapshot.index, self._ledger
        if not index:
            return
        if snapshot.term != ledger.committed[index] or _digest_of(snapshot) != ledger.states[index]:
            self._broken(f"the snapshot at {index} does not match the log")
        self._compare_members(snapshot.membership, index, snapshot.term)

    # --- elections -------------------------------------------------------------------------------

    def _look_at_role(self, core, log):
        if core.role in _STANDING and not self._may_campaign(log):
            self._broken("a non-voter started an election")
        if core.role is Role.LEADER:
            if not self._witness.promised(core.term, self._name):
                self._broken(f"it is the leader, but its durable state is {self._witness.state}")
            self._ledger.lead(core.term, self._name)
            self._hearing.check_votes(log.membership)
            self.check_leader_completeness()
        self._role, self._term = core.role, core.term

    def _may_campaign(self, log):
        """Return whether the node is a voter as of a possibly last committed entry (thesis §4.2.2)."""
        places = range(max(log.commit, log.base), log.last_index + 1)
        return any(self._ledger.force(place, log.term(place)).is_voter(self._name) for place in places)

    def check_leader_completeness(self):
        """Leader completeness: a leader has what was committed in earlier terms (§5.4.3)."""
        core, highest, term = self._core, self._ledger.highest, self._ledger.committed[-1]
        later = core.role is Role.LEADER and core.term > term and highest > core.log.base
        if later and core.log.term(highest) != term:
            self._broken(f"leader completeness: the leader lacks {highest} of term {term}")

    def __repr__(self):
        return f"<Observer of {self._core!r}>"


def _digest_of(snapshot):
    """Return the checksum of the state in a snapshot, with the entries that ``force-new-cluster`` has put into it."""
    log = CarriedLog.decode(snapshot.data)
    state = 0 if log.state is None else json.loads(b"".join(log.state))[0]
    for entry in log.entries:
        state = digest(state, entry.index, decode_command(entry.command))
    return state
