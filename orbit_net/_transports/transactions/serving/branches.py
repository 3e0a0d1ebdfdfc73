"""The unfinished transactions of a program's own participants, as a sans-IO state machine.

A *branch* is one participant's part of one transaction, as in XA. Under presumed abort a coordinator forgets what it
has not committed, so the participant's side must ask. Five rules ensure that each branch gets its outcome:

1. A branch exists from the start of ``prepare``, because one that fails or is cancelled may have prepared all the same.
   It ends with a no vote, or with a decision that began while no ``prepare`` ran. So a decision never waits for a hung
   ``prepare``, and is executed again after it.
2. Recent decisions are retained. A Prepare that arrives after one does not reach the participant, nor does the opposite
   decision from Orbit-RS. But the program of a manual transaction may answer a failed commit with an Abort, or use the
   ID again: there each decision is executed, and each Prepare starts a new attempt.
3. A branch is *due* for a query only after a fault: the Prepare's timeout has passed, its connection has closed, or
   one of two copies of it has voted no. A frozen replica of a coordinator closes nothing, so its branch is due soon.
4. Nothing here is durable. A *scan* of the program's database finds the branches of an earlier process, and those
   whose statement reached the database after their abort.
5. A participant with one connection commits or rolls back whatever is open. So a decision that may have nothing left
   to finish is held while another transaction of that participant is open: an *obstacle*. A participant that holds
   two votes at once must tell them apart, and has no obstacles.

   The repeated Abort of a *queued* vote is not held either. Its first Abort has run from start to end while another
   transaction had its vote. One connection could open this transaction only after that, so it is still open.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit_net._base.lru import BoundedDict
from orbit_net._transports.transactions.core.coordinator import FORGOTTEN, PRESUMED_ABORTED
from orbit_net._transports.transactions.core.messages import Abort, Commit, StateKind, TransactionVote, is_abort_of_all
from orbit_net._transports.transactions.transaction_id import (
    SHARED_NUMBERS,
    SHARED_QUERY_INTERVAL,
    is_manual,
    is_shared,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._transports.transactions.core.messages import Prepare, TransactionState
    from orbit_net._transports.transactions.transaction_id import TransactionId

Name: TypeAlias = tuple[str, str]
"""An actor's type and the text of its key."""
Decision: TypeAlias = Commit | Abort
_Key: TypeAlias = tuple[str, Name]

MAX_BRANCHES: Final = 50_000
"""Unfinished branches, in about 40 MB: fifty transactions of the largest size. Beyond that the first is dropped."""
_RETAINED: Final = 10_000
"""Decisions that are retained, as many as the built-in participants retain."""
_MAX_KEY: Final = 1_000
"""Maximum characters of an actor key whose decision is retained. Peers control the length."""
_FIRST_DELAY: Final = 1.0
"""Seconds for a decision to arrive after the Prepare's timeout, and between the first two attempts. It then doubles."""
_MAX_DELAY: Final = 10.0
"""Maximum seconds between attempts. It is short because a branch holds row locks."""


@dataclass(slots=True, eq=False)
class Branch:
    """One participant's part of a transaction.

    ``preparing`` and ``deciding`` count its methods that are running. ``voted_at`` and ``decided_at`` are the numbers
    of its first vote and its first decision, in one sequence for all branches.
    """

    key: _Key
    id: TransactionId
    name: Name
    due: float
    delay: float = _FIRST_DELAY
    may_be_prepared: bool = False
    is_disconnected: Callable[[], bool] | None = None
    preparing: int = 0
    deciding: int = 0
    decision: Decision | None = None
    voted_at: float = inf
    decided_at: float = inf
    was_scanned: bool = False
    was_executed: bool = False
    """Whether a decision has succeeded while a ``prepare`` was running."""
    was_queued: bool = False
    """Whether its only decision so far has overtaken its ``prepare``, and has run during another's vote."""
    held_since: float = inf

    @property
    def is_overdue(self) -> bool:
        """Whether it has outlasted enough attempts for a warning."""
        return self.delay >= _MAX_DELAY

    @property
    def has_voted(self) -> bool:
        """Whether a ``prepare`` has returned a vote other than no."""
        return self.voted_at < inf

    @property
    def may_be_finished(self) -> bool:
        """Whether a decision may find nothing to do, because an earlier one or a failed ``prepare`` has done it."""
        return (self.decided_at < inf and not self.was_queued) or not self.has_voted


