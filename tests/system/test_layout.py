"""Rules of the package that import-linter cannot state. Its contracts, in pyproject.toml, check the layers."""

import ast

import pytest

from support.layout import ROOT, WRITTEN, cycles, imports_of, name_of, paths, tree_of

pytestmark = pytest.mark.once

IMPURE = {"anyio", "asyncio", "logging", "os", "random", "select", "socket", "ssl", "threading", "time", "trio"}
ALLOWED = {ROOT / "_rpc/codec/json/plugin_names.py": {"logging"}}
"""A codec returns only the message, so it has no other way to warn of a field that a peer may lose."""
ASYNCHRONOUS = (ast.AsyncFunctionDef, ast.AsyncFor, ast.AsyncWith, ast.Await)
OPENERS = {"connect_tcp", "connect_unix", "create_tcp_listener", "create_unix_listener", "from_socket"}


@pytest.mark.slow
@pytest.mark.parametrize(
    "core",
    [
        "_rpc/http2",
        "_rpc/codec",
        "_transports/raft/core",
        "_transports/transactions/core",
        "_orbit_node/keyspace/core",
    ],
)
def test_sans_io_modules_use_no_io_clock_randomness_or_logging(core):
    files = sorted((ROOT / core).rglob("*.py"))
    assert files
    for path in files:
        assert {name.partition(".")[0] for name in imports_of(path)} & IMPURE == ALLOWED.get(path, set()), path
        assert [node.lineno for node in ast.walk(tree_of(path)) if isinstance(node, ASYNCHRONOUS)] == [], path


@pytest.mark.slow
def test_only_the_transport_opens_sockets():
    folders = {
        path.parent.relative_to(ROOT).as_posix()
        for path in WRITTEN
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Attribute) and node.attr in OPENERS
    }
    assert folders == {"_rpc/transport/sockets"}


@pytest.mark.slow
@paths(WRITTEN)
def test_every_module_has_a_docstring(path):
    assert ast.get_docstring(tree_of(path))


@pytest.mark.slow
def test_modules_have_no_import_cycle_at_run_time():
    assert cycles({name_of(path): set(imports_of(path)) - {name_of(path)} for path in WRITTEN}) == []


@pytest.mark.slow
def test_no_import_cycle_has_more_than_six_modules_even_with_annotations():
    private = {name_of(path): path for path in WRITTEN if path.relative_to(ROOT).parts[0].startswith("_")}
    graph = {name: set() for name in private}
    for name, path in private.items():
        for node in ast.walk(tree_of(path)):
            if isinstance(node, ast.ImportFrom) and node.module:
                for each in node.names:
                    submodule = f"{node.module}.{each.name}"
                    graph[name].add(submodule if submodule in private else node.module)
    assert [cycle for cycle in cycles(graph) if len(cycle) > 6] == []


@pytest.mark.parametrize(
    ("graph", "expected"),
    [
        ({"a": {"b"}, "b": {"c"}, "c": set()}, []),
        ({"a": {"b"}, "b": {"a"}, "c": {"a"}}, [("a", "b")]),
        ({"a": {"b"}, "b": {"c"}, "c": {"a", "d"}, "d": {"e"}, "e": {"d"}}, [("a", "b", "c"), ("d", "e")]),
        ({"a": {"elsewhere"}}, []),
    ],
)
def test_cycle_finder_returns_all_members_of_each_cycle(graph, expected):
    assert cycles(graph) == expected
