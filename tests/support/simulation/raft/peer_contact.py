"""Checks of voting, acknowledgements and check-quorum against the messages that a node received."""

from __future__ import annotations

from orbit_net.raft import AppendEntriesRequest, AppendEntriesResponse, InstallSnapshot, Role, VoteRequest, VoteResponse
from support.simulation.raft.ledger import is_majority
from support.simulation.violation import InvariantViolation

__all__ = ["PeerContact"]

_LONG = 4
"""Election timeouts. Lost contact is noticed by the second check; a transfer delays each check by up to one."""


class PeerContact:
    """Intercepts each message delivered to a core. Times are in the core's ticks."""

    def __init__(self, name, core, broke):
        self._name = name
        self._core = core
        self._broke = broke
        self._step = core.step
        self._leader = None  # time and term of the last contact
        self._others = {}
        self._since = None  # when it began to lead these members
        self._votes = set()  # (term, voter)
        self._commit = 0  # before the message
        self.held_at_rejection = {}
        """By peer, the committed index that it had acknowledged before a rejection, which may reset its match."""
        core.step = self.step

    def step(self, message):
        """Deliver a message to the core and check the result."""
        core = self._core
        leader, now = self._leader, core.timer._clock
        # Without leases, an answer that brings a new term ends the old leader's.
        counts = leader is not None and (core.config.lease_reads or leader[1] == core.term)
        # A duplicate request gets the original response, regardless of the current leader.
        again = message.term == core.term and core.vote == message.sender
        pending, self._commit = len(core._after_persist), core.log.commit
        if isinstance(message, AppendEntriesResponse) and not message.success and message.sender in core.progress:
            held = min(core.progress[message.sender].match, core.log.commit)
            self.held_at_rejection[message.sender] = max(held, self.held_at_rejection.get(message.sender, 0))
        self._step(message)
        if isinstance(message, AppendEntriesRequest | InstallSnapshot):
            if message.term == core.term:
                self._leader = now, core.term
                self._check_proven(message, core._after_persist[pending:])
        elif isinstance(message, AppendEntriesResponse):
            self._others[message.sender] = now
        elif isinstance(message, VoteResponse):
            if message.granted and not message.pre_vote:
                self._votes.add((message.term, message.sender))
        elif isinstance(message, VoteRequest) and core.config.check_quorum and not message.transfer:
            granted = any(promise.granted for promise in core._after_persist[pending:])
            if granted and counts and not again and now - leader[0] < core.config.election_ticks:
                self._broke(InvariantViolation(f"{self._name} voted despite a live leader: {message}"))

    def _check_proven(self, request, answers):
        """Check that the core acknowledges and commits only entries that the request proves or that are committed."""
        append = isinstance(request, AppendEntriesRequest)
        proven = request.prev_log_index + len(request.entries) if append else request.snapshot.index
        commit = self._core.log.commit
        if commit > max(self._commit, proven) or any(answer.match > max(commit, proven) for answer in answers):
            self._broke(InvariantViolation(f"{self._core!r} makes {answers} of {request}"))

    def check_votes(self, membership):
        """Check that a leader received votes from a quorum, or from both in joint consensus."""
        voters = {self._name} | {voter for term, voter in self._votes if term == self._core.term}
        if not is_majority(membership, voters):
            self._broke(InvariantViolation(f"{self._core!r} leads {membership} by the votes of {sorted(voters)}"))

    def look(self):
        """With check-quorum, check that a leader steps down without a responsive majority (thesis §6.2)."""
        self.held_at_rejection.clear()
        core, membership = self._core, self._core.log.membership
        if core.role is not Role.LEADER or not core.config.check_quorum:
            self._since = None
            return
        if self._since is None or self._since[1] != (core.term, membership):
            self._since = core.timer._clock, (core.term, membership)
        long = core.timer._clock - _LONG * core.timer._stretch * core.config.election_ticks
        if self._since[0] < long:
            heard = {name for name, when in self._others.items() if when >= long}
            if not is_majority(membership, heard | {self._name}):
                self._broke(
                    InvariantViolation(
                        f"{self._name} is still the leader, in contact with only {sorted(heard)}: {core!r}"
                    )
                )
