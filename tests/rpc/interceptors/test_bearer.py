"""Bearer tokens (RFC 6750): sent, verified, and shown nowhere."""

import logging
import re
import traceback

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net._rpc.http2.metadata import encode_metadata
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, LocalProtocolError, RpcError
from orbit_net.interceptors import BearerAuthentication, BearerToken, CallLogging, current_identity
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.memory import in_memory
from support.rawpeer import raw_client, request_headers, scripted
from support.settle import assert_no_leaks, connections_of
from support.user_errors import Uninitialized

pytestmark = pytest.mark.anyio

TOKEN = "abc.DEF-123_~+/=="


class Who(Echo):
    """Answers with the identity of the caller and the metadata that is left."""

    async def unary(self, request):
        return f"{current_identity()} {sorted(current_call().metadata)}".encode()


async def verify(token):
    """Know one token."""
    await anyio.lowlevel.checkpoint()
    return "ada" if token == TOKEN else None


def sending(token=TOKEN):
    """Return what makes a channel send a token in plain text."""
    return {"interceptors": [BearerToken(token, allow_plaintext=True)]}


async def test_verified_bearer_token_gives_the_handler_an_identity_but_no_token():
    service, seen = Who(), []

    class All(Who):
        async def count(self, request):
            yield await service.unary(b"")

        async def sum(self, requests):
            return await service.unary(b"")

        async def chat(self, stream):
            seen.append(current_identity())

    async with in_memory(All(), server_interceptors=[BearerAuthentication(verify)], **sending()) as (_, _, stub):
        assert await stub.unary(b"", metadata={"x-key": ""}) == b"ada ['x-key']"
        assert [reply async for reply in stub.count(b"")] == [b"ada []"]
        assert await stub.sum([]) == b"ada []"
        async with stub.chat() as call:
            await call.send_request(end=True)
            assert await call.recv_message() is None
    assert seen == ["ada"]


async def test_token_provider_runs_per_call_unless_the_call_has_its_own_token():
    asked = []

    async def provide():
        await anyio.lowlevel.checkpoint()
        asked.append(1)
        return TOKEN

    async def name(token):
        return token

    async with in_memory(Who(), server_interceptors=[BearerAuthentication(name)], **sending(provide)) as (_, _, stub):
        for _ in range(2):
            assert await stub.unary(b"") == f"{TOKEN} []".encode()
        assert await stub.unary(b"", metadata={"authorization": "bearer own"}) == b"own []"
    assert len(asked) == 2


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (ValueError(f"cannot parse {TOKEN}"), Status.UNAUTHENTICATED),
        (RpcError(Status.UNAVAILABLE, TOKEN), Status.UNAVAILABLE),
        (GRPCError(Status.NOT_FOUND, TOKEN), Status.INTERNAL),
        (GRPCError(Status.OK, TOKEN), Status.INTERNAL),
        (GRPCError(14, TOKEN), Status.UNAVAILABLE),
        (GRPCError("14", TOKEN), Status.UNKNOWN),
        (Uninitialized(TOKEN), Status.UNKNOWN),
        (None, Status.UNAUTHENTICATED),
    ],
)
async def test_failing_token_provider_fails_the_call_without_leaking_the_token(error, status):
    """UNAUTHENTICATED, or its status unless only a server may give that (gRFC A54); our text has none of its own."""

    async def provide():
        if error is None:
            return f"{TOKEN}\r\nx: y"
        raise error

    async with in_memory(**sending(provide)) as (_, channel, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"")
        assert caught.value.status is status
        assert TOKEN not in str(caught.value)
        assert not connections_of(channel)


async def test_bearer_token_is_not_sent_over_plaintext():
    async def provide():
        raise AssertionError

    for token in (TOKEN, provide):
        async with in_memory(interceptors=[BearerToken(token)]) as (_, channel, stub):
            with pytest.raises(RpcError, match="needs TLS") as caught:
                await stub.unary(b"")
            assert caught.value.status is Status.UNAUTHENTICATED
            assert TOKEN not in str(caught.value)
            assert not connections_of(channel)


async def test_bearer_token_is_sent_over_tls_by_default(site):
    guard = BearerAuthentication(verify)
    async with Server([Who()], codec=RawCodec(), tls=site.for_server(), interceptors=[guard]) as server:
        [target] = await server.listen("127.0.0.1:0")
        tls = site.for_client()
        async with Channel(target, codec=RawCodec(), tls=tls, interceptors=[BearerToken(TOKEN)]) as channel:
            assert channel.secure
            assert await EchoStub(channel).unary(b"") == b"ada []"


@pytest.mark.parametrize(
    "authorization",
    [
        None,
        "",
        "Bearer",
        "Bearer ",
        "Bearer wrong",
        f"Basic {TOKEN}",
        TOKEN,
        f"Bearer x {TOKEN}",
        f"Bearer {TOKEN} x",
        "Bearer a,b",
    ],
)
async def test_every_invalid_authorization_gets_the_same_unauthenticated_status(authorization):
    class Never(Echo):
        async def unary(self, request):
            raise AssertionError

    async with in_memory(Never(), server_interceptors=[BearerAuthentication(verify)]) as (server, channel, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"", metadata=None if authorization is None else {"authorization": authorization})
        assert (caught.value.status, caught.value.message) == (
            Status.UNAUTHENTICATED,
            "this method needs a valid bearer token",
        )
        await assert_no_leaks(server, channel)


