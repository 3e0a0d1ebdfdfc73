"""The client against scripted servers that send valid and invalid responses."""

import re

import anyio
import pytest
from grpclib.const import Cardinality
from hyperframe.frame import GoAwayFrame, HeadersFrame, RstStreamFrame

from orbit_net._base.status_codes import STATUS_BY_NUMBER
from orbit_net.client import ChannelSettings, MethodConfig, RetryPolicy, ServiceConfig
from orbit_net.errors import CallReset, RpcError
from orbit_net.status import Status
from support.rawpeer import OK_HEADERS, OK_TRAILERS, message, scripted
from support.settle import turns

pytestmark = [pytest.mark.anyio, pytest.mark.once]

HTTP = {
    "400": Status.INTERNAL,
    "401": Status.UNAUTHENTICATED,
    "403": Status.PERMISSION_DENIED,
    "404": Status.UNIMPLEMENTED,
    "429": Status.UNAVAILABLE,
    "502": Status.UNAVAILABLE,
    "503": Status.UNAVAILABLE,
    "504": Status.UNAVAILABLE,
    "302": Status.UNKNOWN,
    "500": Status.UNKNOWN,
}
RESETS = {
    0: Status.INTERNAL,
    1: Status.INTERNAL,
    2: Status.INTERNAL,
    3: Status.INTERNAL,
    4: Status.INTERNAL,
    5: Status.UNKNOWN,
    6: Status.INTERNAL,
    8: Status.CANCELLED,
    9: Status.INTERNAL,
    10: Status.INTERNAL,
    11: Status.RESOURCE_EXHAUSTED,
    12: Status.PERMISSION_DENIED,
    13: Status.UNKNOWN,
    255: Status.UNKNOWN,
}


def answering(*answers):
    """Return a script that answers the n-th request with the frames that ``answers[n](peer, stream_id)`` gives."""

    async def script(peer):
        await peer.accept()
        for answer in answers:
            stream_id, _, _ = await peer.request()
            await peer.send(*answer(peer, stream_id))
        await peer.until_closed()

    return script


def fine(peer, stream_id):
    """Answer as a server should."""
    return (
        peer.headers(stream_id, OK_HEADERS),
        peer.data(stream_id, message(b"fine")),
        peer.headers(stream_id, OK_TRAILERS, end=True),
    )


