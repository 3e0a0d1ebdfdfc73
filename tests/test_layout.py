"""The shape of the package: who may import whom, what the protocol core does without, and how large a module may be."""

import ast
from itertools import chain

import pytest

from support.layout import (
    MODULES,
    RANKS,
    ROOT,
    WRITTEN,
    circles,
    component,
    imports_of,
    is_generated,
    name_of,
    paths,
    tree_of,
)

pytestmark = pytest.mark.once

IMPURE = {"anyio", "asyncio", "logging", "os", "random", "select", "socket", "ssl", "threading", "time", "trio"}
ASYNCHRONOUS = (ast.AsyncFunctionDef, ast.AsyncFor, ast.AsyncWith, ast.Await)


@pytest.mark.slow
@paths(MODULES)
def test_imports_point_down(path):
    """A module imports its own package and what stands below it; for types also what stands beside it."""
    mine = component(name_of(path))
    assert mine in RANKS, f"{mine} has no rank"
    wrong = []
    for name, only_for_types in imports_of(path):
        if name != "orbit_net" and not name.startswith("orbit_net."):
            continue
        theirs = component(name)
        if theirs in (mine, ""):
            continue
        if RANKS[theirs] > RANKS[mine] or (RANKS[theirs] == RANKS[mine] and not only_for_types):
            wrong.append(name)
    assert wrong == []


@pytest.mark.slow
@paths(MODULES)
def test_no_event_loop_is_imported(path):
    """anyio is the only door to an event loop."""
    roots = {name.partition(".")[0] for name, _ in imports_of(path)}
    assert not roots & {"asyncio", "trio", "curio"}


def _check_purity(path, *, types=True):
    imported = {name.partition(".")[0] for name, only_for_types in imports_of(path) if types or not only_for_types}
    assert not imported & IMPURE
    assert [node.lineno for node in ast.walk(tree_of(path)) if isinstance(node, ASYNCHRONOUS)] == []


@pytest.mark.slow
@paths(sorted((ROOT / "wire").glob("*.py")))
def test_the_protocol_core_is_pure(path):
    """wire/ has no I/O, no clock, no randomness, no log, and nothing to await."""
    _check_purity(path)


@paths(sorted((ROOT / "codec").glob("*.py")))
def test_the_codec_is_pure(path):
    """Nor has the codec."""
    _check_purity(path)


@paths(sorted((ROOT / "raft" / "core").glob("*.py")))
def test_the_core_of_raft_is_pure(path):
    """The core of Raft is handed its clock and its randomness as well."""
    _check_purity(path, types=False)


@paths(sorted((ROOT / "transactions" / "core").glob("*.py")))
def test_the_cores_of_transactions_are_pure(path):
    """So are the coordinator's and the participants'."""
    _check_purity(path, types=False)


@paths(sorted((ROOT / "keyspace" / "core").glob("*.py")))
def test_the_key_space_is_pure(path):
    """So is what every node applies in the same way."""
    _check_purity(path, types=False)


@paths([path for path in MODULES if path.parent == ROOT / "net"])
def test_only_types_are_shared_with_the_layers_above(path):
    """net/ knows nothing of channels, servers, codecs or messages."""
    assert not {component(name) for name, _ in imports_of(path) if name.startswith("orbit_net")} & {
        "client",
        "codec",
        "model",
        "proto",
        "server",
    }


@pytest.mark.slow
def test_only_net_opens_sockets():
    """Sockets are opened by net/ alone."""
    openers = set()
    for path in MODULES:
        if is_generated(path):
            continue
        for node in ast.walk(tree_of(path)):
            if isinstance(node, ast.Attribute) and node.attr in {
                "connect_tcp",
                "connect_unix",
                "create_tcp_listener",
                "create_unix_listener",
            }:
                openers.add(component(name_of(path)))
    assert openers == {"net"}


@pytest.mark.slow
@paths(WRITTEN)
def test_public_names_are_sorted(path):
    """``__all__`` is a sorted list of names that exist; every package but the root has one."""
    tree = tree_of(path)
    public = [
        ast.literal_eval(node.value)
        for node in tree.body
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "__all__"
    ]
    if path.name == "__init__.py" and path.parent != ROOT:
        assert public, "a package names what is public"
    for names in public:
        assert names == sorted(names, key=_order)
        assert len(names) == len(set(names))
        assert not [name for name in names if name.startswith("_") and not name.startswith("__")]
        defined = set(chain.from_iterable(map(_defined, tree.body)))
        assert set(names) <= defined


def _order(name):
    """Constants, then classes, then the rest, as ruff sorts them."""
    return not name.isupper(), not name[:1].isupper(), name


def _defined(node):
    match node:
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            return [node.name]
        case ast.Assign():
            return [target.id for target in node.targets if isinstance(target, ast.Name)]
        case ast.AnnAssign(target=ast.Name()):
            return [node.target.id]
        case ast.Import() | ast.ImportFrom():
            return [alias.asname or alias.name for alias in node.names]
        case ast.If() | ast.Try():
            return list(chain.from_iterable(map(_defined, ast.iter_child_nodes(node))))
    return []


@pytest.mark.slow
@paths(WRITTEN)
def test_modules_say_what_they_are(path):
    """Every module has a docstring."""
    assert ast.get_docstring(tree_of(path))


def test_every_package_has_a_place():
    """Each package and module of the root has a rank, so a new one must be given its own."""
    assert _components() - set(RANKS) == set()


def test_every_place_has_a_package():
    """A rank names what is there; the root itself, and the generated services, are its parts as well."""
    assert set(RANKS) - _components() == {"", "services"}


def _components():
    names = {path.stem for path in ROOT.iterdir() if path.suffix == ".py" or (path / "__init__.py").exists()}
    return names - {"__init__"}


@pytest.mark.slow
def test_layers_do_not_know_each_other_in_a_circle():
    """Who stands beside another may name it in its types, and then is not named by it."""
    graph = {name: set() for name in RANKS if name}
    for path in MODULES:
        mine = component(name_of(path))
        if mine:
            graph[mine] |= {component(name) for name, _ in imports_of(path) if name.startswith("orbit_net.")} - {mine}
    assert circles(graph) == []


@pytest.mark.slow
def test_modules_import_each_other_in_no_circle():
    """Nor do modules, and imports for types count: who wants to read one of a circle has to read all of it."""
    graph = {name_of(path): set() for path in WRITTEN}
    for path in WRITTEN:
        graph[name_of(path)] = {name for name, _ in imports_of(path)} - {name_of(path)}
    assert circles(graph) == []


@pytest.mark.parametrize(
    ("graph", "expected"),
    [
        ({"a": {"b"}, "b": {"c"}, "c": set()}, []),
        ({"a": {"b"}, "b": {"a"}, "c": {"a"}}, [("a", "b")]),
        ({"a": {"b"}, "b": {"c"}, "c": {"a", "d"}, "d": {"e"}, "e": {"d"}}, [("a", "b", "c"), ("d", "e")]),
        ({"a": {"elsewhere"}}, []),
    ],
)
def test_a_circle_is_found(graph, expected):
    """Circles are found whole, and what only leads into one is not part of it."""
    assert circles(graph) == expected
