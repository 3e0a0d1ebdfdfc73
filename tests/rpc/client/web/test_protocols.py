"""The requests that the adapters write, and the status that each unusual response gets."""

import gzip
import pickle
import random

import pytest
from multidict import MultiDict

from orbit_net._rpc.client.web.protocols import _Envelopes
from orbit_net._rpc.http2.metadata import encode_metadata
from orbit_net.client import Channel, RawMetadata, WebProtocol
from orbit_net.codec import JsonCodec
from orbit_net.compiler import load_protos
from orbit_net.details import RetryInfo, RichStatus
from orbit_net.errors import CallReset, RpcError
from orbit_net.status import Status
from support.echo import EchoStub, RawCodec
from support.http_server import envelope, response, scripted

pytestmark = pytest.mark.anyio

WEB, STREAM, JSON = "application/grpc-web", "application/connect+proto", "application/json"
OK = envelope(b"Grpc-Status: 0\r\n", 0x80)
PROTO = """syntax = "proto3"; package get; message Book { string name = 1; }
service Books {
  rpc GetBook(Book) returns (Book) { option idempotency_level = NO_SIDE_EFFECTS; }
  rpc CreateBook(Book) returns (Book) { option idempotency_level = IDEMPOTENT; }
}"""
CUT = response(b"abcd")[:-1]


async def error_for(answer, protocol, *, streaming=False):
    async with (
        scripted(answer, close=True) as server,
        Channel(server.url, protocol=protocol, codec=RawCodec()) as channel,
    ):
        stub = EchoStub(channel)
        with pytest.raises(RpcError) as caught:
            _ = [each async for each in stub.count(b"")] if streaming else await stub.unary(b"")
    assert len(server.heads) == 1
    return caught.value


@pytest.mark.parametrize(("protocol", "content_type"), [("grpc-web", WEB), ("connect", STREAM)])
@pytest.mark.parametrize("body", [envelope(b"ab"), envelope(b"ab")[:-1]], ids=["after a message", "inside one"])
async def test_body_that_ends_without_a_status_is_a_call_reset(protocol, content_type, body):
    error = await error_for(response(body, content_type), protocol, streaming=True)
    assert (type(error), error.status) == (CallReset, Status.INTERNAL)


FOREIGN = {
    "error page": (
        response(b"<html>\n<title>Bad Gateway</title>" * 99, "text/html", 502),
        "UNAVAILABLE",
        "Bad Gateway",
    ),
    "login page": (response(b"<title>Sign in</title>", "text/html"), "UNKNOWN", "Sign in"),
    "compressed page": (
        response(gzip.compress(b"<title>Sign in</title>" + bytes(99_999)), "text/html", content_encoding="gzip"),
        "UNKNOWN",
        "Sign in",
    ),
    "unreadable page": (response(b"secret", "text/html", 503, content_encoding="br"), "UNAVAILABLE", "503"),
    "native server": (response(b"", "application/grpc", 415), "UNKNOWN", "native gRPC"),
    "wrong path": (response(b'{"detail": "no route"}', JSON, 404), "UNIMPLEMENTED", "no route"),
    "redirect": (response(status=302, location="https://a:secret@sso.test/in?t=secret"), "UNKNOWN", "//sso.test/in"),
    "no content": (response(b"", None, 204), "UNKNOWN", "204"),
    "no response": (b"", "UNAVAILABLE", "closed"),
    "other protocol": (b"SSH-2.0-x\r\n", "UNAVAILABLE", "SSH-2.0"),
    "bad header": (b"HTTP/1.1 200 OK\r\nsecret\r\n\r\n", "INTERNAL", "header"),
    "large head": (response(cookie="secret" * 5_000), "RESOURCE_EXHAUSTED", "max_header_list"),
    "endless head": (b"HTTP/1.1 200 OK\r\na: " + b"b" * 30_000, "RESOURCE_EXHAUSTED", "max_header_list"),
    "endless interim responses": (b"HTTP/1.1 103 Early Hints\r\n\r\n" * 200, "INTERNAL", "interim"),
}


@pytest.mark.parametrize(("protocol", "streaming"), [("grpc-web", False), ("connect", False), ("connect", True)])
@pytest.mark.parametrize(("answer", "status", "text"), FOREIGN.values(), ids=FOREIGN)
async def test_foreign_response_gets_its_status_and_is_described_without_secrets(
    protocol, streaming, answer, status, text
):
    error = await error_for(answer, protocol, streaming=streaming)
    assert error.status.name == status
    assert text in error.message
    assert "secret" not in error.message


