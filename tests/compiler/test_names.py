"""Names of protos that Python, or what generated classes derive from, has a use for already."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from types import ModuleType
from typing import Any, get_type_hints

import betterproto2
import pytest
from google.protobuf.compiler.plugin_pb2 import CodeGeneratorRequest
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
    MethodDescriptorProto,
    ServiceDescriptorProto,
)
from hypothesis import given, settings
from hypothesis import strategies as st

from orbit_net.cli import main
from orbit_net.client import Channel, Stub
from orbit_net.codec import Codec
from orbit_net.compiler import CompileError, generate
from orbit_net.compiler.casing import snake_case
from orbit_net.compiler.frontend.descriptors import read_descriptors
from orbit_net.compiler.members import field_names
from orbit_net.compiler.reserved_names import FIELDS, METHODS
from orbit_net.message import Message
from orbit_net.server import Service

Gen = Callable[[dict[str, str]], str]
Import = Callable[[str], ModuleType]

ALIASES = {"compression", "deadline", "hash_key", "metadata", "retry", "timeout", "wait_for_ready"}
"""Deprecated attributes of a stub. Calls do not read them, so an rpc keeps such a name and replaces the attribute."""


def _proto(text: str, package: str = "a") -> dict[str, str]:
    return {f"{package}.proto": f'syntax = "proto3"; package {package};\n{text}'}


def _rpcs(names: list[str]) -> tuple[str, str]:
    """Return what the plugin says of a service with these rpcs, and the error."""
    methods = [MethodDescriptorProto(name=name, input_type=".a.M", output_type=".a.M") for name in names]
    file = FileDescriptorProto(
        name="a.proto",
        package="a",
        syntax="proto3",
        message_type=[DescriptorProto(name="M")],
        service=[ServiceDescriptorProto(name="Svc", method=methods)],
    )
    response = generate(CodeGeneratorRequest(file_to_generate=["a.proto"], proto_file=[file]))
    return (response.file[0].content if response.file else "", response.error)


def _classes(text: str) -> dict[str, Any]:
    """Run the text of stubs whose messages are all called M."""
    module: dict[str, Any] = {}
    exec(text.replace("from . import M", "M = object()"), module)
    return module


def _attributes(made: object) -> set[str]:
    return {name for name in dir(made) if not name.startswith("__")} - ALIASES


def test_the_names_are_those_of_the_classes() -> None:
    """Methods, properties and what a constructor sets count, of both sides and of messages."""
    assert {"having", "channel", "_options", "_unary_unary"} <= METHODS
    assert (set(dir(Stub)) | set(dir(Service)) | set(vars(Stub(Channel("h:1"))))) - METHODS == ALIASES
    assert {"parse", "load", "dump", "to_dict", "is_set", "_unknown_fields", "_betterproto"} < FIELDS
    assert set(dir(betterproto2.Message)) <= FIELDS
    assert all(name.startswith(("__", "_orbit_net_")) for name in set(dir(Message)) - FIELDS)


def test_rpcs_called_like_any_attribute() -> None:
    """Whatever an rpc is called, a stub and a base keep what they are made of."""
    names = sorted(name for name in METHODS if not name.startswith("__"))
    camel = ["Retry", "Compression", "WaitForReady", "HashKey", "Having", "Channel", "Timeout"]
    for rpcs in (names, camel):
        text, error = _rpcs(rpcs)
        assert not error
        module = _classes(text)
        for made, original in ((module["SvcStub"], Stub), (module["SvcBase"], Service)):
            own = {name for name in vars(made) if not name.startswith("__")} - {"_abc_impl"}
            assert len(own) == len(rpcs)
            assert not own & METHODS
            assert all(getattr(made, name) is getattr(original, name) for name in _attributes(original) - {"_abc_impl"})


def test_rpcs_with_two_underscores() -> None:
    """Names that Python has a meaning for keep one of their underscores."""
    names = [*sorted(name for name in METHODS if name.startswith("__")), "__x", "__call__", "__"]
    text, error = _rpcs(names)
    assert not error
    for made, original in (("SvcStub", Stub), ("SvcBase", Service)):
        cls = _classes(text)[made]
        renamed = {f"_{name.lstrip('_')}" for name in names}
        assert renamed <= set(vars(cls))

        class Empty(original):
            """Has what the interpreter gives each class, which is more from 3.13 on."""

        own = {"__mapping__", "__descriptors__", "__comments__", *vars(Empty)}
        assert set(vars(cls)) <= renamed | own
        assert cls.__init__ is original.__init__


@pytest.mark.parametrize(
    ("names", "twins"),
    [(["Having", "having_"], "Having and having_"), (["Import", "import"], "Import and import")],
)
def test_rpcs_that_become_one(names: list[str], twins: str) -> None:
    """An underscore that was added makes no second method of a name."""
    assert f"a.proto: the rpcs {twins} of a.Svc would both be called" in _rpcs(names)[1]


def test_fields_called_like_attributes_of_messages(gen: Gen, imported: Import) -> None:
    """They get an underscore, and the messages do all that messages do."""
    names = sorted(name for name in FIELDS if not name.startswith("__") and snake_case(name) == name)
    fields = "\n".join(f"int32 {name} = {number};" for number, name in enumerate(names, 1))
    assert not gen(
        _proto(f"message M {{ {fields} }}\nmessage N {{ map<string, M> load = 1; oneof o {{ M parse = 2; }} }}")
    )
    module = imported("a")
    message = module.M(**{f"{name}_": number for number, name in enumerate(names, 1)})
    data = Codec().encode(message, module.M)
    assert data == bytes(message) == message.SerializeToString()
    assert Codec().decode(data, module.M) == module.M.parse(data) == message
    outer = module.N(load_={"k": message}, parse_=message)
    assert Codec().decode(Codec().encode(outer, module.N), module.N) == module.N.parse(bytes(outer)) == outer


def test_fields_with_two_underscores(gen: Gen, imported: Import) -> None:
    """They keep one of them, so that Python makes no other name of them."""
    names = ["__x", "__class__", "__init__", "__", "__Upper_case"]
    fields = "\n".join(f"int32 {name} = {number};" for number, name in enumerate(names, 1))
    assert not gen(_proto(f"message M {{ {fields} }}"))
    module = imported("a")
    message = module.M(_x=1, _class__=2, _init__=3, _=4, _Upper_case=5)
    assert Codec().encode(message, module.M) == bytes(message) == bytes([8, 1, 16, 2, 24, 3, 32, 4, 40, 5])
    assert Codec().decode(bytes(message), module.M) == message


KEYWORDS = ["class", "None", "import", "lambda", "async", "def", "True", "match", "type", "int", "list", "str", "self"]


def test_keywords_and_builtins(gen: Gen, imported: Import) -> None:
    """Fields, rpcs, oneofs and enum values called like keywords and builtins are generated."""
    fields = "\n".join(
        f"{kind} {name} = {number};"
        for number, (kind, name) in enumerate(
            zip(
                [
                    "int32",
                    "string",
                    "bytes",
                    "bool",
                    "repeated int32",
                    "float",
                    "M",
                    "Kind",
                    "map<string, M>",
                    "int64",
                    "M",
                    "bool",
                    "M",
                ],
                KEYWORDS,
                strict=True,
            ),
            1,
        )
    )
    values = "\n".join(
        f"{name} = {number};" for number, name in enumerate(["None", "class", "name", "value", "real", "int"])
    )
    rpcs = "\n".join(f"rpc {name}(M) returns (M);" for name in [*KEYWORDS, "print", "super", "float", "dict", "bytes"])
    assert not gen(_proto(f"message M {{ {fields} }}\nenum Kind {{ {values} }}\nservice Svc {{ {rpcs} }}"))
    module, services = imported("a"), imported("a.services")
    message = module.M(class_=1, none="x", import_=b"y", lambda_=True, async_=[1], def_=0.5, match=module.Kind.value)
    message.true = module.M(int=5, str=True, list=module.M(self=module.M()))
    message.type = {"k": module.M()}
    assert Codec().decode(Codec().encode(message, module.M), module.M) == module.M.parse(bytes(message))
    assert [kind.name for kind in module.Kind] == ["None_", "class_", "name", "value", "real", "int"]
    assert {"class_", "none", "print", "int", "dict", "self"} <= set(vars(services.SvcStub))


def test_map_entries_are_no_classes(gen: Gen, imported: Import) -> None:
    """A message may be called like the entries of a map."""
    assert not gen(
        _proto(
            "message Foo { map<string, int32> bar = 1; FooBarEntry entry = 2; }\nmessage FooBarEntry { string x = 1; }"
        )
    )
    module = imported("a")
    message = module.Foo(bar={"k": 1}, entry=module.FooBarEntry(x="y"))
    assert module.Foo.parse(bytes(message)) == message


def test_comments_of_any_characters(gen: Gen, imported: Import) -> None:
    """Line ends of other systems, quotes, backslashes and control characters do no harm."""
    text = '// One\r\n// "two" \\N \x0c \x7f """three"""\r\nmessage M {\r\n  // end"\r\n  int32 a = 1; // \\\r\n}\r\n'
    assert not gen(_proto(f"{text}// four\x0c\r\nservice S {{}}"))
    assert "\\x0c" in imported("a").M.__doc__
    assert imported("a.services").SStub.__doc__ == "four\\x0c"


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        (
            "message Foo { message Bar {} } message FooBar {}",
            "a.Foo.Bar and a.FooBar both become the Python class FooBar; rename one",
        ),
        (
            "enum Foo_Bar { A = 0; } message FooBar {}",
            "a.Foo_Bar and a.FooBar both become the Python class FooBar; rename one",
        ),
        (
            "message M { enum A { X = 0; } } message M_A {}",
            "a.M.A and a.M_A both become the Python class MA; rename one",
        ),
        ("message None {}", "a.None cannot become a Python class called 'None'; rename it"),
        ("enum true { X = 0; }", "a.true cannot become a Python class called 'True'; rename it"),
        ("message _1 {}", "a._1 cannot become a Python class called '1'; rename it"),
        (
            "message DeprecationWarning {}",
            "a.DeprecationWarning cannot become a Python class called 'DeprecationWarning'; rename it",
        ),
        (
            "message M { int32 FooBar = 1; int32 foo_bar = 2; }",
            "a.M: the fields FooBar and foo_bar both become foo_bar; rename one",
        ),
        (
            "message M { int32 Load = 1; int32 load_ = 2; }",
            "a.M: the fields Load and load_ both become load_; rename one",
        ),
        (
            "enum E { option allow_alias = true; E_1 = 0; E__1 = 0; }",
            "a.E: the values E_1 and E__1 both become _1; rename one",
        ),
        ("enum E { mro = 0; }", "a.E.mro: Python's enums cannot have a value called mro"),
        (
            "message M { enum E { X = 0; _missing_ = 1; } }",
            "a.M.E._missing_: Python's enums cannot have a value called",
        ),
        ("enum E { X = 0; __y = 1; }", "a.E.__y: Python's enums cannot have a value called __y"),
        ("service _1 {}", "the service a._1 has no name that Python can have; rename it"),
    ],
)
def test_refused(gen: Gen, text: str, complaint: str) -> None:
    """One line names the file and what cannot be called so, also where no rpc uses it; nothing is written."""
    assert gen(_proto(text)).startswith(f"a.proto: {complaint}")


@pytest.mark.parametrize(
    ("packages", "complaint"),
    [
        (
            ["b.lambda.v1"],
            "b.lambda.v1.proto: Python cannot import a package called b.lambda.v1: lambda is a keyword; rename it",
        ),
        (["None"], "None.proto: Python cannot import a package called None: None is a keyword; rename it"),
        (["b.__x"], "b.__x.proto: Python keeps names like __x for itself; rename the package b.__x"),
        (
            ["message_pool.v1"],
            "message_pool.v1.proto: the package message_pool.v1 would hide the module message_pool",
        ),
        (["a", "a.M"], "a.proto: the module a.M would replace the class M; rename one"),
        (
            ["a", "a.services.v1"],
            "the generated stub module would be shadowed by the package a.services; choose another module=NAME",
        ),
    ],
)
def test_packages_refused(gen: Gen, packages: list[str], complaint: str) -> None:
    """So is a package that Python cannot import, or that hides something else."""
    text = "message m { int32 x = 1; }\nservice Svc {}"
    assert gen({name: body for package in packages for name, body in _proto(text, package).items()}).startswith(
        complaint
    )


def test_packages_with_similar_names(gen: Gen, imported: Import) -> None:
    """Each gets an alias of its own in a module that uses them."""
    packages = ["z.fooBar", "z.foo_bar", "z.foo.bar"]
    protos = {name: text for package in packages for name, text in _proto("message M {}", package).items()}
    imports = "".join(f'import "{name}";' for name in protos)
    fields = "".join(f"{package}.M f{number} = {number};" for number, package in enumerate(packages, 1))
    assert not gen(protos | _proto(f"{imports} message U {{ {fields} }}", "z.user"))
    hints = get_type_hints(imported("z.user").U, localns={})
    assert [hints[f"f{number}"] for number in (1, 2, 3)] == [imported(package).M | None for package in packages]


IMPORTED = ["betterproto2", "builtins", "dataclass", "datetime", "default_message_pool", "google_protobuf", "_pb"]
IMPORTED += ["warnings", "super", "int", "dict", "list", "float"]
USES_ALL = """import "google/protobuf/timestamp.proto";
    message M {{ {} map<int32, google.protobuf.Timestamp> times = 101;
    repeated float old = 102 [deprecated = true]; }}"""


@pytest.mark.parametrize("hidden_by", ["fields", "packages"])
def test_imports_are_not_hidden(gen: Gen, imported: Import, hidden_by: str) -> None:
    """Fields and subpackages may have the names of the modules and builtins that generated code uses."""
    fields = "".join(f"int32 {name} = {number};" for number, name in enumerate(IMPORTED, 1) if hidden_by == "fields")
    packages = [f"a.{name}" for name in IMPORTED if hidden_by == "packages"]
    below = {name: text for package in packages for name, text in _proto("", package).items()}
    assert not gen(_proto(USES_ALL.format(fields)) | below)
    for package in packages:
        imported(package)
    cls = imported("a").M
    message = cls(times={1: datetime(2020, 1, 1, tzinfo=UTC)})
    assert cls.parse(bytes(message)) == message
    with pytest.warns(DeprecationWarning, match=r"M\.old is deprecated"):
        cls(old=[0.5])


def test_output_that_cannot_be_written(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """What the disk refuses is one line as well."""
    proto = tmp_path / "a.proto"
    proto.write_text('syntax = "proto3"; message M {}', encoding="utf-8")
    assert main(["gen", f"--proto-path={tmp_path}", f"--out={proto / 'out'}", str(proto)]) == 1
    complaint = capsys.readouterr().err
    assert complaint.startswith(f"orbit-net gen: cannot write to --out {proto / 'out'}: ")
    assert complaint.count("\n") == 1


names = st.lists(
    st.one_of(
        st.text("abAB1_", min_size=1, max_size=6).filter(lambda name: not name[0].isdigit()),
        st.sampled_from([*sorted(FIELDS), *KEYWORDS, "FooBar", "foo_bar", "fooBar", "Load", "Parse"]),
    ),
    unique=True,
    max_size=8,
)


@pytest.mark.slow
@settings(max_examples=200)
@given(names)
def test_fields_of_any_names(found: list[str]) -> None:
    """Fields get names of their own, none of which has another meaning, or are refused with file and message."""
    fields = [
        FieldDescriptorProto(name=name, number=number, type=FieldDescriptorProto.TYPE_INT32)
        for number, name in enumerate(found, 1)
    ]
    file = FileDescriptorProto(name="a.proto", package="a", message_type=[DescriptorProto(name="M", field=fields)])
    try:
        given_names = field_names(read_descriptors([file.SerializeToString()])[0].messages[0])
    except CompileError as error:
        complaint = str(error)
    else:
        complaint = ""
    if complaint:
        assert complaint.startswith("a.proto: a.M")
        return
    assert len(set(given_names)) == len(found)
    assert all(name.isidentifier() and not name.startswith("__") for name in given_names)
    assert not set(given_names) & FIELDS
