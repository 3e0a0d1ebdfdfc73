"""REST routes, server-sent events and the OpenAPI document. tests/web_clients has real clients and a validator."""

import json
import re
from functools import cache
from pathlib import Path

import pytest
from grpclib.const import Cardinality, Handler

from orbit_net.channelz import Channelz, ChannelzRegistry
from orbit_net.cli import main
from orbit_net.compiler import load_protos
from orbit_net.errors import ConfigurationError
from orbit_net.server import Server, ServerSettings, Service, WebSettings, current_call
from orbit_net.status import Status
from support.web import JSON, TRANSPORTS, Notes, web_client

pytestmark = [pytest.mark.anyio, pytest.mark.once]
each_transport = pytest.mark.parametrize("transport", TRANSPORTS)

PROTO = Path(__file__).with_name("rest.proto")
OPENAPI = WebSettings(openapi_path="/openapi.json")
SHOP = "https://shop.example"


@cache
def echo_class():
    class Echo(load_protos(PROTO, PROTO.parent).rest.v2.services.EchoBase):
        changes = 0

        async def get(self, request):
            return request

        async def change(self, request):
            self.changes += 1
            return request

        async def watch(self, request):
            for tag in request.tags:
                if tag.startswith("fail"):
                    current_call().abort(Status.NOT_FOUND, tag, metadata={"why": "old"})
                yield type(request)(name=tag)

    return Echo


def annotated(rule, package="test", **options):
    """Return a service of google.protobuf messages whose one method has the ``rule``, a serialized ``HttpRule``."""
    from google.protobuf.descriptor_pb2 import FileDescriptorProto
    from google.protobuf.source_context_pb2 import SourceContext

    name = ".google.protobuf.SourceContext"
    method = {"name": "Do", "input_type": name, "output_type": name, "options": options}
    file = FileDescriptorProto(name="a.proto", package=package, service=[{"name": "One", "method": [method]}])
    file.dependency.append("google/api/annotations.proto")
    file.service[0].method[0].options.MergeFromString(b"\x82\xd3\xe4\x93\x02%c%s" % (len(rule), rule))

    class One(Service):
        async def do(self, request):
            return request

        def __mapping__(self):
            handler = Handler(self._unary_unary(self.do), Cardinality.UNARY_UNARY, SourceContext, SourceContext)
            return {f"/{package}.One/Do": handler}

        def __descriptors__(self):
            return (file.SerializeToString(),)

    return One()


def rule(**fields):
    from orbit_net._rpc.codec.descriptor import HttpRule

    return bytes(HttpRule(**fields))


@each_transport
async def test_path_query_and_body_make_the_request(transport):
    query = "tags=a+b&tags=&total_size=-7&child.child.on=true&color=1&time=2024-01-31T12:00:00Z&mask=a.bC&maybe=false"
    queried = {"name": "x", "tags": ["a b", ""], "totalSize": "-7", "child": {"child": {"on": True}}, "color": "BLUE"}
    queried |= {"time": "2024-01-31T12:00:00Z", "mask": "a.bC", "maybe": False}
    cases = [
        ("GET /v1/items/a%2Fb%20%C3%A4+", "", {"name": "a/b ä+"}),
        ("GET /v1/shelves/1%2f2/items/%33", "", {"child": {"name": "shelves/1%2f2/items/3"}}),
        ("GET /v1/files/a/b%2Fc", "", {"name": "a/b%2Fc"}),
        ("GET /v1/files", "", {}),
        (f"GET /v1/items/x?{query}&name=x&unknown=1", "", queried),
        ("GET /v1/items/newest", "", "RED"),
        ("GET /v1/tags", "", []),
        ("GET /v1/tags?tags=a", "", ["a"]),
        ("GET /v1/size", "", "0"),
        ("POST /v1/items/1?unknown=1", '{"total_size": 2, "on": true}', {"totalSize": "1", "on": True}),
        ("POST /v1/items/1", "", {"totalSize": "1"}),
        ("POST /v1/items/a:touch?on=true", "", {"name": "a", "on": True}),
        ("PATCH /v1/items/a?mask=name", '{"name": "b"}', {"child": {"name": "a"}, "mask": "name"}),
        ("PUT /v1/tags", '["a"]', {"tags": ["a"]}),
        ("DELETE /v1/items/a", "", {"name": "a"}),
        ("PURGE /v1/any?name=a", "", {"name": "a"}),
    ]
    async with web_client(transport, echo_class()()) as client:
        for line, body, expected in cases:
            response = await client.request(*line.split(), JSON, body.encode())
            assert (line, response.status, response.json) == (line, 200, expected)
        head = await client.request("HEAD", "/v1/items/a")
    assert (head.status, head.headers["content-length"], head.body) == (200, "12", b"")


