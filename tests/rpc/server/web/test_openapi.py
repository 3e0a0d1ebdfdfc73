"""The OpenAPI document and the API page. tests/web_clients uses them in a generated client and a browser."""

import json
import re

import pytest

from orbit_net._rpc.codec.descriptor import CustomHttpPattern, HttpRule, MethodOptions
from orbit_net._rpc.server.web.bindings import bindings_of
from orbit_net._rpc.server.web.openapi import document
from orbit_net._rpc.server.web.schema import ApiSchema, Method
from orbit_net.cli import main
from orbit_net.errors import ConfigurationError
from orbit_net.server import WebSettings
from support.shop import PROTO, shop
from support.web import TRANSPORTS, web_client

pytestmark = [pytest.mark.anyio, pytest.mark.once]


async def served(**settings):
    async with web_client("http1", shop(), web=WebSettings(openapi_path="/api", **settings)) as client:
        return (await client.request("GET", "/api")).json


@pytest.mark.slow
async def test_the_document_has_field_behaviors_streams_and_raw_bodies():
    found = await served(json_proto_names=True)
    schemas, paths = found["components"]["schemas"], found["paths"]
    product, manual = schemas["shop.v1.Product"], paths["/v1/manuals/{path}"]["put"]
    assert (product["required"], schemas["shop.v1.Product-patch"].get("required")) == (["display_name"], None)
    assert product["properties"]["owner"]["readOnly"] is product["properties"]["pin"]["writeOnly"] is True
    events = paths["/v1/products:watch"]["get"]["responses"]["200"]["content"]["text/event-stream"]
    assert events["x-message"] == {"$ref": "#/components/schemas/shop.v1.Product"}
    assert [*manual["requestBody"]["content"], *manual["responses"]["200"]["content"]] == [
        "application/octet-stream"
    ] * 2


def test_each_route_has_one_operation_whose_id_does_not_depend_on_the_order():
    def ids(rules):
        methods = [
            Method("/S/M", "", "", False, False, MethodOptions(http=HttpRule(get="/", additional_bindings=rules)))
        ]
        text = json.dumps(document(ApiSchema(), methods, bindings_of(ApiSchema(), methods)[0], {}))
        return set(re.findall(r'"operationId": "(.*?)"', text))

    rules = [HttpRule(post=path) for path in ("/a/*", "/a/**", "/a/b", "/a:b")]
    rules += [HttpRule(custom=CustomHttpPattern(kind=kind, path="/a/b")) for kind in ("*", "PURGE")]
    assert len(ids(rules)) == 8
    assert ids(rules) == ids(rules[::-1]) > ids(rules[1:2]) == {"S.M", "S.M.connect", "S.M.post_a_all"}


@pytest.mark.slow
async def test_the_server_and_gen_apply_a_patch_alike(tmp_path):
    schemes = {"key": {"type": "apiKey", "in": "header", "name": "x-key"}}
    patch = {"info": {"title": "Shop"}, "tags": None, "components": {"securitySchemes": schemes}}
    found, given, written = await served(openapi_patch=patch), tmp_path / "patch.json", tmp_path / "api.json"
    assert (found["info"], found["security"], "tags" in found) == (
        {"title": "Shop", "version": "v1"},
        [{"key": []}],
        False,
    )
    options = [f"-I{PROTO.parent}", f"--out={tmp_path / 'out'}", f"--openapi={written}", f"--openapi-patch={given}"]
    for text, status in (("[]", 1), ("{", 1), (json.dumps(patch), 0)):
        given.write_text(text, "utf-8")
        assert main(["gen", *options, str(PROTO)]) == status
    assert json.loads(written.read_bytes()) == found


@pytest.mark.parametrize("transport", TRANSPORTS)
async def test_the_page_has_a_strict_policy_and_no_markup_from_comments(transport):
    async with web_client(transport, shop(), web=WebSettings(docs_path="/docs")) as client:
        page = await client.request("GET", "/docs")
    assert page.headers["content-security-policy"].startswith("default-src 'none'")
    assert "unsafe" not in page.headers["content-security-policy"]
    assert json.loads(re.search(rb'id="openapi".*?>(.*?)<', page.body)[1]) == await served()


@pytest.mark.parametrize(
    ("name", "value"), [("docs_path", "/healthz"), ("openapi_patch", []), ("openapi_patch", {"a": b""})]
)
def test_invalid_settings_are_rejected(name, value):
    with pytest.raises(ConfigurationError, match=name):
        WebSettings(**{name: value})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("// note\n{}", "// note"),
        ("", "end of the file"),
        ('{"a": NaN}', "float"),
        (r'{"a": "\ud83d"}', "surrogate"),
        ('{"x-generator": null}', "x-generator"),
    ],
)
def test_gen_names_the_mistake_in_a_patch_and_writes_nothing(tmp_path, capsys, text, cause):
    given = tmp_path / "patch.json"
    given.write_text(text, "utf-8")
    options = [f"--out={tmp_path / 'out'}", f"--openapi={tmp_path / 'api.json'}", f"--openapi-patch={given}"]
    assert main(["gen", f"-I{PROTO.parent}", *options, str(PROTO)]) == 1
    assert cause in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == [given]
