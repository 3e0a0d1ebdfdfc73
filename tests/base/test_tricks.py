"""The package depends on the internals of other code only where :mod:`support.tricks` lists it."""

import ast
import re
import sys
import tomllib
from functools import cache
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

import orbit_net
from support import tricks
from support.layout import WRITTEN, tree_of

pytestmark = [pytest.mark.once, pytest.mark.slow]

ROOT = Path(__file__).parents[2]
DOCUMENTED = {"_asdict", "_exit", "_field_defaults", "_fields", "_getframe", "_make", "_missing_", "_replace"}
DOCUMENTED |= {"_is_gil_enabled", "_thread", "_value_"}
ONLY_IN_ANNOTATIONS = {"_Decompress", "_SubParsersAction", "_typeshed"}
FRAME_NAMES = re.compile(
    r"_getframe\w*|_current_frames|currentframe|get(outer|inner)frames|(extract|walk)_stack|set(trace|profile)"
    r"|(tb|cr|gi|ag)_frame|f_(back|code|globals|locals)"
)
SOURCE_NAMES = re.compile(r"(get|find)source(lines)?|get_source|linecache")
CODE_NAMES = re.compile(r"__code__|co_[a-z]+|dis")
ERROR_NAMES = re.compile(r"(.*[._])?(error|exc|exception|cause|failure|raised)(__)?")
"""Expressions that stand for an exception, by the package's naming conventions."""
SEARCHES = re.compile(r".*\.(search|match|fullmatch|sub|findall)|_[A-Z_]+")
"""Functions that search their argument: those of a pattern, also if a constant holds one."""
TEXT_METHODS = {"endswith", "find", "partition", "removeprefix", "rpartition", "split", "startswith"}
CLASS_NAMES = re.compile(r"cls|kind|\w*_class|[A-Z]\w*[a-z]\w*|.*\.(__class__|[A-Z]\w*[a-z]\w*)|type\(.*\)")
"""Expressions that stand for a class, by the package's naming conventions."""
METHODS = re.compile(r"__(init|new|call|[gs]etattr|getattribute|delattr|copy|deepcopy|reduce|reduce_ex|eq|hash)__")
DISTRIBUTIONS = {
    "google": "protobuf",
    "opentelemetry": "opentelemetry-api",
    "prometheus_client": "prometheus-client",
    "ruamel": "ruamel.yaml",
}
PROVIDED = {"_typeshed", "grpc", "js", "orbit_net", "psycopg", "pyodide", "pytest", "typing_extensions"}
"""Modules that the type checker, the browser or pytest provides; ``grpc``, which ``grpcio-which`` reports on; and
``psycopg``, which is imported only for a connection that the program has opened with it."""


@cache
def modules():
    """Return the syntax nodes of each module that is not generated, by its path in the package."""
    root = Path(orbit_net.__file__).parent
    return {path.relative_to(root).as_posix(): list(ast.walk(tree_of(path))) for path in WRITTEN}


def nodes_of(source):
    return list(ast.walk(ast.parse(source)))


def imported(nodes):
    """Yield the dotted names of absolute imports."""
    for node in nodes:
        match node:
            case ast.Import(names=names):
                yield from (each.name for each in names)
            case ast.ImportFrom(module=module, names=names, level=0):
                yield from (f"{module}.{each.name}" for each in names)
            case ast.Call(func=ast.Name(id="import_module"), args=[ast.Constant(value=name)]):
                yield name


def used(nodes):
    """Return the names of attributes, and of what is imported from other packages."""
    found = {part for name in imported(nodes) if not name.startswith("orbit_net") for part in name.split(".")}
    for node in nodes:
        match node:
            case ast.Attribute(attr=name):
                found.add(name)
            case ast.Call(func=ast.Name(id="getattr" | "hasattr" | "setattr"), args=[_, ast.Constant(value=name), *_]):
                found.add(name)
    return found


def defined(nodes):
    found = set()
    for node in nodes:
        match node:
            case ast.Attribute(value=ast.Name(id="self" | "cls"), attr=name, ctx=ast.Store()):
                found.add(name)
            case ast.Name(id=name, ctx=ast.Store()) | ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                found.add(name)
    return found


