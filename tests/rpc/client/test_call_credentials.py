"""Call credentials, raw metadata and paths, and starting calls from plain functions."""

import threading

import pytest
from grpclib import GRPCError
from grpclib.const import Cardinality

from orbit_net._rpc.client.config.method_table import RawPath
from orbit_net.client import AuthContext, CallCredentials, Channel, Connectivity, RawMetadata
from orbit_net.errors import ConfigurationError, LocalProtocolError, MetadataError, RpcError
from orbit_net.interceptors import BearerToken
from orbit_net.server import current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec, running

pytestmark = pytest.mark.anyio


class Authorization(Echo):
    async def unary(self, request):
        if request:
            raise GRPCError(Status.NOT_FOUND, "gone", request)
        return current_call().metadata["authorization"].encode()


@pytest.mark.parametrize("blocking", [False, True])
async def test_credentials_provider_adds_metadata_and_runs_in_a_thread_if_blocking(blocking):
    seen = []

    def provide(context):
        seen.append((context, threading.current_thread() is not threading.main_thread()))
        return {"authorization": "a"}

    async def provide_async(context):
        return provide(context)

    async with running(Authorization()) as (_, channel, stub):
        credentials = CallCredentials(provide if blocking else provide_async, allow_plaintext=True)
        assert await stub.unary(b"", credentials=credentials) == b"a"
        assert seen == [(AuthContext("/test.Echo/Unary", f"https://{channel.target}/test.Echo"), blocking)]


async def test_credentials_of_a_call_override_the_token_of_the_channel():
    first, second = (BearerToken(token, allow_plaintext=True) for token in "ab")
    async with running(Authorization()) as (_, other, _):
        async with Channel(other.target, codec=RawCodec(), interceptors=[first]) as channel:
            assert await EchoStub(channel, credentials=second).unary(b"") == b"Bearer b"
            assert await EchoStub(channel).unary(b"") == b"Bearer a"


@pytest.mark.parametrize(
    ("result", "plaintext", "status"),
    [
        ({"authorization": "secret"}, False, Status.UNAUTHENTICATED),
        ({"x": "secret\n"}, True, Status.UNAUTHENTICATED),
        (ValueError("secret"), True, Status.UNAUTHENTICATED),
        (RpcError(Status.UNAVAILABLE, "later"), True, Status.UNAVAILABLE),
        (RpcError(Status.NOT_FOUND, "secret"), True, Status.INTERNAL),
    ],
)
async def test_failing_credentials_fail_the_call_without_a_secret(result, plaintext, status):
    async def provide(_):
        if isinstance(result, Exception):
            raise result
        return result

    async with running() as (_, channel, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"", credentials=CallCredentials(provide, allow_plaintext=plaintext))
        assert (caught.value.status, "secret" in str(caught.value), channel.state) == (status, False, Connectivity.IDLE)


async def test_raw_metadata_has_grpc_keys_and_survives_interceptors():
    async with running(Authorization()) as (_, _, stub):
        token = BearerToken("t", allow_plaintext=True)
        call = stub.unary(b"rich", metadata=RawMetadata({"grpc-trace-bin": b"\0"}), credentials=token)
        with pytest.raises(RpcError):
            await call
        assert (b"grpc-trace-bin", b"AA") in call._call._call.fields
        assert (call.status_message, list(call.trailing_metadata)) == ("gone", [])
        assert list(call.raw_trailing_metadata) == [("grpc-status-details-bin", b"rich")]
    with pytest.raises(MetadataError, match="reserved"):
        RawMetadata({"grpc-status": "0"})


async def test_method_path_without_a_leading_slash_is_rejected_unless_marked_raw():
    async with running() as (_, channel, _):
        with pytest.raises(LocalProtocolError):
            channel.request("Method", Cardinality.UNARY_UNARY, bytes, bytes)
        assert channel.request(RawPath("Method"), Cardinality.UNARY_UNARY, bytes, bytes).method == "Method"


async def test_request_is_sent_without_waiting_once_the_channel_is_ready():
    async with running() as (_, other, _):
        channel = Channel(other.target, codec=RawCodec()).open_nowait()
        for ready in (False, True):
            async with channel.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes) as call:
                assert call.send_nowait(b"a") is ready
                if not ready:
                    await call.send_message(b"a")
                assert await call.recv_message() == b"a"
            await channel.wait_for_ready()
        await channel.aclose()
        with pytest.raises(ConfigurationError, match="closed"):
            await channel.wait_for_ready()
