"""The precedence of REST routes, and routes that cannot be told apart."""

import json
from itertools import permutations, product

import pytest

from orbit_net._rpc.codec.descriptor import HttpRule, MethodOptions
from orbit_net._rpc.server.web.bindings import bindings_of, matches
from orbit_net._rpc.server.web.schema import ApiSchema, Method
from orbit_net.cli import main


def routes(*templates):
    options = (MethodOptions(http=HttpRule(get=each)) for each in templates)
    methods = [Method(f"/S/M{index}", "", "", False, False, each) for index, each in enumerate(options)]
    found, errors, hidden = bindings_of(ApiSchema(), methods)
    return sorted(found, key=lambda each: each.rank), errors + hidden


def paths_of(segments, longest):
    return ["/" + "/".join(each) for size in range(1, longest + 1) for each in product(segments, repeat=size)]


def test_a_route_whose_paths_are_a_subset_of_anothers_comes_first():
    found = [routes(f"/v{each}")[0][0] for each in paths_of(["a", "*", "**"], 4) if each.count("**") < 2]
    paths = ["/v", *(f"/v{each}" for each in paths_of("ab", 6))]
    described = [(each.shape, each.rank, set(filter(each.pattern.fullmatch, paths))) for each in found]
    for (shape, rank, matched), (other, other_rank, other_matched) in permutations(described, 2):
        assert (shape == other) == (matched == other_matched)
        assert rank < other_rank or not matched < other_matched, (shape, other)


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/f/a/b/versions", ["S.M1", "S.M0"]),
        ("/f/%76ersions", ["S.M1", "S.M0"]),
        ("/f/a:do", ["S.M2"]),
        ("/f/a:b", ["S.M0"]),
    ],
)
def test_literals_and_verbs_after_a_double_star_win(path, expected):
    ranked, _ = routes("/f/**", "/f/**/versions", "/f/**:do")
    assert [binding.method.name for binding, _ in matches(ranked, path)] == expected


@pytest.mark.parametrize("templates", [("/a/*/**", "/a/**/*"), ("/a", "/a/**", "/a/**/*"), ("/a", "/%61")])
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
        {"Hidden(M)": "/{a=docs/*/**}", "Nested(M)": "/{a=docs/*/**}/{b}", "Top(M)": "/{a=docs}/{b}"},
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
