"""The log records of two-phase commit coordinators and participants."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._transports.transactions.transaction_id import TransactionId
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


REMOVED: Final = ""
"""In place of the JSON of a prepared state: a commit removes the actor's state."""


@dataclass(frozen=True, slots=True)
class Voted:
    """A participant's yes vote. ``state`` is the actor's state after a commit, REMOVED, or None for a read."""

    actor: AddressableReference
    transaction_id: TransactionId
    state: Any


def store_state(states: dict[AddressableReference, str], actor: AddressableReference, prepared: str | None) -> None:
    """Commit the ``state`` of a vote."""
    if prepared == REMOVED:
        states.pop(actor, None)
    elif prepared is not None:
        states[actor] = prepared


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
    converted a log of format 1. ``runs`` has the IDs of the log's runs by opening; see :mod:`.runs`.
    """

    commits: Sequence[TransactionId] = ()
    horizon: int | None = None
    is_migrated: bool = False
    runs: Mapping[int, int] = field(default_factory=dict, hash=False)


@set_module("orbit_net.transactions")
@dataclass(frozen=True)
class StoredDecisions:
    """The contents of a two-phase commit coordinator's log.

    It has the commit decisions that are not yet acknowledged, and those that a participant could not apply. ``log_id``
    is the log's random ID, and ``opened`` is how often the log has been opened, including this time. Only the
    built-in logs have a ``history`` of finished commits.
    """

    log_id: int
    opened: int = 1
    decisions: Sequence[Decided | Failed] = ()
    history: LogHistory = field(default=LogHistory(), kw_only=True, repr=False, compare=False)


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