async def test_duplicate_authorization_headers_are_unauthenticated():
    async with raw_client_of(BearerAuthentication(verify)) as (_, peer):
        credentials = [("authorization", f"Bearer {TOKEN}")]
        await peer.send(peer.headers(1, [*request_headers(), *credentials * 2], end=True))
        assert (await peer.response(1))[2]["grpc-status"] == "16"


def raw_client_of(interceptor):
    """Return a raw client of a server with an interceptor."""
    return raw_client(interceptors=[interceptor])


async def test_exempt_method_needs_no_valid_token_and_sees_none():
    class Open(Echo):
        async def unary(self, request):
            with pytest.raises(LocalProtocolError, match="current_identity"):
                current_identity()
            return repr(sorted(current_call().metadata)).encode()

    guard = BearerAuthentication(verify, exempt=["/test.Echo/Unary"])
    async with in_memory(Open(), server_interceptors=[guard], **sending("other")) as (_, _, stub):
        assert await stub.unary(b"") == b"[]"
        with pytest.raises(RpcError):
            await stub.sum([])


async def test_verifier_exception_rejects_the_call_without_logging_the_token(caplog):
    async def failing(token):
        if token == "denied":
            raise GRPCError(Status.PERMISSION_DENIED, "not you")
        raise RuntimeError(f"cannot check {token}")

    async with in_memory(server_interceptors=[BearerAuthentication(failing)], **sending()) as (_, _, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"")
        assert (caught.value.status, caught.value.message) == (
            Status.UNAUTHENTICATED,
            "this method needs a valid bearer token",
        )
        with pytest.raises(RpcError, match="not you"):
            await stub.unary(b"", metadata={"authorization": "Bearer denied"})
    assert "failed with RuntimeError" in caplog.text
    assert TOKEN not in caplog.text


async def test_bearer_token_appears_in_no_repr_log_or_error(caplog):
    caplog.set_level(logging.DEBUG)
    logging_ = CallLogging()
    texts = []

    class Failing(Echo):
        async def unary(self, request):
            texts.append(repr(current_call()))
            raise ValueError("other")

    guard, giver = BearerAuthentication(verify), BearerToken(TOKEN, allow_plaintext=True)
    async with in_memory(
        Failing(), server_interceptors=[logging_, guard], interceptors=[logging_, giver, logging_]
    ) as (server, channel, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"")
        texts += ["".join(traceback.format_exception(caught.value)), str(caught.value), repr(caught.value)]
        texts += [repr(thing) for thing in (server, channel, guard, giver, *connections_of(channel))]
        texts += [repr(connection.wire) for connection in connections_of(channel)]
    assert not [text for text in [*texts, caplog.text] if TOKEN in text]
    assert "plain text" in repr(giver)
    assert re.search(r"provider.*TLS", repr(BearerToken(verify)))
    assert "0 methods exempt" in repr(guard)


async def test_bearer_token_is_sent_as_a_never_indexed_hpack_literal():
    """It is a literal that is never indexed, in each call (RFC 7541 §6.2.3)."""
    blocks = []

    async def script(peer):
        await peer.accept()
        for _ in range(2):
            stream_id, *_ = await peer.request()
            blocks.append(next(frame.data for frame in reversed(peer.seen) if frame.type == 1))
            assert not [1 for name, _ in peer._decoder.header_table.dynamic_entries if name == b"authorization"]
            await peer.respond(stream_id, b"")

    async with scripted(script, **sending()) as (_, stub):
        for _ in range(2):
            await stub.unary(b"")
    for block in blocks:
        assert b"\x10\x0dauthorization" + bytes((len(TOKEN) + 7,)) + f"Bearer {TOKEN}".encode() in block


@pytest.mark.parametrize("token", ["perm:YWJj.MQ==.eHl6", "12|abcdef", "00Dxx!AQ4AQ"])
async def test_tokens_beyond_rfc_6750_are_sent_and_verified(token):
    """Real issuers use these characters."""
    seen = []

    async def record(given):
        seen.append(given)
        return "ada"

    async with (
        Server([Echo()], codec=RawCodec(), interceptors=[BearerAuthentication(record)]) as server,
        Channel((await server.listen("127.0.0.1:0"))[0], codec=RawCodec(), **sending(token)) as channel,
    ):
        assert await EchoStub(channel).unary(b"x") == b"x"
    assert seen == [token]


@pytest.mark.parametrize("token", ["", "a b", "tök", "a\n", "Bearer x"])
def test_malformed_bearer_token_is_rejected_without_being_quoted(token):
    with pytest.raises(ConfigurationError, match="is empty, or has whitespace") as caught:
        BearerToken(token)
    assert not token or repr(token) not in str(caught.value)
    with pytest.raises(ConfigurationError, match="not int"):
        BearerToken(5)


def test_metadata_error_does_not_quote_an_authorization_value():
    with pytest.raises(LocalProtocolError, match="authorization") as caught:
        encode_metadata({"authorization": "Bearer sésame"})
    assert "same" not in str(caught.value)


def test_error_for_a_token_with_its_scheme_names_the_prefix_but_not_the_token():
    with pytest.raises(ConfigurationError, match="leave out the prefix 'Bearer'") as caught:
        BearerToken("Bearer s3cret")
    assert "s3cret" not in str(caught.value)