BROKEN = {
    "no status": (WEB, envelope(b"a"), "INTERNAL"),
    "empty trailers": (WEB, envelope(b"", 0x80), "UNKNOWN"),
    "cut trailers": (WEB, OK[:-1], "INTERNAL"),
    "message after the status": (WEB, OK + envelope(b""), "INTERNAL"),
    "two statuses": (WEB, OK + OK, "INTERNAL"),
    "huge trailers": (WEB, b"\x80\x7f\xff\xff\xff", "RESOURCE_EXHAUSTED"),
    "huge message": (WEB, b"\x00\x7f\xff\xff\xff", "RESOURCE_EXHAUSTED"),
    "end that is not an object": (STREAM, envelope(b"[]", 2), "INTERNAL"),
    "error that is not an object": (STREAM, envelope(b'{"error": false}', 2), "INTERNAL"),
    "metadata that is not a list": (STREAM, envelope(b'{"metadata": {"a": "b"}}', 2), "INTERNAL"),
    "error with the code ok": (STREAM, envelope(b'{"error": {"code": "ok"}}', 2), "UNKNOWN"),
    "bad details": (STREAM, envelope(b'{"error": {"code": "aborted", "details": [1]}}', 2), "ABORTED"),
}


@pytest.mark.parametrize(("kind", "body", "status"), BROKEN.values(), ids=BROKEN)
async def test_malformed_stream_never_ends_with_ok(kind, body, status):
    error = await error_for(response(body, kind), "grpc-web" if kind == WEB else "connect", streaming=True)
    assert error.status.name == status


@pytest.mark.parametrize("streaming", [False, True])
async def test_status_in_the_head_counts_if_only_empty_trailers_follow(streaming):
    answer = response(envelope(b"", 0x80), WEB, grpc_status=5, grpc_message="gone")
    error = await error_for(answer, "grpc-web", streaming=streaming)
    assert (error.status, error.message) == (Status.NOT_FOUND, "gone")


async def test_truncated_connect_reply_is_unavailable():
    assert (await error_for(CUT, "connect")).status is Status.UNAVAILABLE


async def test_compressed_connect_error_has_its_message_details_and_trailers():
    body = '{"code": "aborted", "message": "50 % ü", "details": [{"type": "google.rpc.RetryInfo", "value": "CgIIPA"}]}'
    answer = response(gzip.compress(body.encode()), JSON, 409, content_encoding="gzip", trailer_a="b")
    error = await error_for(answer, "connect")
    assert (error.status, error.message, dict(error.trailing_metadata)) == (Status.ABORTED, "50 % ü", {"a": "b"})
    [detail] = RichStatus.parse(error.details).details
    assert detail.type_url == "type.googleapis.com/google.rpc.RetryInfo"
    assert RetryInfo.parse(detail.value).retry_delay.total_seconds() == 60


@pytest.mark.parametrize("streaming", [False, True])
async def test_connect_error_metadata_finds_headers_by_name_but_forwards_only_trailers(streaming):
    headers = {"quota": "daily", "cost": "1", "set_cookie": "secret", "location": "/?secret", "grpc_status": 0}
    headers |= {"authorization": "secret", "x_access_token": "secret"}
    if streaming:
        answer = response(
            envelope(b'{"error": {"code": "aborted"}, "metadata": {"cost": ["7"]}}', 2), STREAM, **headers
        )
    else:
        answer = response(b'{"code": "aborted"}', JSON, 409, trailer_cost="7", **headers)
    error = await error_for(answer, "connect", streaming=streaming)
    assert error.status is Status.ABORTED
    for metadata in (error.trailing_metadata, pickle.loads(pickle.dumps(error)).trailing_metadata):
        assert metadata["quota"] == metadata.get("quota") == metadata.getone("quota") == "daily"
        assert (metadata.getall("cost"), metadata.get("other", "none")) == (["7", "1"], "none")
        assert [name for name in ("quota", "authorization", "set-cookie", "location") if name in metadata] == ["quota"]
        for forwarded in (metadata, {**metadata}, metadata.copy(), MultiDict(metadata), RawMetadata(metadata)):
            assert encode_metadata(forwarded) == [(b"cost", b"7")]
        assert "secret" not in repr(metadata)


