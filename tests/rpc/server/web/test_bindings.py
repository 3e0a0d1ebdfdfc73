"""The precedence of REST routes, and routes that cannot be told apart."""

import json
from itertools import permutations

import pytest

from orbit_net._rpc.codec.descriptor import HttpRule, MethodOptions
from orbit_net._rpc.server.web.bindings import bindings_of, matches, ranked
from orbit_net._rpc.server.web.schema import ApiSchema, Method
from orbit_net.cli import main


def rule(first, *more):
    return HttpRule(get=first, additional_bindings=list(map(rule, more)))


def routes(*templates):
    options = (MethodOptions(http=rule(*each.split())) for each in templates)
    methods = [Method(f"/S/M{index}", "", "", False, False, each) for index, each in enumerate(options)]
    found, errors, hidden = bindings_of(ApiSchema(), methods)
    return ranked(found), errors + hidden


def chosen(found, path):
    return next((int(binding.method.path[4:]) for binding, _ in matches(found, path)), None)


@pytest.mark.parametrize(
    ("templates", "paths"),
    [
        # From the left: a literal, then *, then **.
        (["/a/b/*", "/a/*/c", "/a/**", "/*/b/c"], {"/a/b/c": 0, "/a/x/c": 1, "/a/x/x": 2, "/a": 2, "/x/b/c": 3}),
        (["/a", "/a/*/b/**", "/a/**/c"], {"/a": 0, "/a/x/b/c": 1, "/a/x/y/c": 2}),
        # The longest literal tail that leaves ** a segment.
        (["/f/**", "/f/**/v", "/f/**/w/v"], {"/f/a/b/v": 1, "/f/a/%76": 1, "/f/a/w/v": 2, "/f/w/v": 1, "/f/v": 0}),
        (["/f/**/v"], {"/f/v": 0, "/f/a/v": 0}),
        (["/f/**", "/f/**/v/*"], {"/f/a/v/1": 1, "/f/v/1": 0, "/f/a/b/1": 0}),
        (["/f/**", "/f/*", "/f/**:do"], {"/f/a:do": 2, "/f/a:b": 1}),
    ],
)
def test_the_route_that_envoy_prefers_wins_in_any_order_of_declaration(templates, paths):
    for order in permutations(templates):
        found, errors = routes(*order)
        assert not errors
        assert {path: templates.index(order[chosen(found, path)]) for path in paths} == paths


def test_collections_and_resources_alternate_below_a_top_level_collection():
    nested, top = "/d/*/**/*", "/d/*"
    paths = ["/d" + "/x" * size for size in range(1, 7)]
    found, errors = routes("/d/*/**", f"{nested} {top}")
    assert ([chosen(found, path) for path in paths], errors) == ([1, 0, 1, 0, 1, 0], [])
    found, errors = routes(f"{nested} {top}")
    assert ([chosen(found, path) for path in paths], errors) == ([0] * 6, [])
    found, [error] = routes("/d/*/**", nested, top)
    assert ([chosen(found, path) for path in paths], error[:5]) == ([2, 0, 0, 0, 0, 0], "S.M1:")


@pytest.mark.parametrize(
    "templates",
    [("/a/*/**", "/a/**/*"), ("/a/*/**", "/a/**/b"), ("/a/**", "/a/**/*"), ("/a", "/a/**", "/a/*/**"), ("/a", "/%61")],
)
def test_a_route_that_no_request_reaches_is_reported_and_left_out(templates):
    found, [error] = routes(*templates)
    assert error.startswith("S.M1: ")
    assert len(found) == len(templates) - 1


@pytest.mark.slow
def test_gen_warns_of_routes_that_cannot_be_told_apart_and_fails_with_openapi(tmp_path, capsys):
    source = """syntax = "proto3"; import "google/api/annotations.proto"; message M { string a = 1; }
    service S {
      rpc One(M) returns (M) { option (google.api.http).get = "/{a=files/*}"; }
      rpc Two(M) returns (M) { option (google.api.http).get = "/files/{a}"; }
    }"""
    (tmp_path / "a.proto").write_text(source, "utf-8")
    for status, options in enumerate([[], [f"--openapi={tmp_path / 'a.json'}"]]):
        assert main(["gen", f"--out={tmp_path / 'out'}", *options, str(tmp_path)]) == status
        assert "S.Two: S.One" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize(
    "templates",
    [
        {"One(M)": "/{a=docs/*/**}", "Hidden(M)": "/{a=docs/*/**}/{b}", "Top(M)": "/{a=docs}/{b}"},
        {"One(M)": "/a/*/**", "Hidden(M)": "/a/**/*"},
        {"One(M)": "/a", "Hidden(M)": "/%61"},
        {"One(M)": "/a", "Hidden(stream M)": "/a"},
        {"Hidden(stream M)": "/a", "One(M)": "/a"},
        {"One(stream M)": "/a", "Hidden(stream M)": "/a"},
    ],
)
def test_gen_with_openapi_warns_of_a_hidden_route_and_describes_the_others(tmp_path, capsys, templates):
    methods = "".join(
        f'rpc {method} returns (M) {{ option (google.api.http) = {{post: "{path}" body: "file"}}; }}'
        for method, path in templates.items()
    )
    source = f"""syntax = "proto3"; import "google/api/annotations.proto"; import "google/api/httpbody.proto";
    message M {{ string a = 1; string b = 2; google.api.HttpBody file = 3; }} service S {{ {methods} }}"""
    (tmp_path / "a.proto").write_text(source, "utf-8")
    assert main(["gen", f"--out={tmp_path / 'out'}", f"--openapi={tmp_path / 'a.json'}", str(tmp_path)]) == 0
    [warning] = capsys.readouterr().err.splitlines()
    assert warning.startswith("warning: ")
    assert "S.Hidden: " in warning
    paths = json.loads((tmp_path / "a.json").read_bytes())["paths"]
    described = {each["post"]["summary"] for path, each in paths.items() if not path.startswith("/S/")}
    assert described == {method.partition("(")[0] for method in templates} - {"Hidden"}
