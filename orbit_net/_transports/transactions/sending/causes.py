"""Why a message to a participant has failed, as far as that changes what its coordinator does."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net.errors import TransactionRefused
from orbit_net.proto.orbit.transactions import TransactionMessageResponseCause as Cause

if TYPE_CHECKING:
    from orbit_net.model import AddressableReference, NodeId


class NoParticipant(TransactionRefused):
    """A node has no participant for an actor."""

    @classmethod
    def of(cls, actor: AddressableReference, node: NodeId) -> NoParticipant:
        """Return the error for an actor."""
        return cls(f"there is no transaction participant {actor} on {node}")


def mark_cause(error: TransactionRefused, cause: Cause) -> None:
    """Keep the cause that a node has sent with a failure. Programs see the error, so it keeps its class."""
    vars(error)["_cause"] = cause


def cause_of(error: TransactionRefused) -> Cause:
    """Return the cause of a failure that an actor's node has reported. Orbit-RS reports none."""
    cause: Cause = vars(error).get("_cause", Cause.UNSPECIFIED)
    return cause
