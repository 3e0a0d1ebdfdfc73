"""Query parameters and update masks of REST calls."""

import json
import random

import pytest

from support.shop import shop
from support.web import JSON, web_client

pytestmark = [pytest.mark.anyio, pytest.mark.once]


async def search(queries):
    async with web_client("http1", shop()) as client:
        return {query: await client.request("GET", f"/v1/products?{query}") for query in queries}


async def test_names_with_brackets_and_dots_are_applied():
    cases = {
        "labels%5Benv%5D=a&labels.b.c/d=e&labels[%C3%A4.x]=": {"labels": {"env": "a", "b.c/d": "e", "ä.x": ""}},
        "tags[]=a&tags=b,c&tags[2]=d": {"tags": ["a", "b,c", "d"]},
        "near[city]=a&near.line_1=b": {"near": {"city": "a", "line1": "b"}},
        "stops[0][city]=a&stops[0].line1=b&stops[1].city=c": {"stops": [{"city": "a", "line1": "b"}, {"city": "c"}]},
        "depots[07].city=a": {"depots": {"7": {"city": "a"}}},
        "mask.paths=a_b&mask.paths=c&mask[]=dE": {"mask": "aB,c,dE"},
        "limit.value=3": {"limit": 3},
        "extra.a.b=1&extra[c][]=2": {"extra": {"a": {"b": "1"}, "c": ["2"]}},
        'extra={"a":1}': {"extra": {"a": 1}},
        "_=1&utm[%FF]=%FF&pages=2&=": {},
    }
    assert {query: response.json for query, response in (await search(cases)).items()} == cases


async def test_usual_spellings_of_values_are_accepted():
    cases = {
        "deleted=True&page=007": {"deleted": True, "page": 7},
        "deleted=1&page=-01&limit=+00": {"deleted": True, "page": -1, "limit": 0},
        "deleted=FALSE&price=.5": {"price": 0.5},
        "price=-inf": {"price": "-Infinity"},
        "token=++8=": {"token": "++8="},
        "mask=display_name,+a.bC": {"mask": "displayName,a.bC"},
        "since=2024-01-31+12:00:00+01:00": {"since": "2024-01-31T11:00:00Z"},
        "age=-1h0.5m500ms": {"age": "-3630.500s"},
    }
    assert {query: response.json for query, response in (await search(cases)).items()} == cases


async def test_a_parameter_that_cannot_be_applied_is_rejected():
    queries = [
        *(
            "since.seconds=1",
            "near.town=a",
            "near=a",
            "labels=a",
            "labels[a]=1&labels.a=2",
            "labels[a][b]=1",
            "tags[=a",
        ),
        *("tags[5]=a", "tags[0]=a&tags[0]=b", "stops.city=a", "page[gt]=1", "page>=1", "page=", "page=1.5", "extra=a"),
        *("depots[a].city=b", "extra.a=1&extra.a.b=2", "price=1&token=AA", "mask.path=a", "since=2024-01-31T12:00:00"),
    ]
    assert {query: each.status for query, each in (await search(queries)).items()} == dict.fromkeys(queries, 400)


@pytest.mark.release
async def test_no_random_parameter_of_a_known_field_is_dropped_or_fails_the_server():
    rng, names = random.Random(1), ["tags", "labels", "mask", "limit", "extra", "near", "stops", "depots", "age"]
    steps, values = ["[]", "[0]", ".city", ".value", ".paths", "[", ".", "[a]"], ["1", "a", "[1]", "{}", "null"]
    queries = [
        "&".join(f"{name}{''.join(rng.choices(steps, k=rng.randrange(3)))}={rng.choice(values)}" for _ in range(count))
        for name in names
        for count in [1, 2] * 40
    ]
    for query, response in (await search(queries)).items():
        assert response.status in (200, 400), query
        assert response.json, query


async def test_the_query_adds_to_the_path_and_the_body_but_cannot_contradict_them():
    body = b'{"line_1": "a"}'
    async with web_client("http1", shop()) as client:
        merged = await client.request("PUT", "/v1/pages/01?page=1&limit=2&near.city=b&near.line1=a", JSON, body)
        for query in ("page=2", "near.line1=b"):
            assert (await client.request("PUT", f"/v1/pages/1?{query}", JSON, body)).status == 400
    assert merged.json == {"page": 1, "limit": 2, "near": {"line1": "a", "city": "b"}}


@pytest.mark.parametrize(
    ("query", "body", "added"),
    [
        ("deleted=true&other=1&$alt=json", {}, {"deleted": True}),
        ("tags=a&tags=b&labels[a]=b", {}, {"tags": ["a", "b"], "labels": {"a": "b"}}),
        ("near.city=b&near.line1=b", {"near": {"line1": "a"}}, {"near": {"line1": "a", "city": "b"}}),
        ("page=2&limit=x&deleted=false&tags=b", {"limit": 2, "deleted": True, "tags": ["a"]}, {}),
        ("deleted=true", {"deleted": None}, {"deleted": True}),
    ],
)
async def test_the_query_of_a_whole_body_route_sets_what_the_body_and_the_path_do_not(query, body, added):
    async with web_client("http1", shop()) as client:
        response = await client.request("POST", f"/v1/pages/1?{query}", JSON, json.dumps(body).encode())
    assert response.json == {"page": 1, **body, **added}


