"""HTTP semantics: cookies, statuses, reply formats, files, proxies and the access log."""

import http.client
import logging
from contextlib import closing
from datetime import timedelta

import anyio
import pytest

from orbit_net import grpcio
from orbit_net.details import RetryInfo
from orbit_net.errors import MetadataError
from orbit_net.server import ConnectionLimits, Server, ServerSettings, WebSettings
from orbit_net.status import Status
from orbit_net.testing import ChannelFor, virtual_time
from support.settle import until
from support.web import JSON, TRANSPORTS, Http1Client, Notes, files, files_protos, web_client

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow]
each_transport = pytest.mark.parametrize("transport", TRANSPORTS)


def create(call):
    call.http.status = 201
    call.http.add_header("Location", "/ä\r\nx: y")
    call.http.set_cookie("id", "a; Domain=b", max_age=60)
    with pytest.raises(MetadataError):
        call.http.add_header("transfer-encoding", "chunked")
    if call.http.url.endswith("fail"):
        call.abort(Status.UNAUTHENTICATED)


@each_transport
async def test_a_handler_sees_all_cookies_beside_an_odd_one(transport):
    from multidict import MultiDict

    seen, cookies = [], ["a=1", "odd=ä", "bare", "b=2"]
    headers = MultiDict(("cookie", each) for each in (cookies if transport == "http2" else ["; ".join(cookies)]))
    async with web_client(transport, files(lambda call: seen.append(call.metadata["cookie"]))) as client:
        response = await client.request("GET", "/v1/notes/a", headers)
    assert (seen, response.json["labels"]) == (["a=1; odd=%C3%A4; bare; b=2"], {"a": "1", "odd": "ä", "b": "2"})


@each_transport
async def test_a_handler_sets_status_headers_and_cookies_also_with_an_error(transport):
    async with web_client(transport, files(create)) as client:
        for path, status in (("/v1/notes/a", 201), ("/files.Files/Get", 200), ("/v1/notes/fail", 401)):
            response = await client.request("POST", path, {**JSON, "connect-protocol-version": "1"}, b"{}")
            assert (response.status, response.headers["location"]) == (status, "/%C3%A4%0D%0Ax: y")
            assert response.headers["set-cookie"] == "id=a%3B%20Domain=b; Path=/; Max-Age=60; HttpOnly; SameSite=Lax"
            assert ("date" in response.headers) == (transport != "asgi")
    assert response.headers["www-authenticate"].startswith("Bearer")


async def test_the_http_context_is_harmless_over_grpc():
    api = files_protos().files
    async with ChannelFor([files(create)]) as channel:
        assert (await api.services.FilesStub(channel).get(api.Note(), metadata={"cookie": "a=1"})).labels == {"a": "1"}


@each_transport
async def test_a_matching_etag_gives_304_without_content(transport):
    async with web_client(transport, files(lambda call: call.http.add_header("etag", '"1"'))) as client:
        for path in ("/v1/files/a?byteCount=999999", "/v1/notes/a"):
            response = await client.request("GET", path, {"if-none-match": '"0", W/"1"'})
            assert (response.status, response.body, response.headers.get("content-length")) == (304, b"", None)


@each_transport
async def test_encodings_and_origins_get_the_statuses_of_http(transport):
    async with web_client(transport, files(), settings=ServerSettings(compression="gzip")) as client:
        for accepted, used in {"GZIP;q=0.5": "gzip", "*": "gzip", "*, gzip; q=0.0": None}.items():
            response = await client.request("GET", f"/v1/notes/{'a' * 999}", {"accept-encoding": accepted})
            assert response.headers.get("content-encoding") == used
        for headers, status in [
            ({"content-encoding": "gzip"}, 400),
            ({"content-encoding": "br"}, 415),
            ({"host": "test", "origin": "http://test"}, 200),
            ({"host": "test", "origin": "http://test:1"}, 415),
        ]:
            assert (await client.request("POST", "/v1/notes/a", headers, b"{}")).status == status


@pytest.mark.parametrize(
    ("head", "status"),
    [
        ("\r\nGET /healthz HTTP/1.1\r\nhost: a", 200),
        ("OPTIONS * HTTP/1.1\r\nhost: a", 200),
        ("GET /healthz HTTP/1.1\r\nhost: a/b", 400),
        ("GET /healthz HTTP/3.0\r\nhost: a", 505),
        pytest.param(f"GET /{'a' * 2_000} HTTP/1.1\r\nhost: a", 414, id="long"),
    ],
)
async def test_unusual_heads_are_answered_by_rfc_9112(head, status):
    async with web_client("http1", settings=ServerSettings(max_header_list=1_024)) as client:
        await client.stream.send(f"{head}\r\n\r\n".encode())
        assert (await client.response()).status == status