async def test_invalid_requests_get_an_error_that_names_the_cause():
    cases = [
        ("GET /v1/items/%FF", "", 400, "name in the URL is not UTF-8"),
        ("GET /v1/items/a?on=yes", "", 400, "Item.on: expected true or false"),
        ("GET /v1/items/a?color=GREEN", "", 400, "'GREEN' is not a value of the enum rest.v2.Color"),
        ("GET /v1/items/a?on=true&flag=true", "", 400, "flag is given twice"),
        ("GET /v1/items/a?counts=1", "", 400, "counts[KEY]"),
        (f"GET /v1/items/a?{'child.' * 200}name=a", "", 400, "nested too deeply"),
        ("POST /v1/items/a", "{}", 400, "totalSize: expected an integer"),
        ("POST /v1/items/1", "[]", 400, "expected a JSON object"),
        ("POST /v1/items/1", "[" * 5_000, 400, "invalid request message"),
        ("POST /v1/items/1", " " * 10_001, 413, "larger than the limit of 10000"),
        ("PUT /v1/items/a", "", 405, "takes DELETE, GET, HEAD, PATCH, POST"),
        ("GET /v1/items/", "", 404, "/v1/items/"),
        ("POST /v1/upload", "{}", 404, "/v1/upload"),
        ("GET /openapi.json", "", 404, "/openapi.json"),
    ]
    async with web_client("http2", echo_class()(), settings=ServerSettings(max_receive_message=10_000)) as client:
        for line, body, status, text in cases:
            response = await client.request(*line.split(), JSON, body.encode())
            assert (line, response.status) == (line, status)
            assert text in response.json["message"]


@each_transport
async def test_cross_origin_page_reaches_no_rest_route_with_side_effects(transport):
    echo, foreign = echo_class()(), {"origin": "https://other.example"}
    async with web_client(transport, echo, web=WebSettings(cors_origins=[SHOP, "*"])) as client:
        for path in ("/v1/items/1", "/v1/items/a:touch", "/v1/any"):
            for form in ("text/plain", "application/x-www-form-urlencoded", "multipart/form-data", ";"):
                assert (await client.request("POST", path, {**foreign, "content-type": form})).status == 415
            response = await client.request("POST", path, foreign)
            assert response.status == 415
            assert "cors_origins" in response.json["message"]
        assert [(await client.request(method, "/v1/any")).status for method in ("GET", "HEAD")] == [405, 405]
        assert echo.changes == 0
        for headers in ({}, {"origin": SHOP}, {**foreign, "sec-fetch-site": "same-origin"}):
            assert (await client.request("POST", "/v1/items/a:touch", headers)).status == 200
        asked = await client.request("OPTIONS", "/v1/items/a", {**foreign, "access-control-request-method": "DELETE"})
    assert asked.headers["access-control-allow-methods"] == "DELETE"


async def test_hidden_routes_cannot_be_told_from_unknown_ones():
    async def deny(call, proceed):
        call.abort(Status.UNAUTHENTICATED)

    settings = ServerSettings(hide_methods=True)
    async with web_client("http1", echo_class()(), settings=settings, interceptors=[deny]) as client:
        for method in ("GET", "POST", "PUT"):
            for path in ("/v1/items/%FF", "/v1/items:watch", "/v1/missing"):
                assert (await client.request(method, path, {"content-type": "text/plain"})).status == 401


