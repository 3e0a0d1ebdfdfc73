"""Errors are also those of Python and of grpclib, which code written for these catches."""

import asyncio

import grpclib.exceptions
import pytest

from orbit_net import errors
from orbit_net._rpc.http2.metadata import encode_metadata
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.server import current_call
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.echo import Echo, EchoStub, RawCodec
from support.etcd_server import free_ports


@pytest.mark.parametrize(
    ("error", "kinds"),
    [
        (RpcError(Status.DEADLINE_EXCEEDED, "late"), (TimeoutError, asyncio.TimeoutError)),
        (RpcError(Status.UNAVAILABLE, "gone"), (ConnectionError, OSError, grpclib.exceptions.StreamTerminatedError)),
        (errors.Refused(Status.UNAVAILABLE, "refused"), (ConnectionRefusedError, errors.Unavailable)),
        (errors.CallReset(Status.CANCELLED, "reset"), (grpclib.exceptions.StreamTerminatedError, RpcError)),
        (errors.ConnectError("refused"), (ConnectionError, OSError)),
        (errors.ConnectionLost("reset"), (ConnectionError, grpclib.exceptions.StreamTerminatedError)),
        (errors.LocalProtocolError("twice"), (grpclib.exceptions.ProtocolError,)),
        (errors.MessageTypeError("A", "B"), (TypeError,)),
        (errors.ConfigurationError("no"), (ValueError,)),
    ],
    ids=lambda value: type(value).__name__,
)
def test_each_is_what_others_catch(error, kinds):
    """And says the same as before."""
    assert all(isinstance(error, kind) for kind in kinds)
    assert str(error)
    assert error.args


@pytest.mark.parametrize("metadata", [{"bad key": "x"}, {"key": 5}, {"te": "x"}, 5 * [1]])
def test_metadata(metadata):
    """A key or a value that cannot be sent is a ValueError and a TypeError, and names the pair."""
    with pytest.raises(ValueError, match="metadata") as raised:
        encode_metadata(metadata)
    assert isinstance(raised.value, TypeError)


@pytest.mark.anyio
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_a_server_that_is_not_there(host):
    """A call fails with what a socket raises, whether one address or several refuse it; and says which."""
    [port] = free_ports(1)
    async with Channel(f"{host}:{port}", codec=RawCodec()) as channel:
        with pytest.raises(ConnectionRefusedError, match=str(port)) as raised:
            await EchoStub(channel).unary(b"x")
    assert raised.value.status is Status.UNAVAILABLE


@pytest.mark.anyio
async def test_a_call_that_the_server_resets():
    """It is what grpclib calls a terminated stream; one that has a status is not."""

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
