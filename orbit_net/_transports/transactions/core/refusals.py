"""The marks that distinguish a participant's deliberate refusal from any other failure of a Prepare.

A no vote may stand for "sold out", but also for a lock timeout, an outage or a bug. Only the code that has called the
program's own function can tell which, so it marks the vote or the error. The coordinator reports a marked reason as
``TransactionAborted.refusal``. Whatever has no mark is no refusal, as from Orbit-RS.

A second mark shows that a participant's database is down, so that a coordinator can wait for it instead of retrying.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._transports.transactions.core.messages import TransactionVote, VoteKind
from orbit_net.errors import InvocationFailed, TransactionRefused

if TYPE_CHECKING:
    from orbit_net.errors import OrbitError


class OwnRefusal(TransactionRefused):
    """Stands for a :class:`TransactionRefused` of the program's own code, until a vote or a response is made of it."""

    @classmethod
    def of(cls, error: TransactionRefused) -> OwnRefusal:
        """Return the stand-in for an error."""
        return cls(str(error), retryable=error.retryable)


class DatabaseDown(InvocationFailed):
    """A built-in participant cannot reach its database."""


def no_vote(reason: str, *, retryable: bool = False, is_refusal: bool = False) -> TransactionVote:
    """Return a no vote of our own participants. It keeps its mark if a program's participant passes it on."""
    vote = TransactionVote.no(reason, retryable=retryable)
    object.__setattr__(vote, "_is_refusal", is_refusal)
    return vote


def outage_vote(reason: str | None) -> TransactionVote:
    """Return the retryable no vote of a participant whose database is down."""
    vote = TransactionVote(VoteKind.NO, reason, retryable=True)
    object.__setattr__(vote, "_is_outage", True)
    return vote


def is_outage(vote: TransactionVote) -> bool:
    """Return whether a vote is from :func:`outage_vote`."""
    return getattr(vote, "_is_outage", False)


def as_refusal(vote: TransactionVote) -> TransactionVote:
    """Return a copy of a no vote that is marked as a refusal, unless it is from :func:`no_vote`."""
    if hasattr(vote, "_is_refusal"):
        return vote
    marked = TransactionVote(vote.kind, vote.reason, vote.retryable, vote.state)
    object.__setattr__(marked, "_is_refusal", True)
    return marked


def mark_refusal(error: TransactionRefused) -> None:
    """Mark the error that a sender reports for a Prepare. Programs see it, so it keeps its class."""
    error._is_refusal = True  # noqa: SLF001 - declared for this module


def refusal_in(outcome: TransactionVote | OrbitError) -> str | None:
    """Return the participant's own reason if a vote or an error is marked, and otherwise None."""
    if not getattr(outcome, "_is_refusal", False):
        return None
    reason = outcome.reason if isinstance(outcome, TransactionVote) else str(outcome)
    return reason or "refused"
