"""One transaction at its coordinator: where it is, what takes it on, and whom it waits for."""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

from orbit_net._base.public import set_module
from orbit_net._cluster.transactions.core.messages import Abort, Commit, Prepare, StateKind, TransactionState
from orbit_net._cluster.transactions.core.step import News, Outgoing
from orbit_net._cluster.transactions.transaction_id import as_text
from orbit_net.errors import TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._cluster.transactions.core.messages import TransactionOperation
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


@set_module("orbit_net.transactions")
class Phase(Enum):
    """Where a transaction is."""

    __hash__ = object.__hash__  # that of Enum is a Python function, and tables are looked into all the time

    ACTIVE = "active"
    QUEUED = "waiting for its turn"
    PREPARING = "preparing"
    COMMITTING = "committing"
    ABORTING = "aborting"
    COMMITTED = "committed"
    ABORTED = "aborted"


class Event(Enum):
    """What takes a transaction on."""

    __hash__ = object.__hash__  # likewise

    ASKED = "its owner wants it committed"
    FIRST = "it is its turn"
    DROPPED = "its owner wants it aborted"
    LATE = "its time is up"
    VETOED = "a participant cannot commit, or cannot be reached"
    AGREED = "all have voted yes"
    DONE = "all have acknowledged"


# An absent key is an order that cannot be. There is no way from COMMITTING but to COMMITTED.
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
    (Phase.COMMITTING, Event.DONE): Phase.COMMITTED,
    (Phase.ABORTING, Event.DONE): Phase.ABORTED,
}

_STATES: Mapping[Phase, StateKind] = {
    Phase.ACTIVE: StateKind.PREPARING,
    Phase.QUEUED: StateKind.PREPARING,
    Phase.PREPARING: StateKind.PREPARING,
    Phase.COMMITTING: StateKind.COMMITTING,
    Phase.ABORTING: StateKind.ABORTING,
    Phase.COMMITTED: StateKind.COMMITTED,
    Phase.ABORTED: StateKind.ABORTED,
}


class Transaction:
    """One transaction. ``waiting`` are those whose vote or acknowledgement is missing; names are in text form.

    ``homes`` are the nodes of those whose yes came as a message of its own.

    Invariant: ``waiting`` is a part of ``participants``, and empty only in ACTIVE, QUEUED, COMMITTED and ABORTED.
    """

    __slots__ = (
        "changed",
        "deadline",
        "delay",
        "failure",
        "homes",
        "id",
        "operations",
        "participants",
        "phase",
        "reason",
        "refusals",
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
        self.participants: dict[AddressableReference, AddressableReference] = {}
        self.waiting: dict[AddressableReference, AddressableReference] = {}
        self.vetoes: set[AddressableReference] = set()
        self.uncertain: tuple[AddressableReference, ...] = ()
        self.refusals: dict[AddressableReference, str] = {}
        self.failure = ""
        self.reason = ""
        self.timed_out = False
        self.retryable = False
        self.states: dict[AddressableReference, str] = {}
        self.homes: dict[AddressableReference, NodeId] = {}

    def enter(self, event: Event, now: float) -> None:
        """Go where the table says. Raises :class:`TransactionRefused` for an order that cannot be."""
        following = _NEXT.get((self.phase, event))
        if following is None:
            raise TransactionRefused(f"the transaction {self.id} is {self.phase.value}; it is too late: {event.value}")
        self.phase = following
        self.changed = now

    def add(self, operation: TransactionOperation) -> None:
        """Add an operation. Raises :class:`TransactionRefused` for a known id, and two actors that are one by text."""
        if operation.operation_id in self.operations:
            raise TransactionRefused(f"the operation {operation.operation_id!r} is there already")
        name = as_text(operation.target_actor)
        known = self.participants.setdefault(name, operation.target_actor)
        if known != operation.target_actor:
            both = f"{known.key!r} and {operation.target_actor.key!r} of {name.addressable_type}"
            text = f"{both} are the same in a transaction"
            raise TransactionRefused(f"{text}: both are {str(name.key)!r}")
        self.operations[operation.operation_id] = operation

    def agree(self, name: AddressableReference, state: str | None, home: NodeId | None) -> None:
        """Count the yes of a participant, with the state that was read, and the node that it came from if known."""
        self.waiting.pop(name, None)
        if state is not None:
            self.states[self.participants[name]] = state
        if home is not None:
            self.homes[name] = home

    @property
    def state(self) -> TransactionState:
        """How it stands, for others."""
        # Before everything else: some have committed and others never will, which only a person can put right.
        if self.failure:
            return TransactionState(StateKind.FAILED, self.failure)
        if self.timed_out:
            return TransactionState(StateKind.TIMED_OUT, self.reason)
        return TransactionState(_STATES[self.phase], self.reason or None)

    @property
    def due(self) -> float:
        """When something has to be done for it, if nothing happens before."""
        return min(self.deadline, self.resend) if self.phase is Phase.PREPARING else self.resend

    def message(self) -> Prepare | Commit | Abort:
        """Return what those that it waits for are told."""
        if self.phase is Phase.PREPARING:
            return Prepare(self.id, tuple(self.operations.values()), self.timeout)
        return Commit(self.id) if self.phase is Phase.COMMITTING else Abort(self.id, self.reason)

    def outgoing(self) -> Outgoing:
        """Return the message to all that it waits for."""
        return Outgoing(self.message(), tuple(self.waiting.values()))

    def news(self, *, final: bool) -> News:
        """Return what its owner is told."""
        return News(self.id, self.state, final, self.retryable, self.states)

    def __repr__(self) -> str:
        return f"<Transaction {self.id} {self.phase.value}, {len(self.waiting)} of {len(self.participants)} missing>"