@each_transport
async def test_server_sent_events_cannot_be_forged_by_message_text(transport):
    settings, gzip = ServerSettings(compression="gzip"), {"accept-encoding": "gzip"}
    async with web_client(transport, echo_class()(), settings=settings) as client:
        whole = await client.request("GET", f"/v1/items:watch?tags=a%0A%0Devent:x&tags={'b' * 2_000}", gzip)
        empty = await client.request("GET", "/v1/items:watch")
        late = await client.request("GET", "/v1/items:watch?tags=a&tags=fail%0A%0Adata:x")
        early = await client.request("GET", "/v1/items:watch?tags=fail")
        accept = {**JSON, "accept": "text/event-stream"}
        plain = await client.request("POST", "/rest.v2.Echo/Watch", accept, b'{"tags": ["a"]}')
        unsafe = await client.request("GET", "/rest.v2.Echo/Watch?encoding=json&message=%7B%7D", accept)
        head = await client.request("HEAD", "/v1/items:watch")
    end, first = b"event: end\ndata: {}\n\n", b'data: {"name":"a"}\n\n'
    assert whole.headers["content-type"] == "text/event-stream"
    assert whole.body == b'data: {"name":"a\\n\\revent:x"}\n\ndata: {"name":"%s"}\n\n' % (b"b" * 2_000) + end
    assert (empty.body, plain.body) == (end, first + end)
    error = b'{"error":{"code":"not_found","message":"fail\\n\\ndata:x"},"metadata":{"why":["old"]}}'
    assert late.body == first + end.replace(b"{}", error)
    assert (early.status, early.json, early.headers["trailer-why"]) == (
        404,
        {"code": "not_found", "message": "fail"},
        "old",
    )
    assert (unsafe.status, head.status) == (405, 405)


@pytest.mark.parametrize("opened", [(), ("orbit.secret.One",)])
async def test_an_internal_service_has_routes_and_is_documented_only_if_named(opened):
    service, web = (
        annotated(rule(get="/{file_name}"), "orbit.secret"),
        WebSettings(openapi_path="/api", internal_services=opened),
    )
    async with web_client("http1", Notes(), Channelz(ChannelzRegistry()), web=web) as client:
        before = await client.request("GET", "/api")
        client.server.add_service(service)
        response, after = await client.request("GET", "/a"), await client.request("GET", "/api")
    assert {path.split("/")[1] for path in before.json["paths"]} == {"test.Notes"}
    assert b"channelz" not in after.body
    assert (b"secret" in after.body, response.json == {"fileName": "a"}) == (bool(opened), bool(opened))


@pytest.mark.parametrize(
    ("fields", "options", "text"),
    [
        ({"body": "*"}, {}, "has no HTTP method"),
        ({"get": "v1/a"}, {}, "is not a path template"),
        ({"get": "/{a={b}}"}, {}, "is not a path template"),
        ({"get": "/{name}"}, {}, "the path variable name is not"),
        ({"get": "/**/a/**"}, {}, "more than one **"),
        ({"get": "/a", "body": "*"}, {}, "cannot have a body"),
        ({"put": "/a", "body": "missing"}, {}, "the body 'missing' is not a top-level field"),
        ({"get": "/test.One/Do"}, {}, "the method's own path"),
        ({"get": "/a"}, {"idempotency_level": "IDEMPOTENT"}, "may have side effects"),
    ],
)
def test_an_invalid_annotation_is_logged_when_the_server_is_created(fields, options, text, caplog):
    Server([annotated(rule(**fields), **options)], web=True)
    [line] = caplog.messages
    assert "route of test.One.Do" in line
    assert text in line


def test_two_methods_cannot_have_one_route(caplog):
    Server([annotated(rule(get="/{file_name}")), annotated(rule(get="/*"), "other")], web=True)
    assert re.search(r"other\.One\.Do.*test\.One\.Do.*GET /\*", caplog.text)


