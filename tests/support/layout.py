"""What the tests of the package's shape read: its layers, its modules, and who imports whom."""

import ast
from functools import cache, wraps
from itertools import chain
from pathlib import Path

import orbit_net

ROOT = Path(orbit_net.__file__).parent
MODULES = sorted(ROOT.rglob("*.py"))

RANKS = {
    "containment": 0,
    "context": 0,
    "deprecation": 0,
    "event_loop": 0,
    "extras": 0,
    "fork": 0,
    "json_text": 0,
    "late_names": 0,
    "log_gate": 0,
    "printable": 0,
    "privacy": 0,
    "read_only": 0,
    "recent": 0,
    "status": 0.1,
    "together": 0.1,
    "errors": 0.2,
    "log_filter": 0.2,
    "openable": 0.3,
    # The root puts the filter before the logs.
    "": 0.5,
    "alarm": 0.6,
    # Whatever has something to tell stands above it.
    "observe": 0.6,
    "tasks": 0.5,
    # What settings are checked by: above the errors that it raises, below everything that has settings.
    "checks": 0.5,
    "disk": 0.5,
    "codec": 1,
    "interceptor": 1,
    "wire": 1,
    # Generated messages inherit from `message`, whose methods call the codec.
    "message": 1.1,
    "proto": 1.2,
    "model": 1.3,
    "details": 2,
    "net": 2,
    "client": 3,
    "server": 3,
    "sync": 3.2,
    # The stubs and bases that are generated beside the messages stand on both sides, and below what uses them.
    "services": 3.5,
    # What messaging and transactions ask alike.
    "directory": 3.7,
    "security": 3.7,
    "benchmark": 4,
    "channelz": 4,
    "frameworks": 4,
    "health": 4,
    "interceptors": 4,
    "load": 4,
    "messaging": 4,
    "raft": 4,
    "reflection": 4,
    "transactions": 4,
    "keyspace": 4.5,
    "orbit_rs": 5,
    "telemetry": 5,
    "testing": 5,
    "grpclib": 5.5,
    "compiler": 6,
    "node": 6.5,
    "cli": 7,
}
"""The layers: imports point only down this list, and what has one rank knows of each other at most for types."""


def name_of(path):
    """Return the dotted name of a module."""
    parts = path.relative_to(ROOT.parent).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def component(name):
    """Return which entry of ``RANKS`` a module of orbit_net belongs to."""
    parts = name.split(".")[1:]
    if parts[:1] == ["proto"] and parts[-1] in ("services", "services_sync"):
        return "services"
    return parts[0] if parts else ""


def is_generated(path):
    """Whether a module is written by ``make gen``."""
    return "proto" in path.relative_to(ROOT).parts


WRITTEN = [path for path in MODULES if not is_generated(path)]


@cache
def tree_of(path):
    """Return the syntax tree of a module."""
    return ast.parse(path.read_text())


def imports_of(path):
    """Yield ``(module, only_for_types)`` for every import of a module, wherever in its text it stands."""
    tree = tree_of(path)
    for_types = {
        id(node)
        for block in ast.walk(tree)
        if isinstance(block, ast.If) and ast.unparse(block.test) in ("TYPE_CHECKING", "typing.TYPE_CHECKING")
        for node in chain.from_iterable(ast.walk(statement) for statement in block.body)
    }
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names = _names_from(path, node)
        else:
            continue
        for name in names:
            yield name, id(node) in for_types


def _names_from(path, node):
    module = node.module or ""
    if node.level:
        package = name_of(path).split(".")
        package = package if path.name == "__init__.py" else package[:-1]
        module = ".".join([*package[: len(package) - node.level + 1], *module.split(".")]).rstrip(".")
    # "from orbit_net import errors" names a module of the package, not the package.
    submodules = [f"{module}.{alias.name}" for alias in node.names if _is_module(f"{module}.{alias.name}")]
    return submodules if len(submodules) == len(node.names) else [module, *submodules]


def _is_module(name):
    path = ROOT.parent.joinpath(*name.split("."))
    return path.with_suffix(".py").exists() or (path / "__init__.py").exists()


def circles(graph):
    """Return the circles of a graph, each as the sorted names that reach each other; ``graph`` maps names to names."""
    reached = {name: _reached(name, graph) for name in graph}
    found = {
        tuple(sorted(to for to in reached[name] if name in reached[to])) for name in graph if name in reached[name]
    }
    return sorted(found)


def _reached(name, graph):
    seen, waiting = set(), [name]
    while waiting:
        for to in graph[waiting.pop()]:
            if to not in seen and to in graph:
                seen.add(to)
                waiting.append(to)
    return seen


def paths(modules):
    """Check every one of ``modules`` in one test, and say which are not as they should be."""

    def decorate(check):
        @wraps(check)
        def test():
            wrong = []
            for path in modules:
                try:
                    check(path)
                except AssertionError as error:
                    wrong.append(f"{path.relative_to(ROOT)}: {error}")
            assert not wrong, "\n".join(wrong)

        del test.__wrapped__  # pytest would look for its parameter
        return test

    return decorate
