"""The table of etcd's errors, and what the client does about each. It follows the rules of etcd's own client."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from orbit_net.errors import OrbitError, RpcError
from orbit_net.status import Status


class Remedy(Enum):
    """The client's reaction to a failed request."""

    RETRY = auto()
    """Send it again, to the next endpoint."""
    LOG_IN = auto()
    """Get a new token, then send it again. Without credentials it fails."""
    REFRESH = auto()
    """Get a new token if there are credentials, and send it again in any case: users or roles have changed."""
    NO_TOKEN = auto()
    """Continue without a token: authentication is disabled."""
    FAIL = auto()
    """Raise the error."""


_BY_TEXT: Final = {
    # The texts identify the errors: their statuses differ between versions, and a cancelled watch has only the text.
    "invalid auth token": Remedy.LOG_IN,
    "user name is empty": Remedy.LOG_IN,
    "auth token is not provided": Remedy.LOG_IN,
    "revision of auth store is old": Remedy.REFRESH,
    "authentication is not enabled": Remedy.NO_TOKEN,
    "rpc not supported for learner": Remedy.RETRY,
    "etcdserver: not leader": Remedy.RETRY,
    "etcdserver: not capable": Remedy.RETRY,  # a member that has not learnt the cluster's version yet
    "raft proposal dropped": Remedy.RETRY,
    "context deadline exceeded": Remedy.RETRY,  # the member's own timeout, which some versions send as UNKNOWN
    "database space exceeded": Remedy.FAIL,  # the alarm NOSPACE: all members have it until an operator clears it
}


def remedy_for(error: OrbitError) -> Remedy:
    """Return the reaction to an error."""
    text = str(error)
    for part, remedy in _BY_TEXT.items():
        if part in text:
            return remedy
    # The caller's own cancellation is never an RpcError: CANCELLED comes from a member that shuts down.
    cancelled = isinstance(error, RpcError) and error.status is Status.CANCELLED
    return Remedy.RETRY if error.retryable or cancelled else Remedy.FAIL