@pytest.mark.parametrize("path", ["api", "/healthz", None])
def test_an_invalid_openapi_path_is_rejected(path):
    with pytest.raises(ConfigurationError, match="openapi_path"):
        WebSettings(openapi_path=path)


async def test_openapi_document_has_all_routes_and_proto_comments():
    async with web_client("asgi", echo_class()(), web=OPENAPI) as client:
        client.scope = {"root_path": "/rpc"}
        document = (await client.request("GET", "/rpc/openapi.json")).json
    paths, item = document["paths"], document["components"]["schemas"]["rest.v2.Item"]
    assert (document["servers"], document["info"]) == ([{"url": "/rpc"}], {"title": "rest.v2.Echo", "version": "v2"})
    assert {path: list(operations) for path, operations in paths.items()} == {
        "/v1/items/{name}": ["get", "post", "patch", "delete"],
        "/v1/shelves/{shelvesId}/items/{itemsId}": ["get"],
        "/v1/files/{name}": ["get"],
        "/v1/tags": ["get", "put"],
        "/v1/size": ["get"],
        "/v1/items/newest": ["get"],
        "/v1/items/{name}:touch": ["post"],
        "/v1/any": ["post"],
        "/rest.v2.Echo/Get": ["post"],
        "/rest.v2.Echo/Change": ["post"],
        "/v1/items:watch": ["get"],
        "/rest.v2.Echo/Watch": ["post"],
        "/rest.v2.Echo/Upload": ["post"],
    }
    assert document["tags"] == [{"name": "rest.v2.Echo", "description": "Returns its requests."}]
    assert paths["/v1/tags"]["get"]["description"] == 'Reads <b>one</b> "item".'
    assert (item["description"], item["properties"]["name"]["description"]) == ("An item.", "Its name.")
    assert item["properties"]["counts"]["additionalProperties"]["format"] == "int32"
    assert item["properties"]["ratio"]["description"] == "At most one of `data`, `ratio` may be set."
    names = " ".join(each["name"] for each in paths["/v1/items/{name}"]["patch"]["parameters"])
    assert names == "name name totalSize tags color on time mask maybe counts data ratio"


@pytest.mark.slow
async def test_gen_writes_and_checks_the_document_that_the_server_serves(tmp_path, capsys):
    path = tmp_path / "api" / "openapi.json"
    command = ["gen", f"-I{PROTO.parent}", f"--out={tmp_path / 'generated'}", f"--openapi={path}", str(PROTO)]
    assert (main(command), main([*command, "--check"])) == (0, 0)
    async with web_client("http2", echo_class()(), web=OPENAPI) as client:
        assert (await client.request("GET", "/openapi.json")).json == json.loads(path.read_text("utf-8"))
    path.write_text(path.read_text("utf-8").replace("An item", "Old"), "utf-8")
    assert main([*command, "--check"]) == 1
    path.write_text("mine", "utf-8")
    assert (main(command), path.read_text("utf-8")) == (1, "mine")
    (tmp_path / "bad.proto").write_text(PROTO.read_text("utf-8").replace("{name=**}", "{tags}"), "utf-8")
    assert main(["gen", f"--out={tmp_path / 'bad'}", f"--openapi={tmp_path / 'bad.json'}", str(tmp_path)]) == 1
    errors = capsys.readouterr().err
    for text in ("out of date", "would be overwritten", "rest.v2.Echo.Get: the path variable tags"):
        assert text in errors


async def test_a_response_body_is_found_under_its_proto_name():
    async with web_client("http1", echo_class()(), web=WebSettings(json_proto_names=True)) as client:
        assert (await client.request("GET", "/v1/size?totalSize=3")).json == "3"


async def test_a_verb_with_the_wrong_http_method_is_not_taken_for_a_name():
    async with web_client("http1", echo_class()()) as client:
        assert (await client.request("DELETE", "/v1/items/a:touch")).status == 405


async def test_the_api_page_does_not_hide_a_route_with_its_path():
    async with web_client("http1", echo_class()(), web=WebSettings(docs_path="/v1/tags")) as client:
        assert (await client.request("GET", "/v1/tags")).json == []
