"""Error classes, and their compatibility with the exceptions of Python and grpclib."""

import asyncio
import copy
import pickle

import grpclib.exceptions
import pytest
from grpclib.exceptions import GRPCError

from orbit_net import errors
from orbit_net._rpc.http2.metadata import encode_metadata
from orbit_net.client import Channel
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
from orbit_net.server import current_call
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.echo import Echo, EchoStub, RawCodec
from support.etcd_server import free_ports


@pytest.mark.parametrize("status", [status for status in Status if status is not Status.OK])
def test_rpc_error_class_and_retryability_follow_from_its_status(status):
    error = RpcError(status, "no", b"why", trailing_metadata={"a": "b"})
    assert isinstance(error, RpcError)
    assert isinstance(error, GRPCError)
    assert isinstance(error, NetworkError) == (status is Status.UNAVAILABLE)
    assert isinstance(error, OrbitTimeout) == isinstance(error, TimeoutError) == (status is Status.DEADLINE_EXCEEDED)
    assert error.retryable == (status in (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.RESOURCE_EXHAUSTED))
    assert str(error) == f"{status.name}: no"


@pytest.mark.parametrize("status", [Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.INTERNAL])
@pytest.mark.parametrize("again", [copy.copy, lambda error: pickle.loads(pickle.dumps(error))])
def test_rpc_error_survives_copying_and_pickling(status, again):
    error = RpcError(status=status, message="no", details=b"why", trailing_metadata={"a": "b"})
    copied = again(error)
    assert type(copied) is type(error)
    assert copied.args == (status, "no", b"why")
    assert (copied.status, copied.message, copied.details) == (status, "no", b"why")
    assert copied.trailing_metadata == {"a": "b"}
    assert copied.retryable == error.retryable


def test_rpc_error_subclass_keeps_its_class_whatever_the_status():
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
def test_orbit_error_factory_methods_return_the_matching_subclass(make, kind):
    error = make("Connection failed")
    assert type(error) is kind
    assert str(error) == "Connection failed"


@pytest.mark.parametrize(
    ("error", "kinds"),
    [
        (RpcError(Status.DEADLINE_EXCEEDED, "late"), (TimeoutError, asyncio.TimeoutError)),
        (RpcError(Status.UNAVAILABLE, "gone"), (ConnectionError, OSError, grpclib.exceptions.StreamTerminatedError)),
        (errors.ConnectionRefused(Status.UNAVAILABLE, "refused"), (ConnectionRefusedError, errors.Unavailable)),
        (errors.CallReset(Status.CANCELLED, "reset"), (grpclib.exceptions.StreamTerminatedError, RpcError)),
        (errors.ConnectError("refused"), (ConnectionError, OSError)),
        (errors.ConnectionLost("reset"), (ConnectionError, grpclib.exceptions.StreamTerminatedError)),
        (errors.LocalProtocolError("twice"), (grpclib.exceptions.ProtocolError,)),
        (errors.MessageTypeError("A", "B"), (TypeError,)),
        (errors.ConfigurationError("no"), (ValueError,)),
    ],
    ids=lambda value: type(value).__name__,
)
def test_errors_are_instances_of_the_matching_builtin_and_grpclib_errors(error, kinds):
    assert all(isinstance(error, kind) for kind in kinds)
    assert str(error)
    assert error.args


@pytest.mark.parametrize("metadata", [{"bad key": "x"}, {"key": 5}, {"te": "x"}, 5 * [1]])
def test_invalid_metadata_raises_both_value_error_and_type_error(metadata):
    with pytest.raises(ValueError, match="metadata") as raised:
        encode_metadata(metadata)
    assert isinstance(raised.value, TypeError)


@pytest.mark.anyio
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_call_to_a_closed_port_raises_connection_refused_error(host):
    [port] = free_ports(1)
    async with Channel(f"{host}:{port}", codec=RawCodec()) as channel:
        with pytest.raises(ConnectionRefusedError, match=str(port)) as raised:
            await EchoStub(channel).unary(b"x")
    assert raised.value.status is Status.UNAVAILABLE


@pytest.mark.anyio
async def test_only_a_reset_call_raises_grpclibs_stream_terminated_error():
    class Rude(Echo):
        async def unary(self, request):
            if request == b"status":
                raise grpclib.exceptions.GRPCError(Status.CANCELLED, "said")
            await current_call().cancel()
            return request

    async with ChannelFor([Rude()], codec=RawCodec()) as channel:
        with pytest.raises(grpclib.exceptions.StreamTerminatedError) as raised:
            await EchoStub(channel).unary(b"x")
        assert isinstance(raised.value, grpclib.exceptions.GRPCError)
        with pytest.raises(grpclib.exceptions.GRPCError, match="said") as raised:
            await EchoStub(channel).unary(b"status")
        assert not isinstance(raised.value, grpclib.exceptions.StreamTerminatedError)
