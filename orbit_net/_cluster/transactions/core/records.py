"""The log records of two-phase commit coordinators and participants."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, ClassVar, TypeAlias

from orbit_net._base.deprecation import warn_deprecated
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId


@dataclass(frozen=True, slots=True)
class Decided:
    """A coordinator's commit decision, with the participants to notify. Aborts are not logged."""

    transaction_id: TransactionId
    participants: tuple[AddressableReference, ...]


@dataclass(frozen=True, slots=True)
class Finished:
    """A coordinator's record that all participants have committed, so the decision can be discarded."""

    transaction_id: TransactionId


@dataclass(frozen=True, slots=True)
class Failed:
    """A coordinator's record of a commit that some participants refused. It stays until a :class:`Finished`."""

    transaction_id: TransactionId
    reason: str


@dataclass(frozen=True, slots=True)
class Opened:
    """A coordinator's record of how many times its log has been opened."""

    times: int


DecisionRecord: TypeAlias = Decided | Finished | Failed | Opened


@dataclass(frozen=True, slots=True)
class Voted:
    """A participant's yes vote. ``state`` is the actor's state after a commit, or None for a read."""

    actor: AddressableReference
    transaction_id: TransactionId
    state: Any


@dataclass(frozen=True, slots=True)
class Applied:
    """A participant's log record of a committed transaction: the prepared state becomes the actor's state."""

    actor: AddressableReference
    transaction_id: TransactionId


@dataclass(frozen=True, slots=True)
class Undone:
    """A participant's record of an abort: the prepared state is discarded."""

    actor: AddressableReference
    transaction_id: TransactionId


@dataclass(frozen=True, slots=True)
class Pruned:
    """A participant's record that it has pruned the history of a coordinator's log up to ``horizon``."""

    coordinator: NodeId
    log_id: int
    horizon: int


VoteRecord: TypeAlias = Voted | Applied | Undone | Pruned


@dataclass(frozen=True, slots=True)
class Kept:
    """A participant's checkpoint record of an actor's state."""

    actor: AddressableReference
    state: Any


@dataclass(frozen=True, slots=True)
class Known:
    """A participant's checkpoint record of a committed transaction."""

    actor: AddressableReference
    transaction_id: TransactionId


KeptRecord: TypeAlias = VoteRecord | Kept | Known


@dataclass(frozen=True, slots=True)
class LogHistory:
    """The finished transactions that a decision log can still report; see :mod:`.commits`.

    Without a ``horizon``, any commit of an earlier opening may be missing. ``is_migrated`` is whether this opening has
    converted a log of format 1.
    """

    commits: Sequence[TransactionId] = ()
    horizon: int | None = None
    is_migrated: bool = False


@set_module("orbit_net.transactions")
@dataclass(frozen=True)
class StoredDecisions:
    """The contents of a two-phase commit coordinator's log.

    It has the commit decisions that are not yet acknowledged, and those that a participant could not apply. ``log_id``
    is the log's random ID, and ``opened`` is how often the log has been opened, including this time.
    """

    log_id: int
    opened: int = 1
    decisions: Sequence[Decided | Failed] = ()

    _history: ClassVar[LogHistory] = LogHistory()  # no argument: only the built-in logs set it, by with_history()

    # Also readable as a sequence of decisions, for callers that expect a list from DecisionLog.load().

    def __len__(self) -> int:
        return len(self.decisions)

    def __getitem__(self, index: int) -> Decided | Failed:
        return self.decisions[index]

    def __iter__(self) -> Iterator[Decided | Failed]:
        return iter(self.decisions)


def with_history(stored: StoredDecisions, history: LogHistory) -> StoredDecisions:
    """Attach a log's history to its contents, and return those."""
    object.__setattr__(stored, "_history", history)
    return stored


def history_of(stored: StoredDecisions) -> LogHistory:
    """Return the history of a built-in log, or an empty one."""
    return stored._history  # noqa: SLF001 - not public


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
    """The contents of the transaction participants' log: actor states as JSON, in-doubt votes and recent commits.

    Old commits are dropped from this history. ``horizons`` has the sequence number of the newest dropped transaction
    for each coordinator and ID of that coordinator's log.
    """

    states: Mapping[AddressableReference, str] = field(default_factory=dict)
    votes: Sequence[Voted] = ()
    applied: Sequence[tuple[AddressableReference, TransactionId]] = ()
    horizons: Mapping[tuple[NodeId, int], int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        # A key of `horizons` is a tuple (coordinator, log_id). The deprecated form is the coordinator's NodeId alone.
        # It is converted to (coordinator, 0), where 0 stands for a decision log that has no ID.
        given: Mapping[Any, int] = self.horizons
        if not all(isinstance(key, tuple) for key in given):
            warn_deprecated("Stored.horizons keyed by coordinator", "(coordinator, log_id)")
            horizons = {key if isinstance(key, tuple) else (key, 0): horizon for key, horizon in given.items()}
            object.__setattr__(self, "horizons", horizons)