def reads_frames(nodes):
    calls = {ast.unparse(node.func) for node in nodes if isinstance(node, ast.Call)}
    return any(map(FRAME_NAMES.fullmatch, used(nodes))) or "inspect.stack" in {*calls, *imported(nodes)}


def reads_source(nodes):
    return any(map(SOURCE_NAMES.fullmatch, used(nodes)))


def reads_code(nodes):
    return any(map(CODE_NAMES.fullmatch, used(nodes)))


def is_error_text(node, variables=()):
    """Return whether an expression is the text of an exception, or one of the ``variables`` that hold such a text."""
    match node:
        case (
            ast.Call(func=ast.Name(id="str" | "repr"), args=[error])
            | ast.Attribute(value=error, attr="message" | "msg" | "strerror" | "verify_message")
            | ast.Subscript(value=ast.Attribute(value=error, attr="args"))
        ):
            return bool(ERROR_NAMES.fullmatch(ast.unparse(error)))
        case ast.BoolOp(values=values):
            return any(is_error_text(value, variables) for value in values)
        case ast.Call(func=ast.Attribute(value=value, attr="lower")):
            return is_error_text(value, variables)
    return isinstance(node, ast.Name) and node.id in variables


def searched(node):
    """Return the expressions that a node compares or searches."""
    match node:
        case ast.Compare(left=left, ops=[operator], comparators=[right]):
            return [] if isinstance(operator, ast.Is | ast.IsNot) else [left, right]
        case ast.Call(func=ast.Attribute(value=text, attr=method)) if method in TEXT_METHODS:
            return [text]
        case ast.Call(func=function, args=arguments) if SEARCHES.fullmatch(ast.unparse(function)):
            return arguments
    return []


def searches_error_text(nodes):
    for function in nodes:
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            inner = list(ast.walk(function))
            assignments = [node for node in inner if isinstance(node, ast.Assign) and is_error_text(node.value)]
            variables = {ast.unparse(node.targets[0]) for node in assignments}
            if any(is_error_text(text, variables) for node in inner for text in searched(node)):
                return True
    return False