async def test_replies_have_defaults_and_proto_names_in_utf8():
    async with web_client("http1", files(), web=WebSettings(json_defaults=True, json_proto_names=True)) as client:
        response = await client.request("GET", "/v1/notes/%C3%A4")
    assert response.body.decode() == '{"text":"ä","byte_count":0,"labels":{}}'


@each_transport
async def test_alt_json_selects_googles_errors_and_streams(transport):
    details = [RetryInfo(timedelta(seconds=1.5)), files_protos().files.Note(text="a")]
    async with web_client(transport, files(lambda call: call.abort(Status.ABORTED, "taken", details))) as client:
        unary = await client.request("GET", "/v1/notes/a?%24alt=json%3Benum-encoding%3Dint")
        stream = await client.request("GET", "/v1/watch/a?$alt=json")
    error = unary.json["error"]
    assert (error["code"], error["status"], unary.headers["retry-after"]) == (409, "ABORTED", "2")
    assert error["details"][1] == {"@type": "type.googleapis.com/files.Note", "text": "a"}
    assert stream.json == [{"text": "a"}, unary.json]


@each_transport
async def test_an_idle_event_stream_sends_comments(transport):
    async with virtual_time(), web_client(transport, files(), web=WebSettings(event_keepalive=2)) as client:
        response = await client.request("GET", "/v1/watch/a?byteCount=5")
    assert response.body.startswith(b": keep-alive\n\n" * 2 + b"data: ")


@each_transport
async def test_http_bodies_are_raw_bytes(transport):
    csv = {"content-type": "text/csv"}
    service = files(lambda call: call.http.add_header("content-length", "9"))
    async with web_client(transport, service, settings=ServerSettings(max_receive_message=999)) as client:
        same = await client.request("POST", "/v1/mirror", csv, b"\xff")
        assert (same.headers["content-type"], same.body) == ("text/csv", b"\xff")
        assert (await client.request("POST", "/v1/mirror", csv, bytes(1_000))).status == 413
        assert (await client.request("POST", "/v1/mirror", {"origin": "http://other.test"})).status == 403
        assert (await client.request("PUT", "/v1/files/a", csv)).json == {"text": "a text/csv"}
        assert (await client.request("PUT", "/v1/files/a", csv, bytes(30_000))).json["byteCount"] == 30_000
        file = await client.request("GET", "/v1/files/a?byteCount=9")
        assert (file.headers["content-type"], file.headers["content-length"], file.body) == ("image/png", "9", bytes(9))


@each_transport
@pytest.mark.parametrize("length", [None, "9" * 9])
async def test_head_gets_the_headers_of_a_download_and_ends_its_handler(transport, length, caplog):
    calls = []

    def hook(call):
        calls.append(call)
        if call.http.url.endswith("missing"):
            call.abort(Status.NOT_FOUND)
        if length:
            call.http.add_header("content-length", length)

    async with web_client(transport, files(hook)) as client:
        head = await client.request("HEAD", f"/v1/files/a?byteCount={'9' * 9}")
        await until(lambda: calls[0].cancelled)
        empty, missing, known = [
            await client.request("HEAD", f"/v1/files/{name}") for name in ("a", "missing", "known")
        ]
        wrong = await client.request("POST", "/v1/files/a")
    assert (head.status, head.headers["content-type"], head.body) == (200, "image/png", b"")
    assert (head.headers.get("content-length"), empty.headers.get("content-length")) == (length, length)
    assert (empty.status, missing.status, missing.body, known.headers["x-stat"]) == (200, 404, b"", "1")
    assert (wrong.headers["allow"], caplog.messages) == ("GET, HEAD, PUT", [])


