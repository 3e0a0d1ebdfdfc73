"""The two-phase commit coordinator's state of one transaction, and its table of phase transitions."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING

from orbit_net._base.log.escape import quoted
from orbit_net._transports.transactions.core.effects import News, Outgoing
from orbit_net._transports.transactions.core.messages import Abort, Commit, Prepare, StateKind, TransactionState
from orbit_net._transports.transactions.core.read import is_read
from orbit_net._transports.transactions.transaction_id import as_text
from orbit_net.errors import TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from orbit_net._transports.common.idempotency import IdempotencyKey
    from orbit_net._transports.transactions.core.messages import TransactionOperation
    from orbit_net._transports.transactions.core.read_set import ReadSet
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


class Phase(Enum):
    """The phase of a transaction at its coordinator."""

    __hash__ = object.__hash__  # Enum.__hash__ is a Python function, and this is a hot dict key

    ACTIVE = "active"
    QUEUED = "waiting for its turn"
    PREPARING = "preparing"
    COMMITTING = "committing"
    ABORTING = "aborting"
    COMMITTED = "committed"
    ABORTED = "aborted"
    RECORDING = "recording"
    """Only with a shared log or a Raft group: all votes are yes, and the log has yet to accept the commit."""


class Event(Enum):
    """The events that move a two-phase commit transaction to its next phase at the coordinator."""

    __hash__ = object.__hash__  # as for Phase

    ASKED = "a commit request"
    FIRST = "the start of the prepare phase"
    DROPPED = "an abort request"
    LATE = "a timeout"
    VETOED = "a no vote or an unreachable participant"
    AGREED = "the last yes vote"
    PROPOSED = "the last yes vote, if the log may refuse the commit"
    DONE = "the last acknowledgement"


# A missing key is an invalid transition. COMMITTING can lead only to COMMITTED.
_NEXT: Mapping[tuple[Phase, Event], Phase] = {
    (Phase.ACTIVE, Event.ASKED): Phase.QUEUED,
    (Phase.ACTIVE, Event.DROPPED): Phase.ABORTED,
    (Phase.ACTIVE, Event.LATE): Phase.ABORTED,
    (Phase.QUEUED, Event.FIRST): Phase.PREPARING,
    (Phase.QUEUED, Event.DROPPED): Phase.ABORTED,
    (Phase.QUEUED, Event.LATE): Phase.ABORTED,
    (Phase.PREPARING, Event.DROPPED): Phase.ABORTING,
    (Phase.PREPARING, Event.LATE): Phase.ABORTING,
    (Phase.PREPARING, Event.VETOED): Phase.ABORTING,
    (Phase.PREPARING, Event.AGREED): Phase.COMMITTING,
    (Phase.PREPARING, Event.PROPOSED): Phase.RECORDING,
    (Phase.RECORDING, Event.AGREED): Phase.COMMITTING,
    (Phase.RECORDING, Event.VETOED): Phase.ABORTING,
    (Phase.COMMITTING, Event.DONE): Phase.COMMITTED,
    (Phase.ABORTING, Event.DONE): Phase.ABORTED,
}

_STATES: Mapping[Phase, StateKind] = {
    Phase.ACTIVE: StateKind.PREPARING,
    Phase.QUEUED: StateKind.PREPARING,
    Phase.PREPARING: StateKind.PREPARING,
    Phase.RECORDING: StateKind.PREPARING,
    Phase.COMMITTING: StateKind.COMMITTING,
    Phase.ABORTING: StateKind.ABORTING,
    Phase.COMMITTED: StateKind.COMMITTED,
    Phase.ABORTED: StateKind.ABORTED,
}


@dataclass(slots=True)
class Proposal:
    """A transaction's request to the Raft group that decides it.

    Args:
        epoch: The coordinator's epoch before the first Prepare.
        key: The idempotency key, and ``value`` the JSON of the function's result for its receipt.
        send_by: The time until which it waits for a leader.
        operations: The operations on replicated actors, which are no longer among the transaction's.
        error: What the caller gets in place of the abort.
    """

    epoch: str | None
    key: IdempotencyKey | None
    value: str | None
    send_by: float
    operations: list[TransactionOperation] = field(default_factory=list)
    error: Exception | None = None
    is_submitted: bool = False


class Transaction:
    """One transaction at its coordinator. Actor keys are in text form.

    ``waiting`` has the participants whose vote or acknowledgement is outstanding. It is a subset of ``participants``,
    and empty only in ACTIVE, QUEUED, RECORDING, COMMITTED and ABORTED. ``homes`` has the nodes from which votes arrived
    as separate messages. ``own_reason`` is that of the participant whose deliberate refusal has aborted it.
    ``absent`` has the actors for which the Prepare has found no participant. From the commit on, the actors of a Raft
    group are in ``replicated``, and not among the ``participants``.
    """

    __slots__ = (
        "absent",
        "changed",
        "deadline",
        "delay",
        "failure",
        "homes",
        "id",
        "operations",
        "own_reason",
        "participants",
        "phase",
        "proposal",
        "reads",
        "reason",
        "refusals",
        "replicated",
        "resend",
        "retryable",
        "states",
        "timed_out",
        "timeout",
        "uncertain",
        "vetoes",
        "waiting",
    )

    def __init__(self, identity: TransactionId, *, timeout: float, deadline: float, now: float) -> None:
        self.id = identity
        self.phase = Phase.ACTIVE
        self.timeout = timeout
        self.deadline = deadline
        self.resend = deadline
        self.delay = 0.0
        self.changed = now
        self.operations: dict[str, TransactionOperation] = {}
        self.reads: ReadSet | None = None
        self.proposal: Proposal | None = None
        self.participants: dict[AddressableReference, AddressableReference] = {}
        self.replicated: Mapping[AddressableReference, AddressableReference] = {}
        self.waiting: dict[AddressableReference, AddressableReference] = {}
        self.vetoes: set[AddressableReference] = set()
        self.uncertain: tuple[AddressableReference, ...] = ()
        self.absent: set[AddressableReference] | None = None
        self.refusals: dict[AddressableReference, str] = {}
        self.failure = ""
        self.reason = ""
        self.own_reason: str | None = None
        self.timed_out = False
        self.retryable = False
        self.states: dict[AddressableReference, str] = {}
        self.homes: dict[AddressableReference, NodeId] = {}

    def enter(self, event: Event, now: float) -> None:
        """Make the transition for ``event``. Raises :class:`TransactionRefused` if there is none."""
        following = _NEXT.get((self.phase, event))
        if following is None:
            raise TransactionRefused(f"the transaction {self.id} is {self.phase.value}: too late for {event.value}")
        self.phase = following
        self.changed = now

    def add(self, operation: TransactionOperation) -> None:
        """Add an operation. Raises :class:`TransactionRefused` for a duplicate ID or two keys with the same text."""
        _add(operation, self.operations, self.participants)

    def set_aside(self, proposal: Proposal, replicated_types: Collection[str]) -> None:
        """Move the operations on replicated actors into the proposal for their group."""
        self.proposal = proposal
        for operation in list(self.operations.values()):
            if operation.target_actor.addressable_type in replicated_types:
                proposal.operations.append(self.operations.pop(operation.operation_id))
        names = [name for name in self.participants if name.addressable_type in replicated_types]
        self.replicated = {name: self.participants.pop(name) for name in names}

    def changes(self, actor: AddressableReference) -> bool:
        """Return whether an operation other than a read is for an actor, in any form of its key."""
        given = self.participants.get(as_text(actor))
        if given is None:
            return False
        return any(each.target_actor == given and not is_read(each) for each in self.operations.values())

    def agree(self, name: AddressableReference, state: str | None, home: NodeId | None) -> None:
        """Record a yes vote, with the state that was read and the voter's node, if known."""
        self.waiting.pop(name, None)
        if state is not None:
            self.states[self.participants[name]] = state
        if home is not None:
            self.homes[name] = home

    @property
    def state(self) -> TransactionState:
        """The externally visible state."""
        # A heuristic failure takes precedence, because it needs an operator.
        if self.failure:
            return TransactionState(StateKind.FAILED, self.failure)
        if self.timed_out:
            return TransactionState(StateKind.TIMED_OUT, self.reason)
        return TransactionState(_STATES[self.phase], self.reason or None)

    @property
    def due(self) -> float:
        """The time of the next timeout or resend."""
        return min(self.deadline, self.resend) if self.phase is Phase.PREPARING else self.resend

    def message(self) -> Prepare | Commit | Abort:
        """Return the message of the current phase."""
        if self.phase is Phase.PREPARING:
            return Prepare(self.id, tuple(self.operations.values()), self.timeout)
        return Commit(self.id) if self.phase is Phase.COMMITTING else Abort(self.id, self.reason)

    def outgoing(self) -> Outgoing:
        """Return the current message, addressed to the participants that have not responded."""
        return Outgoing(self.message(), tuple(self.waiting.values()))

    def news(self, *, final: bool) -> News:
        """Return the notification for the committing caller."""
        return News(self.id, self.state, final, self.retryable, self.states)

    def __repr__(self) -> str:
        return f"<Transaction {self.id} {self.phase.value}, {len(self.waiting)} of {len(self.participants)} missing>"


def check_operations(operations: Iterable[TransactionOperation]) -> None:
    """Raise :class:`TransactionRefused` unless one transaction could add all ``operations``."""
    added: dict[str, TransactionOperation] = {}
    actors: dict[AddressableReference, AddressableReference] = {}
    for operation in operations:
        _add(operation, added, actors)


def _add(
    operation: TransactionOperation,
    operations: dict[str, TransactionOperation],
    actors: dict[AddressableReference, AddressableReference],
) -> None:
    if operation.operation_id in operations:
        raise TransactionRefused(f"duplicate operation ID {quoted(operation.operation_id, 200)}")
    actor = operation.target_actor
    name = as_text(actor)
    known = actors.setdefault(name, actor)
    if known is not actor and known != actor:
        text = f"{known.key!r} and {actor.key!r} of {name.addressable_type} are the same in a transaction"
        raise TransactionRefused(f"{text}, which compares actor keys as text: both are {str(name.key)!r}")
    operations[operation.operation_id] = operation
