"""``WebSettings.json_strict``: unknown fields, enum names and query parameters are rejected by name."""

import json

import pytest

from orbit_net import grpcio
from orbit_net.server import WebSettings
from support.shop import shop
from support.web import JSON, files, web_client

pytestmark = [pytest.mark.anyio, pytest.mark.once]

STRICT = WebSettings(json_strict=True)
UNKNOWN = [
    ("POST /shop.v1.Shop/Search", {"stops": [{}, {"twon": 1}]}, "Filter.stops[1]: unknown field 'twon'"),
    ("POST /shop.v1.Shop/UpdateProduct", {"product": {"state": "SOLD"}}, "Update.product.state: 'SOLD' is not"),
    ("POST /v1/pages/1", {"depots": {"7": {"twon": None}}}, "Filter.depots['7']: unknown field 'twon'"),
    ("PUT /v1/products/a", {"state": "SOLD"}, "Update.product.state: 'SOLD' is not"),
    ("PATCH /v1/products/a", {"origin": {"twon": ""}}, "Update.product.origin: unknown field 'twon'"),
    ("GET /v1/products?pgae=1", {}, "'pgae': shop.v1.Filter has no such field"),
    ("POST /v1/pages/1?deleted=true", {}, "'deleted': this route takes its fields from the body"),
]


async def send(client, line, body):
    return await client.request(*line.split(), JSON, json.dumps(body).encode())


async def test_an_unknown_name_gets_400_with_its_path():
    async with web_client("http1", shop(), web=STRICT) as client:
        for line, body, text in UNKNOWN:
            response = await send(client, line, body)
            assert (line, response.status, response.json["code"]) == (line, 400, "invalid_argument")
            assert text in response.json["message"]


async def test_unknown_names_are_ignored_by_default_except_in_a_patch():
    async with web_client("http1", shop()) as client:
        for line, body, _ in UNKNOWN:
            assert (await send(client, line, body)).status == (400 if line.startswith("PATCH") else 200)


@pytest.mark.slow
async def test_known_names_and_system_parameters_pass():
    schemes = {"own": {"type": "apiKey", "in": "query", "name": "pass"}, "other": {"in": "header", "name": "x"}}
    web = WebSettings(json_strict=True, openapi_patch={"components": {"securitySchemes": schemes | {"bearer": None}}})
    query, body = "%24alt=json%3Benum-encoding%3Dint&prettyPrint=false&key=k&pass=k&", {"extra": {"any": 1}}
    async with web_client("http1", shop(), files(), web=web) as client:
        assert (await send(client, f"POST /v1/pages/1?{query}", body)).json == {"page": 1, **body}
        assert (await send(client, f"GET /v1/products?{query}near.line_1=a", {})).json == {"near": {"line1": "a"}}
        assert (await send(client, "GET /v1/products?x=k", {})).status == 400
        assert (await send(client, "PUT /v1/products/a", {"display_name": "a", "code": "1", "state": 9})).status == 200
        assert (await send(client, "PUT /v1/files/a", {})).json == {"text": "a application/json", "byteCount": 2}
        binary = await client.request(
            "POST", "/shop.v1.Shop/Search", {"content-type": "application/proto"}, b"\xf8\7\1"
        )
    assert binary.status == 200


async def test_a_system_parameter_that_names_a_field_is_rejected_unless_the_body_sets_that():
    patch = {"components": {"securitySchemes": {"own": {"type": "apiKey", "in": "query", "name": "token"}}}}
    async with web_client("http1", shop(), web=WebSettings(json_strict=True, openapi_patch=patch)) as client:
        assert (await send(client, "POST /v1/pages/1?token=YQ", {})).status == 400
        assert (await send(client, "POST /v1/pages/1?token=YQ", {"token": "Yg=="})).json["token"] == "Yg=="
        assert (await send(client, "POST /v1/pages/1?limit=1", {"limit": 1})).status == 400


async def test_a_message_of_a_stream_is_checked_too():
    async with web_client("http1", shop(), web=STRICT) as client:
        headers, body = {"content-type": "application/connect+json"}, b'\0\0\0\0\x08{"a": 1}'
        [(_, last)] = (await client.request("POST", "/shop.v1.Shop/ImportProducts", headers, body)).envelopes
    assert json.loads(last)["error"]["code"] == "invalid_argument"
    assert b"unknown field 'a'" in last


@pytest.mark.slow
async def test_the_requests_of_a_grpcio_servicer_are_checked_too():
    from google.longrunning.operations_proto_pb2 import DESCRIPTOR

    servicers, name = grpcio.Servicers(), DESCRIPTOR.services_by_name["Operations"].full_name
    handler = grpcio.unary_unary_rpc_method_handler(lambda request, context: b"")
    servicers.add_registered_method_handlers(name, {"CancelOperation": handler})
    async with web_client("http1", servicers, web=STRICT) as client:
        for path in (f"/{name}/CancelOperation", "/v1/operations/a:cancel"):
            assert (await send(client, f"POST {path}", {})).status == 200
            response = await send(client, f"POST {path}", {"nmae": "a"})
            assert (response.status, "unknown field 'nmae'" in response.json["message"]) == (400, True)
