"""A generated class that is completed on first use cannot be told from a dataclass that was built at import."""

import copy
import dataclasses
import inspect
import pickle
import pydoc
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from typing import get_type_hints
from unittest import mock

import pytest

from orbit_net.compiler import compile_protos
from orbit_net.compiler.importer import import_sources

PROTO = """
syntax = "proto3"; package shop; import "google/protobuf/any.proto";
enum Size { SMALL = 0; }
message Plain { string name = 1; Size size = 2; map<string, Plain> parts = 3; repeated int32 counts = 4; }
// Documented.
message Choice { string name = 1; oneof way { string card = 2; int32 points = 3; } google.protobuf.Any extra = 4; }
message Single { string name = 1; oneof way { string card = 2; } string old = 3 [deprecated = true]; }
"""
_numbers = count()


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    folder = tmp_path_factory.mktemp("deferred")
    (folder / "shop.proto").write_text(PROTO, "utf-8")
    return {path: text for path, text in compile_protos([str(folder)]).items() if path.endswith(".py")}


@pytest.fixture
def load(sources):
    """Return a function that imports the package anew, also in the form of earlier releases."""
    roots = []

    def imported(*, eager=False):
        def text_of(text):
            old = text.replace("@_pb.dataclass", "@dataclass(eq=False, repr=False)").replace("_pb.declare", "_pb.field")
            return f"from dataclasses import dataclass\n{old}" if eager else text

        roots.append(root := f"deferred_{next(_numbers)}")
        return import_sources({f"{root}/{path}": text_of(text) for path, text in sources.items()}, [f"{root}.shop"])[0]

    yield imported
    for name in [name for name in sys.modules if name.partition(".")[0] in roots]:
        del sys.modules[name]


def subclass(kind):
    @dataclasses.dataclass(eq=False, repr=False)
    class Extended(kind):
        note: str = ""

    return vars(Extended(name="a", note="b"))


def forwarding(kind):
    class Forwarding(kind):
        def __init__(self):
            super().__init__(name="a")

    return Forwarding().to_json(), Forwarding.__doc__


def patched(kind):
    with mock.patch.object(kind, "__init__", return_value=None):
        inside = vars(kind()), len(dataclasses.fields(kind)), vars(kind())
    return inside, kind("a").name


def autospecced(kind):
    with mock.patch.object(kind, "__init__", autospec=True, return_value=None) as constructor:
        kind(name="a")
    return constructor.call_args.kwargs


def matched(kind):
    match kind.parse(b"\n\1a"):
        case kind(name):
            return name


def assigned(kind):
    message = object.__new__(kind)
    message.points, message.card = 1, "a"
    return vars(message)


def misused(kind):
    with pytest.raises(TypeError) as raised:
        kind(nothing=1)
    return str(raised.value)


FIRST_USES = {
    "construct": lambda kind: vars(kind("a")),
    "parse": lambda kind: repr(kind.parse(b"\n\1a")),
    "json": lambda kind: bytes(kind.from_json('{"name": "a"}')),
    "fields": lambda kind: [(one.name, one.type, one.metadata.keys()) for one in dataclasses.fields(kind)],
    "is_dataclass": dataclasses.is_dataclass,
    "signature": lambda kind: (str(inspect.signature(kind)), kind.__init__.__qualname__),
    "doc": lambda kind: kind.__doc__,
    "hints": lambda kind: list(get_type_hints(kind)),
    "dir": lambda kind: (
        [name for name in dir(kind) if "_orbit_net" not in name and name != "__setattr__"],
        hasattr(kind, "name"),
    ),
    "pickle": lambda kind: repr(pickle.loads(pickle.dumps(kind)).parse(b"\n\1a")),
    "replace": lambda kind: repr(getattr(copy, "replace", dataclasses.replace)(kind.parse(b""), name="b")),
    "pool": lambda kind: kind.__proto_pool__.type_to_url[kind],
    **{use.__name__: use for use in (subclass, forwarding, patched, autospecced, matched, assigned, misused)},
}


@pytest.mark.parametrize("first", FIRST_USES)
def test_any_first_use_gives_what_an_eager_dataclass_gives(load, first):
    deferred, eager = load(), load(eager=True)
    for name in ("Plain", "Choice", "Single"):
        for use in (FIRST_USES[first], *FIRST_USES.values()):
            assert repr(use(getattr(deferred, name))) == repr(use(getattr(eager, name)))


@pytest.mark.slow
@pytest.mark.parametrize("eager", [False, True])
def test_help_shows_a_generated_class_and_its_module(load, eager):
    for subject in (load(eager=eager).Choice, load(eager=eager)):
        text = pydoc.plain(pydoc.render_doc(subject))
        assert "Documented." in text
        assert "points: " in text


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("name", ["Plain", "Choice", "Single"])
@pytest.mark.parametrize(("module", "decorator"), [("pydantic.dataclasses", "dataclass"), ("beartype", "beartype")])
def test_validating_decorator_works_as_the_first_use(load, name, module, decorator):
    kind = getattr(pytest.importorskip(module), decorator)(getattr(load(), name))
    assert kind.parse(bytes(kind(name="a"))).name == "a"
    with pytest.raises(Exception, match="name") as caught:
        kind(name=1)
    assert caught.typename in ("ValidationError", "BeartypeCallHintParamViolation")


@pytest.mark.slow
@pytest.mark.once
def test_msgspec_converts_a_message_with_a_oneof(load):
    json, kind = pytest.importorskip("msgspec.json"), load().Choice
    assert json.decode(json.encode(kind(points=1)), type=kind) == kind(points=1)


def test_import_builds_no_dataclass_and_any_finds_a_class_that_was_never_used(load):
    with mock.patch("dataclasses.dataclass", side_effect=AssertionError):
        shop = load()
    text = '{"extra": {"@type": "type.googleapis.com/shop.Plain", "name": "a"}}'
    assert shop.Choice.from_json(text).extra.unpack() == shop.Plain("a")


def test_star_import_gives_the_classes_of_eager_code(load):
    def imported(module):
        exec(f"from {module.__name__} import *", names := {})
        return sorted(names), bytes(names["Choice"](card="a"))

    assert imported(load()) == imported(load(eager=True))


def test_first_use_works_after_the_module_has_left_sys_modules(load):
    shop = load()
    del sys.modules[shop.__name__]
    assert shop.Plain("a").name == "a"


@pytest.mark.slow
def test_threads_that_use_a_class_first_at_the_same_time_see_one_complete_class(load):
    def use(kind, barrier):
        barrier.wait()
        message = kind(card="a")
        message.points = 1
        return dataclasses.replace(message, card="b").to_dict(), id(dataclasses.fields(kind)[0])

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(4) as pool:
            for _ in range(10):
                results = list(pool.map(use, [load().Choice] * 4, [threading.Barrier(4)] * 4))
                assert results == [({"card": "b"}, results[0][1])] * 4
    finally:
        sys.setswitchinterval(interval)
