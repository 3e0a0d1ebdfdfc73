"""What must survive a crash: the records of coordinators and of participants."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, TypeAlias

from orbit_net._base.deprecation import warn_deprecated
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


@dataclass(frozen=True, slots=True)
class Decided:
    """Coordinator: the transaction commits, and these have to be told. There is no record of one that aborts."""

    transaction_id: TransactionId
    participants: tuple[AddressableReference, ...]


@dataclass(frozen=True, slots=True)
class Finished:
    """Coordinator: all have committed; the log can forget the transaction."""

    transaction_id: TransactionId


@dataclass(frozen=True, slots=True)
class Failed:
    """Coordinator: some have committed, and others say that they never will. Kept for a person to look at."""

    transaction_id: TransactionId
    reason: str


@dataclass(frozen=True, slots=True)
class Opened:
    """Coordinator: the log is opened for the ``times``-th time."""

    times: int


DecisionRecord: TypeAlias = Decided | Finished | Failed | Opened


@dataclass(frozen=True, slots=True)
class Voted:
    """Participant: it has voted yes; ``state`` is what the actor has if it commits, None if it only reads."""

    actor: AddressableReference
    transaction_id: TransactionId
    state: Any


@dataclass(frozen=True, slots=True)
class Applied:
    """Participant: the transaction is committed here, and its state is the actor's."""

    actor: AddressableReference
    transaction_id: TransactionId


@dataclass(frozen=True, slots=True)
class Undone:
    """Participant: the transaction is aborted here; what was voted for is dropped."""

    actor: AddressableReference
    transaction_id: TransactionId


@dataclass(frozen=True, slots=True)
class Pruned:
    """Participant: what a log of ``coordinator`` had applied up to a place is forgotten; nothing before is new."""

    coordinator: NodeId
    log_id: int
    horizon: int


VoteRecord: TypeAlias = Voted | Applied | Undone | Pruned


@dataclass(frozen=True, slots=True)
class Kept:
    """Participant, in a checkpoint: the state of an actor."""

    actor: AddressableReference
    state: Any


@dataclass(frozen=True, slots=True)
class Known:
    """Participant, in a checkpoint: the transaction is applied here."""

    actor: AddressableReference
    transaction_id: TransactionId


KeptRecord: TypeAlias = VoteRecord | Kept | Known


@set_module("orbit_net.transactions")
@dataclass(frozen=True)
class StoredDecisions:
    """What a log holds: the decisions that are not finished.

    ``log_id`` is random, and another for every log; ``opened`` how often it was opened, this time included.
    """

    log_id: int
    opened: int = 1
    decisions: Sequence[Decided | Failed] = ()

    # Also readable as a sequence of decisions, for callers that expect a list from DecisionLog.load().

    def __len__(self) -> int:
        return len(self.decisions)

    def __getitem__(self, index: int) -> Decided | Failed:
        return self.decisions[index]

    def __iter__(self) -> Iterator[Decided | Failed]:
        return iter(self.decisions)


def stored_decisions(loaded: StoredDecisions | Iterable[Decided | Failed]) -> StoredDecisions:
    """Return the result of a log's ``load()`` as :class:`StoredDecisions`.

    A log that returns only its decisions has no ID. With ID 0, participants order its transactions by creation time.
    """
    if isinstance(loaded, StoredDecisions):
        return loaded
    warn_deprecated("a plain sequence of decisions", "StoredDecisions")
    return StoredDecisions(0, decisions=tuple(loaded))


@set_module("orbit_net.transactions")
@dataclass(frozen=True)
class Stored:
    """What a log holds: states as JSON, votes without an end, what was applied, and what is too old to be new.

    ``horizons`` are by coordinator and log of the coordinator.
    """

    states: Mapping[AddressableReference, str] = field(default_factory=dict)
    votes: Sequence[Voted] = ()
    applied: Sequence[tuple[AddressableReference, TransactionId]] = ()
    horizons: Mapping[tuple[NodeId, int], int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        # A key that is only a coordinator stands for its log without an ID.
        given: Mapping[Any, int] = self.horizons
        if not all(isinstance(key, tuple) for key in given):
            warn_deprecated("Stored.horizons keyed by coordinator", "(coordinator, log_id)")
            horizons = {key if isinstance(key, tuple) else (key, 0): horizon for key, horizon in given.items()}
            object.__setattr__(self, "horizons", horizons)
