"""One situation, one type: what a caller catches when a node is away or slow."""

import copy
import pickle

import pytest
from grpclib.exceptions import GRPCError

from orbit_net.errors import (
    ClusterError,
    ConfigurationError,
    DeadlineExceeded,
    InternalError,
    NetworkError,
    OrbitError,
    OrbitTimeout,
    RpcError,
    Unavailable,
)
from orbit_net.status import Status


@pytest.mark.parametrize("status", [status for status in Status if status is not Status.OK])
def test_the_class_follows_the_status(status):
    """UNAVAILABLE is a NetworkError, DEADLINE_EXCEEDED a timeout, and every one an RpcError."""
    error = RpcError(status, "no", b"why", trailing_metadata={"a": "b"})
    assert isinstance(error, RpcError)
    assert isinstance(error, GRPCError)
    assert isinstance(error, NetworkError) == (status is Status.UNAVAILABLE)
    assert isinstance(error, OrbitTimeout) == isinstance(error, TimeoutError) == (status is Status.DEADLINE_EXCEEDED)
    assert error.retryable == (status in (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.RESOURCE_EXHAUSTED))
    assert str(error) == f"{status.name}: no"


@pytest.mark.parametrize("status", [Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.INTERNAL])
@pytest.mark.parametrize("again", [copy.copy, lambda error: pickle.loads(pickle.dumps(error))])
def test_copies(status, again):
    """Copied or pickled, it is the same error."""
    error = RpcError(status=status, message="no", details=b"why", trailing_metadata={"a": "b"})
    copied = again(error)
    assert type(copied) is type(error)
    assert copied.args == (status, "no", b"why")
    assert (copied.status, copied.message, copied.details) == (status, "no", b"why")
    assert copied.trailing_metadata == {"a": "b"}
    assert copied.retryable == error.retryable


def test_classes_of_a_users_own():
    """A subclass stays what it is."""

    class Mine(RpcError):
        pass

    assert type(Mine(Status.UNAVAILABLE)) is Mine
    assert type(Unavailable(Status.UNAVAILABLE)) is Unavailable
    assert type(DeadlineExceeded(Status.DEADLINE_EXCEEDED, "late")) is DeadlineExceeded


@pytest.mark.parametrize(
    ("make", "kind"),
    [
        (OrbitError.network, NetworkError),
        (OrbitError.timeout, OrbitTimeout),
        (OrbitError.cluster, ClusterError),
        (OrbitError.internal, InternalError),
        (OrbitError.configuration, ConfigurationError),
    ],
)
def test_kinds_by_name(make, kind):
    """Each kind of the tree's first row that a program raises itself has a maker."""
    error = make("Connection failed")
    assert type(error) is kind
    assert str(error) == "Connection failed"