def _votes_overlap(one: Branch, other: Branch | None) -> bool:
    """Return whether both branches have had a vote and no decision at the same time."""
    return other is not None and max(one.voted_at, other.voted_at) < min(one.decided_at, other.decided_at)


def decision_of(identity: TransactionId, state: TransactionState) -> Decision | None:
    """Return the decision that a coordinator's response proves, or None."""
    if state in (PRESUMED_ABORTED, FORGOTTEN):
        # A manual transaction is in no log, and may still commit.
        return None if is_manual(identity) else Abort(identity, "presumed aborted")
    if state.kind is StateKind.ABORTING and is_manual(identity) and not is_abort_of_all(state):
        return None  # the program may still send Commit to the others
    if state.kind.commits:
        return Commit(identity)
    return Abort(identity, state.details or "aborted") if state.kind.aborts else None


class Branches:
    """The branches of one service. ``dropped`` counts those that have exceeded :data:`MAX_BRANCHES`."""

    def __init__(self) -> None:
        self.unfinished: OrderedDict[_Key, Branch] = OrderedDict()
        """The aborted branches come first, so that a search for obstacles can leave them out."""
        self.dropped = 0
        self._committed: OrderedDict[_Key, bool] = OrderedDict()  # hot path: a BoundedDict costs a call for each
        self._ended_in_scan: set[_Key] | None = None
        self._events = 0
        self._concurrent: BoundedDict[Name, None] = BoundedDict(_RETAINED)
        """The participants that were found to hold two votes at once."""
        self._last_id: TransactionId | None = None
        self._last_text = ""

    def _text_of(self, identity: TransactionId) -> str:
        """Return what identifies a transaction. Hot path: a text hashes fast, and a request's targets share it."""
        node = identity.coordinator
        self._last_id = identity
        self._last_text = "/".join(
            (identity.id, str(identity.created_at), str(len(node.key)), node.key, node.namespace)
        )
        return self._last_text

    # --- requests --------------------------------------------------------------------------------
    # Hot path: these run for each target of a broadcast, and a keyword argument makes a call slower.

    def begin_prepare(self, name: Name, message: Prepare, now: float, is_orbit_rs: bool) -> Branch | TransactionVote:
        """Return the branch for which to call ``prepare``, or the vote if the transaction is already decided."""
        identity = message.transaction_id
        text = self._last_text if identity is self._last_id else self._text_of(identity)
        key = text, name
        is_committed = self._committed.get(key)
        branch = self.unfinished.get(key)
        is_repeated = branch is not None or is_committed is not None
        if is_repeated and not is_committed and is_manual(identity) and not is_orbit_rs:
            self._committed.pop(key, None)
            if branch is not None:
                branch = self._begin_attempt(branch)
        elif is_committed is False:
            return TransactionVote.no("the transaction has been aborted")
        if is_committed and identity.log_id:
            return TransactionVote.yes()
        due = now + message.timeout + _FIRST_DELAY
        if identity.number >= SHARED_NUMBERS and is_shared(identity):  # hot path: the comparison saves the call
            due = now + SHARED_QUERY_INTERVAL
        if branch is None:
            branch = Branch(key, identity, name, due)
            # A program may use the ID of a manual commit again. Only its participant can tell that from a duplicate.
            if not is_committed:
                self.unfinished[key] = branch
            if len(self.unfinished) > MAX_BRANCHES:
                self.unfinished.popitem(last=False)
                self.dropped += 1
        branch.due = due
        branch.preparing += 1
        return branch

    def _begin_attempt(self, branch: Branch) -> Branch:
        """Return the branch for a manual transaction's next attempt, which no abort of an earlier one can undo."""
        key = branch.key
        branch.decision, branch.voted_at, branch.decided_at, branch.was_executed = None, inf, inf, False
        branch.was_queued, branch.held_since = False, inf
        self.unfinished.move_to_end(key)
        if branch.preparing:
            return branch
        # A query in flight holds the old object, so its response is ignored.
        successor = self.unfinished[key] = Branch(
            key, branch.id, branch.name, branch.due, branch.delay, branch.may_be_prepared, branch.is_disconnected
        )
        return successor

    def end_prepare(self, branch: Branch, *, has_vote: bool, voted_no: bool) -> Decision | None:
        """Record the end of ``prepare``. Return a decision that has overtaken it, which must be executed again."""
        branch.preparing -= 1
        if voted_no:
            branch.due = -inf  # a no voter gets no Abort, but another copy of the Prepare may prepare, or has done so
        else:
            branch.may_be_prepared = True
            if has_vote and branch.voted_at == inf:
                branch.voted_at = self._events = self._events + 1
        if branch.preparing:
            return None
        if not branch.may_be_prepared:
            self.end(branch)
            return None
        return branch.decision

    def outcome(self, name: Name, identity: TransactionId) -> bool | None:
        """Return whether the decision that a participant has received is Commit, or None if none is retained."""
        key = self._text_of(identity), name
        branch = self.unfinished.get(key)
        if branch is not None and branch.decision is not None:
            return isinstance(branch.decision, Commit)
        return self._committed.get(key)

    def adopt(self, name: Name, identity: TransactionId) -> None:
        """Add a branch for a decision that will not be resent, if there is none and the limit allows it."""
        key = self._text_of(identity), name
        if key not in self.unfinished and len(self.unfinished) < MAX_BRANCHES:
            self.unfinished[key] = Branch(key, identity, name, -inf)

    def begin_decision(self, name: Name, decision: Decision, is_orbit_rs: bool) -> Branch | None:
        """Record the start of ``commit`` or ``abort``. Return its branch, if there is one."""
        identity = decision.transaction_id
        text = self._last_text if identity is self._last_id else self._text_of(identity)
        key = text, name
        branch = self.unfinished.get(key)
        commits = isinstance(decision, Commit)
        if branch is None and commits and not identity.log_id and not is_orbit_rs:
            return None  # a Commit that comes before its Prepare is not retained
        if len(name[1]) <= _MAX_KEY:
            self._committed.setdefault(key, commits)
            if len(self._committed) > _RETAINED:
                self._committed.popitem(last=False)
        if branch is None:
            return None
        if branch.decision is None and commits:  # hot path: it keeps its position
            branch.decision = decision
        else:
            self.record_decision(branch, decision)
        if branch.decided_at == inf:
            branch.decided_at = self._events = self._events + 1
        else:
            branch.was_queued = False
        branch.deciding += 1
        return branch

    def record_decision(self, branch: Branch, decision: Decision) -> None:
        """Set the decision of an unfinished branch, without executing it."""
        branch.decision = decision
        self.unfinished.move_to_end(branch.key, last=isinstance(decision, Commit))

    def end_decision(self, branch: Branch, clock: Callable[[], float], is_final: bool) -> None:
        """Record the end of ``commit`` or ``abort``. Unless it is final, it is repeated when the branch is due."""
        branch.deciding -= 1
        if is_final:
            self.end(branch)
        else:
            branch.due = clock() + branch.delay

    def refused(self, name: Name, decision: Decision) -> None:
        """Record that a participant can never execute a decision."""
        key = self._text_of(decision.transaction_id), name
        if self._committed.get(key) is isinstance(decision, Commit):
            del self._committed[key]
        branch = self.unfinished.get(key)
        if branch is not None and not branch.preparing:
            self.end(branch)

    def end(self, branch: Branch) -> None:
        """Discard a branch that has finished."""
        if self.unfinished.get(branch.key) is branch:
            del self.unfinished[branch.key]
            if self._ended_in_scan is not None:
                self._ended_in_scan.add(branch.key)

    # --- recovery --------------------------------------------------------------------------------

    def is_waiting(self, branch: Branch) -> bool:
        """Return whether a branch is unfinished, and none of its methods is running."""
        return not branch.preparing and not branch.deciding and self.unfinished.get(branch.key) is branch

    def find(self, name: Name, identity: TransactionId) -> Branch | None:
        """Return a participant's unfinished branch of a transaction, or None."""
        return self.unfinished.get((self._text_of(identity), name))

    def undecided_vote(self, name: Name) -> Branch | None:
        """Return a participant's branch that has a vote and no decision, or None."""
        for branch in reversed(self.unfinished.values()):
            if isinstance(branch.decision, Abort):
                break
            if branch.name == name and branch.has_voted and branch.decision is None:
                return branch
        return None

    def is_concurrent(self, name: Name) -> bool:
        """Return whether :meth:`obstacles` has found that a participant holds several votes at once."""
        return name in self._concurrent

    def obstacles(self, name: Name, decision: Decision) -> list[Branch]:
        """Return the participant's other branches that a decision could end by mistake.

        Those that are still preparing count only for an Abort. One that a Commit ends early has probably waited for
        that Commit's locks, and has done nothing yet.
        """
        if self.is_concurrent(name):
            return []
        own = self.find(name, decision.transaction_id)
        last_voter, found = own, []
        for other in reversed(self.unfinished.values()):
            if isinstance(other.decision, Abort):
                break
            if other.name != name or other is own:
                continue
            if other.has_voted:
                if _votes_overlap(other, own) or _votes_overlap(other, last_voter):
                    self._concurrent[name] = None
                    return []
                last_voter = other
            if isinstance(decision, Abort):
                is_open = other.has_voted or other.preparing > 0
            else:
                is_open = other.has_voted and other.decision is None
            if is_open:
                found.append(other)
        return found

    def in_doubt(self) -> list[Branch]:
        """Return the branches that may be prepared."""
        return [branch for branch in self.unfinished.values() if branch.may_be_prepared]

    def due(self, now: float) -> list[Branch]:
        """Return the branches that need a query or another attempt at their decision, the longest waiting first."""
        found = []
        for branch in self.unfinished.values():
            is_due = branch.due <= now or (branch.is_disconnected is not None and branch.is_disconnected())
            if is_due and self.is_waiting(branch):
                found.append(branch)
        return sorted(found, key=attrgetter("due"))

    def postpone(self, branch: Branch, now: float) -> None:
        """Record an attempt, and schedule the next one."""
        branch.is_disconnected = None
        if is_shared(branch.id):  # no backoff, so the delay only measures how long it has waited
            branch.due = now + SHARED_QUERY_INTERVAL
            branch.delay = min(branch.delay + SHARED_QUERY_INTERVAL, _MAX_DELAY)
        else:
            branch.due = now + branch.delay
            branch.delay = min(2 * branch.delay, _MAX_DELAY)

    def begin_scan(self) -> None:
        """Record the start of a scan. Its result may list branches that end meanwhile."""
        self._ended_in_scan = set()

    def cancel_scan(self) -> None:
        """Record that a scan has no result."""
        self._ended_in_scan = None

    def end_scan(self, prepared: Iterable[tuple[TransactionId, Name]], now: float) -> None:
        """Add the branches that the database holds, and end those that an operator has finished there."""
        ended, self._ended_in_scan = self._ended_in_scan or set(), None
        found: dict[_Key, TransactionId] = {(self._text_of(identity), name): identity for identity, name in prepared}
        for branch in list(self.unfinished.values()):
            if branch.key in found:
                branch.was_scanned = branch.may_be_prepared = True
            elif branch.was_scanned and self.is_waiting(branch):
                self.end(branch)
        for key, identity in found.items():
            if key in self.unfinished or key in ended or len(self.unfinished) >= MAX_BRANCHES:
                continue
            branch = self.unfinished[key] = Branch(key, identity, key[1], now, may_be_prepared=True, was_scanned=True)
            if key in self._committed:
                self.record_decision(branch, Commit(identity) if self._committed[key] else Abort(identity, "aborted"))
