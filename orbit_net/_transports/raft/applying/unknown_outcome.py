"""The error of a proposal that other nodes or the disk may have, when a failure stops this node."""

from __future__ import annotations

from orbit_net.errors import OutcomeUnknown, StorageError


class StorageOutcomeUnknown(OutcomeUnknown, StorageError):
    """The node's storage failed after a proposal was appended, so the cluster may still apply the command."""


def after_sending(failure: Exception) -> OutcomeUnknown:
    """Return the error for a proposal that may be applied although ``failure`` has stopped its node."""
    if isinstance(failure, OutcomeUnknown):
        return failure
    kind = StorageOutcomeUnknown if isinstance(failure, StorageError) else OutcomeUnknown
    error = kind(f"{failure}; the Raft node has stopped, but the cluster may still apply the command")
    error.__cause__ = failure
    return error
