"""The modules of the package, and what each imports."""

import ast
from functools import cache, wraps
from itertools import chain
from pathlib import Path

import orbit_net

ROOT = Path(orbit_net.__file__).parent
MODULES = sorted(ROOT.rglob("*.py"))


def name_of(path):
    """Return the dotted name of a module."""
    parts = path.relative_to(ROOT.parent).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def is_generated(path):
    """Whether a module is written by ``make gen``."""
    return "proto" in path.relative_to(ROOT).parts


WRITTEN = [path for path in MODULES if not is_generated(path)]


@cache
def tree_of(path):
    """Return the syntax tree of a module."""
    return ast.parse(path.read_text("utf-8"))


def imports_of(path):
    """Yield the modules that a module imports at run time, in functions too."""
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
        if id(node) not in for_types:
            yield from names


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


def cycles(graph):
    """Return the cycles of a graph, each as the sorted names that reach each other; ``graph`` maps names to names."""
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
    """Check all ``modules`` in one test, and report those that fail."""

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