async def error_of(answer, **options):
    """Return the error of a unary call that is answered so; the next call on the connection must succeed."""
    async with scripted(answering(answer, fine)) as (channel, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x", **options)
        assert await stub.unary(b"x") == b"fine"
        assert channel.subchannel._connector.connects == 1
        assert not len(channel.timers)
    return raised.value


@pytest.mark.parametrize(("code", "status"), HTTP.items())
async def test_http_error_response_fails_the_call_with_the_mapped_grpc_status(code, status):
    def page(peer, stream_id):
        headers = [(":status", code), ("content-type", "text/html")]
        return peer.headers(stream_id, headers), peer.data(stream_id, b"<html>", end=True)

    def bare(peer, stream_id):
        return (peer.headers(stream_id, [(":status", code)], end=True),)

    for answer in (page, bare):
        error = await error_of(answer)
        assert error.status is status
        assert f"HTTP status {code}" in error.message


@pytest.mark.parametrize(("code", "status"), RESETS.items())
async def test_rst_stream_fails_the_call_with_the_mapped_grpc_status(code, status):
    for prefix in (False, True):

        def reset(peer, stream_id, prefix=prefix):
            frames = [peer.headers(stream_id, OK_HEADERS)] if prefix else []
            return *frames, peer.reset(stream_id, code)

        error = await error_of(reset)
        assert error.status is status
        assert "peer reset" in error.message


@pytest.mark.usefixtures("virtual_time")
async def test_server_cancel_near_the_deadline_is_reported_as_deadline_exceeded():
    """A server that enforces the deadline may be a moment ahead: its CANCEL is DEADLINE_EXCEEDED."""
    error = await error_of(lambda peer, stream_id: (peer.reset(stream_id, 8),), timeout=0.05)
    assert error.status is Status.DEADLINE_EXCEEDED
    error = await error_of(lambda peer, stream_id: (peer.reset(stream_id, 8),), timeout=60)
    assert error.status is Status.CANCELLED


async def test_no_error_reset_after_trailers_does_not_fail_the_call():
    """NO_ERROR after the trailers is how a server says that it needs no more of the request."""

    def answer(peer, stream_id):
        return *fine(peer, stream_id), peer.reset(stream_id, 0)

    async with scripted(answering(answer, answer)) as (_, stub):
        assert await stub.unary(b"x") == b"fine"
        assert await stub.unary(b"x") == b"fine"


@pytest.mark.parametrize("number", range(17))
async def test_trailers_only_response_delivers_every_status_code(number):
    """Trailers-only answers carry every status, and OK without a message is UNIMPLEMENTED for a unary call."""
    headers = [(":status", "200"), ("content-type", "application/grpc"), ("grpc-status", str(number))]
    error = await error_of(lambda peer, stream_id: (peer.headers(stream_id, headers, end=True),))
    assert error.status is (STATUS_BY_NUMBER[number] if number else Status.UNIMPLEMENTED)


@pytest.mark.parametrize(
    ("headers", "trailers", "status", "text"),
    [
        (OK_HEADERS, [("grpc-status", "99"), ("grpc-message", "odd")], Status.UNKNOWN, "unknown grpc-status 99: odd"),
        (OK_HEADERS, [("grpc-status", "abc")], Status.UNKNOWN, "unknown grpc-status abc"),
        (OK_HEADERS, [("x-other", "1")], Status.UNKNOWN, "without grpc-status"),
        ([(":status", "200"), ("content-type", "text/html")], OK_TRAILERS, Status.UNKNOWN, "'text/html'"),
        ([(":status", "200")], OK_TRAILERS, Status.UNKNOWN, "content-type is missing"),
    ],
)
async def test_invalid_response_headers_or_trailers_are_described_in_the_call_error(headers, trailers, status, text):
    def answer(peer, stream_id):
        return (
            peer.headers(stream_id, headers),
            peer.data(stream_id, message(b"x")),
            peer.headers(stream_id, trailers, end=True),
        )

    error = await error_of(answer)
    assert error.status is status
    assert text in error.message


GRPC = ("content-type", "Application/GRPC")


@pytest.mark.parametrize("http", ["200", "404", "500", "503"])
@pytest.mark.parametrize("content_type", ["application/grpc", "Application/GRPC+proto", "text/plain", None])
@pytest.mark.parametrize("apart", [False, True])
@pytest.mark.parametrize("kind", ["unary", "count", "sum", "initial metadata"])
async def test_grpc_status_in_trailers_overrides_http_status_and_content_type(http, content_type, apart, kind):
    gate = anyio.Event()

    async def script(peer):
        await peer.accept()
        frame = await peer.read(HeadersFrame)
        fields = [(":status", http), *([] if content_type is None else [("content-type", content_type)])]
        await peer.send(peer.headers(frame.stream_id, fields))
        if apart:
            await gate.wait()
        trailers = [("grpc-status", "5"), ("grpc-message", "no such thing")]
        await peer.send(peer.headers(frame.stream_id, trailers, end=True))
        await peer.until_closed()

    async def call(stub):
        with pytest.raises(RpcError) as raised:
            if kind == "unary":
                await stub.unary(b"x")
            elif kind == "count":
                await stub.count(b"x").__anext__()
            elif kind == "sum":
                await stub.sum([b"x"])
            else:
                async with stub.chat() as stream:
                    await stream.send_request(end=True)
                    await stream.recv_initial_metadata()
                    await stream.recv_message()
        assert (raised.value.status, raised.value.message) == (Status.NOT_FOUND, "no such thing")

    async with scripted(script) as (_, stub), anyio.create_task_group() as tasks:
        tasks.start_soon(call, stub)
        await turns(50)
        gate.set()


@pytest.mark.parametrize("number", ["0", "7"])
async def test_grpc_messages_are_delivered_despite_http_status_500(number):
    async def script(peer):
        await peer.accept()
        frame = await peer.read(HeadersFrame)
        await peer.respond(
            frame.stream_id, b"a", b"b", headers=[(":status", "500"), GRPC], trailers=[("grpc-status", number)]
        )
        await peer.until_closed()

    async with scripted(script) as (_, stub):
        got = []
        if number == "0":
            got += [message async for message in stub.count(b"x")]
        else:
            with pytest.raises(RpcError) as raised:
                async for reply in stub.count(b"x"):
                    got.append(reply)
            assert raised.value.status is Status.PERMISSION_DENIED
        assert got == [b"a", b"b"]


async def test_grpc_response_without_grpc_status_falls_back_to_http_status():
    def answer(peer, stream_id):
        headers = [(":status", "503"), GRPC]
        return peer.headers(stream_id, headers), peer.data(stream_id, message(b"x"), end=True)

    error = await error_of(answer)
    assert error.status is Status.UNAVAILABLE
    assert "503" in error.message


async def test_first_line_of_a_text_error_body_appears_in_the_status_message():
    def answer(peer, stream_id):
        headers = [(":status", "429"), ("content-type", "text/plain")]
        return peer.headers(stream_id, headers), peer.data(stream_id, b"slow down, you\nthanks", end=True)

    error = await error_of(answer)
    assert error.status is Status.UNAVAILABLE
    assert re.search(r"429.*slow down, you$", error.message)


async def test_proxy_503_page_is_retried_as_unavailable():
    """A proxy's 503 with a page is no response of the server's, so a policy for UNAVAILABLE holds for it."""

    def unavailable(peer, stream_id):
        headers = [(":status", "503"), ("content-type", "text/html")]
        return peer.headers(stream_id, headers), peer.data(stream_id, b"<html>", end=True)

    retry = RetryPolicy(
        max_attempts=2,
        initial_backoff=0.001,
        max_backoff=0.001,
        backoff_multiplier=1,
        retryable_status_codes=frozenset({Status.UNAVAILABLE}),
    )
    config = ServiceConfig(methods=(MethodConfig(retry=retry),))
    async with scripted(answering(unavailable, fine), service_config=config) as (_, stub):
        assert await stub.unary(b"x") == b"fine"


async def test_response_ending_without_trailers_is_unknown():
    def answer(peer, stream_id):
        return peer.headers(stream_id, OK_HEADERS), peer.data(stream_id, message(b"x"), end=True)

    error = await error_of(answer)
    assert error.status is Status.UNKNOWN
    assert "without grpc-status" in error.message


@pytest.mark.parametrize(
    ("body", "trailers", "kind", "status"),
    [
        (b"", None, CallReset, Status.UNKNOWN),
        (message(b"x"), None, CallReset, Status.UNKNOWN),
        (message(b"x"), [("x-other", "1")], CallReset, Status.UNKNOWN),
        (message(b"xyz")[:-1], None, CallReset, Status.INTERNAL),
        (message(b"x"), [("grpc-status", "2")], RpcError, Status.UNKNOWN),
        (message(b"xyz")[:-1], OK_TRAILERS, RpcError, Status.INTERNAL),
    ],
)
async def test_only_a_response_that_ends_without_a_status_is_a_call_reset(body, trailers, kind, status):
    def answer(peer, stream_id):
        yield peer.headers(stream_id, OK_HEADERS)
        yield peer.data(stream_id, body, end=trailers is None)
        if trailers is not None:
            yield peer.headers(stream_id, trailers, end=True)

    error = await error_of(answer)
    assert (type(error), error.status) == (kind, status)


@pytest.mark.parametrize(
    ("early", "body", "status"),
    [("0", message(b"x"), Status.UNKNOWN), ("5", message(b"x"), Status.UNKNOWN), ("5", b"", Status.NOT_FOUND)],
)
async def test_grpc_status_in_response_headers_is_valid_only_for_an_empty_body(early, body, status):
    def answer(peer, stream_id):
        return peer.headers(stream_id, [*OK_HEADERS, ("grpc-status", early)]), peer.data(stream_id, body, end=True)

    assert (await error_of(answer)).status is status


@pytest.mark.parametrize(
    ("body", "status", "text"),
    [
        (message(b"x", flag=1), Status.INTERNAL, "compressed"),
        (b"\0\0\0\0\x05abc", Status.INTERNAL, "middle of a message"),
        (b"\0\x00\x40\x00\x01", Status.RESOURCE_EXHAUSTED, "4194305 bytes is larger than the limit of 4194304"),
        (message(b"a") + message(b"b"), Status.UNIMPLEMENTED, "more than one message"),
        (b"", Status.UNIMPLEMENTED, "without a message"),
    ],
)
async def test_malformed_response_body_fails_only_its_call(body, status, text):
    def answer(peer, stream_id):
        data = [peer.data(stream_id, body)] if body else []
        return peer.headers(stream_id, OK_HEADERS), *data, peer.headers(stream_id, OK_TRAILERS, end=True)

    error = await error_of(answer)
    assert error.status is status
    assert text in error.message


async def test_second_reply_to_a_single_reply_call_is_unimplemented():
    """UNIMPLEMENTED also when the caller leaves after the first reply, because the rest is checked."""

    def answer(peer, stream_id):
        return (
            peer.headers(stream_id, OK_HEADERS),
            peer.data(stream_id, message(b"a") + message(b"b")),
            peer.headers(stream_id, OK_TRAILERS, end=True),
        )

    async with scripted(answering(answer)) as (channel, _):
        with pytest.raises(RpcError) as raised:
            async with channel.request("/a.B/C", Cardinality.STREAM_UNARY, bytes, bytes) as call:
                await call.send_request(end=True)
                assert await call.recv_message() == b"a"
        assert raised.value.status is Status.UNIMPLEMENTED


async def test_informational_headers_are_skipped():
    """1xx headers before the response mean nothing to gRPC."""

    def answer(peer, stream_id):
        return peer.headers(stream_id, [(":status", "103"), ("link", "x")]), *fine(peer, stream_id)

    async with scripted(answering(answer)) as (_, stub):
        assert await stub.unary(b"x") == b"fine"


@pytest.mark.slow
async def test_oversized_response_headers_are_resource_exhausted():
    headers = [*OK_HEADERS, ("x-big", "x" * 17_000)]
    error = await error_of(lambda peer, stream_id: (peer.headers(stream_id, headers),))
    assert error.status is Status.RESOURCE_EXHAUSTED


async def test_client_resets_a_stream_that_sends_data_before_headers():
    seen = []

    async def script(peer):
        await peer.accept()
        stream_id, _, _ = await peer.request()
        await peer.send(peer.data(stream_id, b"DATA before headers"))
        seen.append((await peer.read(RstStreamFrame)).error_code)

    async with scripted(script) as (_, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x")
    assert raised.value.status is Status.INTERNAL
    assert seen in ([1], [5])


async def test_a_connection_error_fails_every_call_with_one_reason():
    """A server that breaks HTTP/2: all calls UNAVAILABLE with the same text, GOAWAY flushed, then a new connection."""
    goaways = []

    async def script(peer):
        await peer.accept()
        if goaways:
            stream_id, _, _ = await peer.request()
            await peer.send(*fine(peer, stream_id))
            await peer.until_closed()
            return
        for _ in range(3):
            await peer.read(HeadersFrame)
        await peer.send(peer.window(0, 2**31 - 1))
        goaways.append(await peer.read(GoAwayFrame))

    errors = []

    async def call(stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x")
        errors.append(raised.value)

    async with scripted(script) as (_, stub):
        async with anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(call, stub)
        assert await stub.unary(b"x") == b"fine"
    assert {error.status for error in errors} == {Status.UNAVAILABLE}
    assert len({error.message for error in errors}) == 1
    assert "overflow" in errors[0].message
    assert goaways[0].error_code == 3


async def test_reply_exactly_at_the_receive_limit_passes_and_one_byte_more_fails():
    def big(peer, stream_id):
        return (
            peer.headers(stream_id, OK_HEADERS),
            peer.data(stream_id, message(b"x" * 11)),
            peer.headers(stream_id, OK_TRAILERS, end=True),
        )

    def exact(peer, stream_id):
        return (
            peer.headers(stream_id, OK_HEADERS),
            peer.data(stream_id, message(b"x" * 10)),
            peer.headers(stream_id, OK_TRAILERS, end=True),
        )

    async with scripted(answering(big, exact), settings=ChannelSettings(max_receive_message=10)) as (_, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"")
        assert raised.value.status is Status.RESOURCE_EXHAUSTED
        assert await stub.unary(b"") == b"x" * 10


@pytest.mark.parametrize("end", ["headers", "body", "reset"])
async def test_error_has_the_http_status_and_headers_of_a_gateway_and_shows_no_secret(end):
    def answer(peer, stream_id):
        fields = [(":status", "429"), ("content-type", "text/html"), ("retry-after", "7"), ("set-cookie", "secret")]
        yield peer.headers(stream_id, fields, end=end == "headers")
        if end != "headers":
            yield peer.data(stream_id, b"slow down", end=end == "body")
            yield peer.reset(stream_id, 2)

    async with scripted(answering(answer)) as (_, stub):
        with pytest.raises(RpcError, match="HTTP status 429") as raised:
            await stub.unary(b"x")
    error = raised.value
    assert (error.status, error.http_status, error.http_headers["Retry-After"]) == (Status.UNAVAILABLE, 429, "7")
    assert error.http_headers["set-cookie"] == "secret"
    assert "secret" not in f"{error} {error!r} {error.http_headers!r}"