@pytest.mark.release
@pytest.mark.cpython
async def test_large_files_take_little_memory_and_a_failed_download_is_incomplete():
    import tracemalloc

    def transfer(target):
        with closing(http.client.HTTPConnection(target, timeout=60)) as connection:
            connection.request("PUT", "/v1/files/a", [bytes(2**16)] * 2**9)
            assert b"%d" % 2**25 in connection.getresponse().read()
            connection.request("GET", f"/v1/files/a?byteCount={2**25}")
            response = connection.getresponse()
            assert sum(map(len, iter(lambda: response.read(2**16), b""))) == 2**25
            connection.request("GET", "/v1/files/fail?byteCount=9")
            with pytest.raises(http.client.IncompleteRead):
                connection.getresponse().read()

    async with Server([files()], web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        tracemalloc.start()
        try:
            await anyio.to_thread.run_sync(transfer, target)
            assert tracemalloc.get_traced_memory()[1] < 2**23
        finally:
            tracemalloc.stop()


@pytest.mark.parametrize(("proxies", "address"), [([], "192.0.2.1"), (["192.0.2.0/24"], "198.51.100.2")])
async def test_the_access_log_has_each_request_and_no_secret(caplog, proxies, address):
    caplog.set_level(logging.INFO, "orbit_net.access")
    headers = {"x-forwarded-for": "203.0.113.9, 198.51.100.2, 192.0.2.5", "cookie": "a=secret"}
    async with web_client("asgi", files(), web=WebSettings(access_log=True, trusted_proxies=proxies)) as client:
        for path in ("/v1/notes/a", "/missing"):
            await client.request("GET", f"{path}?key=secret", headers)
    logged = [(each.client, each.path, each.http_status, each.code) for each in caplog.records]
    assert logged == [(address, "/v1/notes/a", 200, "OK"), (address, "/missing", 404, "-")]
    assert "secret" not in caplog.text


async def test_a_trusted_proxy_is_exempt_from_the_limit_per_address():
    settings = ServerSettings(connections=ConnectionLimits(per_peer=1))
    async with Server([], settings=settings, web=WebSettings(trusted_proxies=["127.0.0.1"])) as server:
        host, port = (await server.listen("127.0.0.1:0"))[0].split(":")
        async with await anyio.connect_tcp(host, int(port)), await anyio.connect_tcp(host, int(port)) as second:
            assert (await Http1Client(second).request("GET", "/healthz")).status == 200


async def test_any_asgi_prefix_is_removed():
    async with web_client("asgi") as client:
        for root, raw in {"/@a:b": "/@a:b", "/ä @": "/%c3%a4%20%40", "/api/rpc": "/rpc", "/a/": "/a/"}.items():
            client.scope = {"root_path": root, "app_root_path": "/api"}
            assert (await client.request("GET", f"{raw}/healthz")).status == 200


async def test_asgi_middleware_gets_a_response_after_a_disconnect():
    async with web_client("asgi", Notes(lambda call: anyio.sleep_forever())) as client:
        await client.send("POST", "/test.Notes/Write", JSON, b"{}")
        await client.disconnect()
        assert (await client.response()).status == 499


@pytest.mark.parametrize("is_async", [False, True])
async def test_grpcio_servicers_get_connect_json_rest_and_openapi(is_async):
    from google.longrunning.operations_proto_pb2 import GetOperationRequest, Operation

    def get(request, context):
        return Operation(name=request.name)

    async def get_async(request, context):
        return get(request, context)

    servicers = (grpcio.aio if is_async else grpcio).Servicers()
    codecs = GetOperationRequest.FromString, Operation.SerializeToString
    handler = grpcio.unary_unary_rpc_method_handler(get_async if is_async else get, *codecs)
    servicers.add_registered_method_handlers("google.longrunning.Operations", {"GetOperation": handler})
    path = "/google.longrunning.Operations/GetOperation"
    async with web_client("http1", servicers, web=WebSettings(openapi_path="/api.json")) as client:
        assert (await client.request("POST", path, {"content-type": "application/proto"}, b"\n\1a")).body == b"\n\1a"
        assert (await client.request("POST", path, JSON, b'{"name":"a"}')).json == {"name": "a"}
        assert (await client.request("POST", path, JSON, b"[]")).status == 400
        assert (await client.request("GET", "/v1/operations/a")).json == {"name": "operations/a"}
        assert b"/v1/operations" in (await client.request("GET", "/api.json")).body


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        ('filename="a b"', 'filename="a b"'),
        ("filename=é;", "filename=%C3%A9; filename*=UTF-8''%C3%A9"),
        (r'filename="é;\"%"', r"""filename="%C3%A9;\"%"; filename*=UTF-8''%C3%A9%3B%22%25"""),
        ("filename=é; filename*=UTF-8''e", "filename=%C3%A9; filename*=UTF-8''e"),
    ],
)
async def test_only_a_non_ascii_filename_gains_an_extended_parameter(given, sent):
    service = files(lambda call: call.http.add_header("Content-Disposition", f"attachment; {given}"))
    async with web_client("http1", service) as client:
        response = await client.request("GET", "/v1/files/a")
    assert response.headers["content-disposition"] == f"attachment; {sent}"


@pytest.mark.parametrize("size", [0, 5])
async def test_a_download_shorter_than_its_content_length_is_logged_as_a_failure(caplog, size):
    def download(target):
        with closing(http.client.HTTPConnection(target, timeout=60)) as connection:
            connection.request("GET", f"/v1/files/a?byteCount={size}")
            with pytest.raises(http.client.IncompleteRead):
                connection.getresponse().read()

    caplog.set_level(logging.INFO, "orbit_net.access")
    service = files(lambda call: call.http.add_header("content-length", "9"))
    async with Server([service], web=WebSettings(access_log=True)) as server:
        await anyio.to_thread.run_sync(download, *await server.listen("127.0.0.1:0"))
    assert [each.code for each in caplog.records if each.name == "orbit_net.access"] == ["INTERNAL"]
    assert "content-length" in caplog.text