@pytest.mark.parametrize(
    ("query", "body"),
    [("deleted=true", {"deleted": False}), ("deleted=perhaps", {}), ("near.twon=a", {}), ("price=1", {"token": "YQ"})],
)
async def test_a_whole_body_route_rejects_a_parameter_that_it_cannot_apply(query, body):
    async with web_client("http1", shop()) as client:
        assert (await client.request("POST", f"/v1/pages/1?{query}", JSON, json.dumps(body).encode())).status == 400


@pytest.mark.parametrize(
    ("line", "body", "paths"),
    [
        ("PATCH /v1/products/a", {"displayName": "", "code": None}, ["display_name", "pin"]),
        ("PATCH /v1/products/a", {"origin": {"line1": "x"}, "labels": {"a": "b"}}, ["labels", "origin.line_1"]),
        ("PATCH /v1/products/a?update_mask=&product.state=1", {"origin": None}, ["origin", "state"]),
        ("PATCH /v1/products/a", {}, []),
        ("PATCH /v1/products/a?update_mask=code,origin.line1,a_1", {"state": 1}, ["pin", "origin.line_1", "a_1"]),
        ("PATCH /v1/products/a?updateMask=*", {"state": 1}, ["*"]),
        ("PATCH /v1/products/a?updateMask=labels.`myKey`", {}, ["labels.`myKey`"]),
        ("PATCH /v1/products", {"product": {"state": 1}, "validateOnly": True}, ["state"]),
        ("PATCH /v1/products", {"product": {"state": 1}, "update_mask": "name"}, ["name"]),
        ("PATCH /v1/products?update_mask=name", {"product": {"state": 1}}, ["name"]),
        ("PATCH /v1/products?update_mask=origin.line_1", {"updateMask": "name"}, ["name"]),
        ("PATCH /v1/names/a", {"origin": {"city": "b"}, "updateMask": ""}, ["origin.city"]),
        ("PATCH /v1/products/a?updateMask=state,newer", {"state": 1, "newer": 1}, ["state", "newer"]),
        ("PATCH /v1/products/a?updateMask=state,origin.newer", {"state": 1, "x": 1}, ["state", "origin.newer"]),
        ("PATCH /v1/products/a?updateMask=labels.a", {"labels": {"a": "b"}, "newer": 1}, ["labels.a"]),
        ("PATCH /v1/products/a?updateMask=origin", {"origin": {"city": "b"}, "state": "SOLD"}, ["origin"]),
        ("PUT /v1/products/a", {"state": 1, "newer": 1}, []),
    ],
)
async def test_only_a_patch_without_a_mask_gets_one_from_its_body(line, body, paths):
    async with web_client("http1", shop()) as client:
        response = await client.request(*line.split(), JSON, json.dumps(body).encode())
    assert (response.status, response.json.get("paths", [])) == (200, paths)


@pytest.mark.parametrize(
    ("target", "body", "cause"),
    [
        ("/v1/products/a", {"displayName": "a", "stat": 1}, "unknown field 'stat'"),
        ("/v1/products/a", {"origin": {"citi": "b"}}, "unknown field 'citi'"),
        ("/v1/products", {"product": {"state": 1}, "updateMsk": "name"}, "unknown field 'updateMsk'"),
        ("/v1/products", {"product": {"stat": 1}, "updateMask": "state"}, "would clear state"),
        ("/v1/products/a?updateMask=displayName", {"displayNam": "a"}, "would clear display_name"),
        ("/v1/products/a?updateMask=origin", {"origin": {"citi": "b"}}, "would clear origin"),
        ("/v1/products/a?updateMask=labels.a", {"lables": {"a": "b"}}, "would clear labels"),
        ("/v1/products/a?updateMask=state", {"state": "SOLD"}, "would clear state"),
        ("/v1/products/a?updateMask=*", {"stat": 1}, "would clear"),
    ],
)
async def test_a_patch_with_a_misspelt_name_is_rejected(target, body, cause):
    async with web_client("http1", shop()) as client:
        response = await client.request("PATCH", target, JSON, json.dumps(body).encode())
    assert response.status == 400
    assert cause in response.json["message"]


@pytest.mark.parametrize("body", [b'{"state": "SOLD"}', b"[1]", b'{"origin": 1}'])
async def test_an_invalid_patch_is_rejected_instead_of_clearing_a_field(body):
    async with web_client("http1", shop()) as client:
        assert (await client.request("PATCH", "/v1/products/a", JSON, body)).status == 400


async def test_the_error_for_an_unknown_enum_name_has_the_parameter_once():
    async with web_client("http1", shop()) as client:
        response = await client.request("PATCH", "/v1/products/a?product.state=SOLD", JSON, b"{}")
    assert (response.status, response.json["message"].count("state:")) == (400, 1)