async def test_trailers_of_a_failed_connect_call_have_no_header_but_the_pushback():
    answer = response(b'{"code": "aborted"}', JSON, 409, x_upstream="a", grpc_retry_pushback_ms=5)
    async with scripted(answer) as server, Channel(server.url, protocol="connect", codec=RawCodec()) as channel:
        with pytest.raises(RpcError) as caught:
            await (call := EchoStub(channel).unary(b""))
    assert list(call.raw_trailing_metadata) == [("grpc-retry-pushback-ms", "5")]
    assert call.initial_metadata["x-upstream"] == (caught.value.trailing_metadata or {})["x-upstream"] == "a"


@pytest.mark.parametrize(("protocol", "streaming"), [("grpc-web", False), ("connect", False), ("connect", True)])
@pytest.mark.parametrize(("status", "kind"), [(429, "text/html"), (429, JSON), (302, None), (200, "text/html")])
async def test_error_has_the_http_status_and_headers_and_shows_no_secret(protocol, streaming, status, kind):
    answer = response(b"{}", kind, status, Retry_After=7, location="/in?secret", set_cookie="secret", Set_Cookie="ü")
    error = await error_for(answer, protocol, streaming=streaming)
    for each in (error, pickle.loads(pickle.dumps(error))):
        headers = each.http_headers
        assert (each.http_status, headers["Retry-After"], headers["location"]) == (status, "7", "/in?secret")
        assert headers.getall("set-cookie") == ["secret", "ü".encode().decode("latin-1")]
        assert "secret" not in f"{each} {each!r} {vars(each)} {headers} {headers!r}"


async def test_error_without_a_response_has_no_http_status():
    error = await error_for(b"", "connect")
    assert (error.http_status, dict(error.http_headers)) == (None, {})


def test_envelopes_are_the_same_however_the_body_is_split():
    messages = [b"", b"abc", b"\x80" * 20]
    body, chance = b"".join(map(envelope, messages)) + OK, random.Random(1)
    for _ in range(300):
        reader, found, start = _Envelopes(20, 0x80, 1_000), [], 0
        while start < len(body):
            end = min(len(body), start + chance.randint(1, 30))
            reader.feed(body, start, end, reader.found)
            found, start = found + reader.take(), end
        assert (found, reader.found) == (messages, [OK[5:]])


@pytest.mark.slow
async def test_get_is_used_only_for_short_requests_of_safe_methods(tmp_path):
    (tmp_path / "get.proto").write_text(PROTO, "utf-8")
    get = load_protos(tmp_path, tmp_path).get
    protocol = WebProtocol("connect", use_get=True)
    async with (
        scripted(response(b"{}", JSON)) as server,
        Channel(server.url, protocol=protocol, codec=JsonCodec()) as channel,
    ):
        stub = get.services.BooksStub(channel)
        await stub.get_book(get.Book(name="a&b"))
        await stub.get_book(get.Book(name="a" * 5_000))
        await stub.create_book(get.Book())
    assert [head[0].split()[0] for head in server.heads] == ["GET", "POST", "POST"]
    assert "?connect=v1&encoding=json&message=%7B%22name%22%3A%22a%26b%22%7D " in server.heads[0][0]


async def test_get_is_repeated_only_if_it_may_have_crossed_the_close_of_an_idle_connection(tmp_path):
    (tmp_path / "get.proto").write_text(PROTO, "utf-8")
    get = load_protos(tmp_path, tmp_path).get
    protocol = WebProtocol("connect", use_get=True)
    async with scripted(b"", close=True) as server, Channel(server.url, protocol=protocol) as channel:
        with pytest.raises(RpcError, match="before any"):
            await get.services.BooksStub(channel).get_book(get.Book())
    assert len(server.heads) == 2


async def test_invalid_json_reply_is_internal():
    async with (
        scripted(response(b"[", JSON)) as server,
        Channel(server.url, protocol="connect", codec=JsonCodec()) as channel,
    ):
        with pytest.raises(RpcError) as caught:
            await EchoStub(channel)._unary_unary("/a.B/C", RetryInfo(), RetryInfo)
    assert caught.value.status is Status.INTERNAL
