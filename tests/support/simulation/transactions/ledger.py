"""The global history of transactions, and its safety invariants."""

from __future__ import annotations

import json
from dataclasses import dataclass

from orbit_net.transactions import (
    Abort,
    Acknowledge,
    Commit,
    StateKind,
    StatusResponse,
    Vote,
    VoteKind,
)
from support.simulation.transactions.accounts import INITIAL
from support.simulation.violation import InvariantViolation

__all__ = ["Ledger"]


@dataclass(frozen=True)
class _Decision:
    """A commit that is durable: the states of its participants before it, and after."""

    before: dict
    after: dict


class Ledger:
    """Checks each event against a sequential model. Raises :class:`InvariantViolation`.

    The model applies each transaction atomically when its decision becomes durable. All participants are locked then,
    so their reads and writes must match the model. This verifies strict serializability.
    """

    def __init__(self, accounts):
        self.history = {account: [[INITIAL, 0]] for account in accounts}
        """The states of each account, by the number of its changes; a transaction may make several at a time."""
        self.money = INITIAL * len(accounts)
        self.operations = {}
        """Requested operations: (account, amount), by transaction."""
        self.reads = {}
        """Read results: the state by account, by transaction."""
        self.voted = set()
        """Every yes that was ever durable."""
        self.decisions = {}
        self.applied = {}
        """The accounts that durably applied a decision, by transaction."""
        self.reached = dict.fromkeys(accounts, 0)
        """How many changes of each account are durable there."""
        self.aborted = set()
        """The transactions reported as aborted, in particular to their clients."""
        self.refusable = set()
        """The commits that a participant may refuse, because it runs without the log that has its vote."""

    def state(self, account):
        """Return the state after all decisions."""
        return self.history[account][-1]

    # --- what is written -------------------------------------------------------------------------

    def vote(self, identity, account):
        """Record a durable YES vote."""
        if account in self.applied.get(identity, ()):
            raise InvariantViolation(f"{account} votes for {identity}, which it has applied")
        self.voted.add((account, identity))

    def decide(self, identity, participants):
        """Record a durable commit decision."""
        if identity in self.decisions:
            raise InvariantViolation(f"{identity} is decided twice")
        if identity in self.aborted:
            raise InvariantViolation(f"{identity} is committed, but was reported as aborted")
        operations, reads = self.operations.get(identity, ()), self.reads.get(identity, {})
        missing = ({account for account, _ in operations} | reads.keys()) ^ set(participants)
        if missing and (operations or reads):
            raise InvariantViolation(f"{identity} is decided without {missing}")
        before = {account: self.state(account) for account in participants}
        for account, state in reads.items():
            if before[account] != state:
                raise InvariantViolation(
                    f"{identity} has read {state} of {account}, which is {before[account]} when it commits"
                )
        after = dict(before)
        for account, amount in operations:
            balance, changes = after[account]
            after[account] = [balance + amount, changes + 1]
        self.decisions[identity] = _Decision(before, after)
        self.applied[identity] = set()
        for account, state in after.items():
            if state != before[account]:
                self.history[account].append(state)
            if state[0] < 0:
                raise InvariantViolation(f"{identity} overdraws {account}: {state}")

    def forget(self, identity):
        """Check that a coordinator may discard a decision."""
        if missing := self.missing(identity):
            raise InvariantViolation(f"{identity} is discarded before {missing} applied it")

    def missing(self, identity):
        """Return the participants that have not applied a decision."""
        return self.decisions[identity].after.keys() - self.applied[identity]

    def apply(self, identity, account, state):
        """Record that an account durably applied a decision. ``state`` is None for a read-only participant."""
        decision = self.decisions.get(identity)
        if decision is None:
            raise InvariantViolation(f"{account} applies {identity}, which is not decided")
        if account in self.applied[identity]:
            raise InvariantViolation(f"{account} applies {identity} twice")
        expected = decision.after[account]
        if state is None and expected != decision.before[account]:
            raise InvariantViolation(f"{account} treats {identity} as read-only")
        if state is not None and json.loads(state) != expected:
            raise InvariantViolation(
                f"{account} has {state} after {identity}, which is not what was decided: {expected}"
            )
        self.applied[identity].add(account)
        self.reached[account] = max(self.reached[account], expected[1])

    def undo(self, identity, account):
        """Check an account's rollback of a prepared transaction."""
        if identity in self.decisions:
            raise InvariantViolation(f"{account} rolls back the committed {identity}")

    # --- outgoing messages -----------------------------------------------------------------------

    def say(self, message):
        """Check an outgoing message against the history."""
        identity = message.transaction_id
        applied = self.applied.get(identity, ())
        match message:
            case Acknowledge(success=False) if identity in self.refusable:
                pass
            case StatusResponse(state=state) if state.kind is StateKind.FAILED and identity in self.refusable:
                pass
            case Vote(participant=account, vote=vote) if vote.kind is VoteKind.YES:
                if (account, identity) not in self.voted:
                    raise InvariantViolation(f"{account} sent YES for {identity} before the vote was durable")
            case Vote(participant=account, vote=vote) if identity in self.decisions and account not in applied:
                raise InvariantViolation(f"{account} votes {vote} on the committed {identity}")
            case Commit() if identity not in self.decisions:
                raise InvariantViolation(f"Commit was sent for {identity} before the decision was durable")
            case StatusResponse(state=state) if state.kind.commits and identity not in self.decisions:
                raise InvariantViolation(f"{identity} was reported as {state} before that was durable")
            case StatusResponse(state=state) if state.kind is StateKind.FAILED:
                raise InvariantViolation(f"{identity} is {state}")
            case Abort():
                self.abort(identity)
            case StatusResponse(state=state) if state.kind.aborts:
                self.abort(identity)
            case Acknowledge(participant=account, success=success, error=error):
                # An abort is acknowledged immediately. A participant that rejects one has committed.
                if account not in applied and (not success or identity in self.decisions):
                    raise InvariantViolation(f"{account} acknowledged {identity} without applying it: {error}")

    def abort(self, identity):
        """Record a reported abort. A commit may be presumed aborted once no participant needs the decision."""
        if identity not in self.decisions:
            self.aborted.add(identity)
        elif missing := self.missing(identity):
            raise InvariantViolation(
                f"{identity} is committed, but was reported as aborted before {missing} applied it"
            )

    # --- client results --------------------------------------------------------------------------

    def committed(self, identity, state):
        """Check a commit reported to the client."""
        if identity not in self.decisions:
            raise InvariantViolation(f"the client of {identity} received {state}, which is not durable")
        if state.kind is StateKind.COMMITTED and (missing := self.missing(identity)):
            raise InvariantViolation(f"the client of {identity} received {state} before {missing} applied it")

    def given_up(self, identity):
        """Check an abort reported to the client."""
        if identity in self.decisions:
            raise InvariantViolation(f"{identity} is committed, but was reported as aborted")
        self.aborted.add(identity)

    def read(self, account, state, since, *, durable):
        """Check a read that started after ``since`` changes of the account were durable."""
        now = self.reached[account] if durable else self.state(account)[1]
        if state not in self.history[account] or not since <= state[1] <= now:
            raise InvariantViolation(f"{account} was read as {state}, and had had {since} to {now} changes")

    def snapshot(self, states, since):
        """Check a snapshot read that started after the first ``since`` decisions: the model had its states since."""
        model = {account: self.state(account) for account in states}
        later = list(self.decisions.values())[since:]
        while model != states:
            if not later:
                raise InvariantViolation(f"inconsistent snapshot: {states}")
            model.update((account, state) for account, state in later.pop().before.items() if account in states)

    # --- the end ---------------------------------------------------------------------------------

    def close(self, states):
        """Check at the end that all decisions are applied and that money is conserved."""
        for identity in self.decisions:
            if missing := self.missing(identity):
                raise InvariantViolation(f"{identity} is decided, but {missing} have not applied it")
        for account, state in states.items():
            if state != self.state(account):
                raise InvariantViolation(f"{account} has {state}, expected {self.state(account)}")
        if sum(balance for balance, _ in states.values()) != self.money:
            raise InvariantViolation(
                f"the total is {sum(balance for balance, _ in states.values())}, expected {self.money}"
            )