def patches(nodes):
    """Return whether the code assigns to a class, a module, ``sys.modules``, or a special or private method."""
    foreign = {
        (each.asname or each.name).partition(".")[0]
        for node in nodes
        if isinstance(node, ast.Import | ast.ImportFrom) and not re.match(r"from (orbit_net|\.)", ast.unparse(node))
        for each in node.names
    }
    functions = {node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
    for node in nodes:
        match node:
            case ast.Attribute(value=owner, attr=name, ctx=ast.Store() | ast.Del()):
                if METHODS.fullmatch(name):
                    return True
            case ast.Assign(targets=[ast.Attribute(value=owner, attr=name)], value=ast.Name(id=function)):
                if name.startswith("_") and function in functions and ast.unparse(owner) != "self":
                    return True
            case ast.Call(
                func=ast.Name(id="setattr" | "delattr") | ast.Attribute(attr="__setattr__"), args=[owner, *_]
            ):
                pass
            case ast.Subscript(value=ast.Attribute(attr="modules") as owner, ctx=ast.Store() | ast.Del()):
                pass
            case _:
                continue
        text = ast.unparse(owner)
        if CLASS_NAMES.fullmatch(text) or text.partition(".")[0] in foreign:
            return True
    return False


def test_only_the_listed_modules_read_stack_frames():
    assert {path for path, nodes in modules().items() if reads_frames(nodes)} == tricks.FRAMES.keys()


def test_only_the_listed_modules_read_source_or_code_objects():
    assert {path for path, nodes in modules().items() if reads_source(nodes)} == tricks.SOURCE.keys()
    assert {path for path, nodes in modules().items() if reads_code(nodes)} == tricks.CODE_OBJECTS.keys()


def test_only_the_listed_modules_search_the_text_of_an_exception():
    found = {path for path, nodes in modules().items() if searches_error_text(nodes)}
    assert found == tricks.EXCEPTION_TEXTS.keys() | tricks.OWN_TEXTS


def test_only_the_listed_modules_change_a_class_or_a_module():
    assert {path for path, nodes in modules().items() if patches(nodes)} == tricks.PATCHES.keys() | tricks.OWN_CLASSES


def test_private_names_of_other_libraries_are_used_only_in_the_listed_modules():
    """A name that the package defines, or that has its prefix, is its own: ruff's SLF001 marks those accesses."""
    ours = set().union(DOCUMENTED, ONLY_IN_ANNOTATIONS, *map(defined, modules().values()))
    listed = {(path, name) for table in (tricks.OPTIONAL, tricks.REQUIRED) for path in table for name in table[path]}
    known = {name for _, name in listed}
    found = {
        (path, name)
        for path, nodes in modules().items()
        for name in used(nodes) - ours
        if re.match("_(?!orbit_net_)[^_]", name) or name in known
    }
    assert found - listed == set()
    root = Path(orbit_net.__file__).parent
    assert [one for one in listed if not re.search(rf"\b{one[1]}\b", (root / one[0]).read_text("utf-8"))] == []


def test_listed_modules_exist():
    assert {*tricks.OBSERVED, *tricks.PLACEHOLDERS, *tricks.INSTANCE_PATCHES} <= modules().keys()


def test_event_loop_modules_are_not_taken_from_sys_modules():
    for path in Path(orbit_net.__file__).parent.rglob("*.py"):
        assert not re.search(r"""sys\.modules(\[|\.get\()["'](asyncio|trio)""", path.read_text("utf-8")), path


@pytest.mark.parametrize(
    ("check", "source"),
    [
        (reads_frames, "sys._getframe(1)"),
        (reads_frames, "from inspect import currentframe"),
        (reads_frames, "inspect.stack()"),
        (reads_frames, "error.__traceback__.tb_frame"),
        (reads_source, "inspect.getsource(handler)"),
        (reads_code, "handler.__code__"),
        (reads_code, "import dis"),
        (searches_error_text, "def f(error): return 'closed' in str(error)"),
        (searches_error_text, "def f(error): return error.args[0].startswith('closed')"),
        (searches_error_text, "def f(cause): text = str(cause).lower(); return _CLOSED.search(text)"),
        (patches, "import socket; socket.create_connection = connect"),
        (patches, "from grpclib import client; client.Channel.close = close"),
        (patches, "setattr(type(value), name, wrapper)"),
        (patches, "type.__setattr__(kind, name, wrapper)"),
        (patches, "def wrapper(): ...\nanything._method = wrapper"),
        (patches, "anything.__init__ = wrapper"),
        (patches, "import sys; sys.modules['grpc'] = adapter"),
    ],
)
def test_checks_detect_a_new_trick(check, source):
    assert check(nodes_of(source))


def requirements():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    groups = [project["dependencies"], *project["optional-dependencies"].values()]
    return [Requirement(line) for group in groups for line in group]


def test_every_imported_package_is_declared():
    packages = {name.partition(".")[0] for nodes in modules().values() for name in imported(nodes)}
    needed = {DISTRIBUTIONS.get(name, name) for name in packages - sys.stdlib_module_names - PROVIDED}
    # These have compiled code, so they must not be declared: users of Validation, or of zstd, install them.
    compiled = {"protovalidate", "backports"}
    # These two are in the standard library from Python 3.14.
    assert needed - {one.name for one in requirements()} - {"annotationlib", "compression"} == compiled


@pytest.mark.parametrize("name", sorted(tricks.BOUNDED))
def test_dependency_whose_internals_are_used_is_bounded_at_the_tested_minor_version(name):
    tested = Version(re.search(rf"^{name}==(.*)", (ROOT / "constraints.txt").read_text("utf-8"), re.MULTILINE)[1])
    specifiers = [one.specifier for one in requirements() if one.name == name]
    assert specifiers
    assert all(tested in one and f"{tested.major}.{tested.minor + 1}" not in one for one in specifiers)
