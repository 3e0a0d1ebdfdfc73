"""Proto names that clash with Python keywords, builtins or inherited attributes."""

from __future__ import annotations

import inspect
import re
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
from orbit_net.compiler import generate
from orbit_net.compiler.frontend.descriptors import read_descriptor
from orbit_net.compiler.naming.casing import snake_case
from orbit_net.compiler.naming.members import field_names
from orbit_net.compiler.naming.reserved_names import FIELDS, METHODS
from orbit_net.message import Message
from orbit_net.server import Service

Gen = Callable[[dict[str, str]], str]
Import = Callable[[str], ModuleType]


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
    return {name for name in dir(made) if not name.startswith("__")}


def _clashing(*names: str) -> set[str]:
    """Return the names that a generated one could equal. Python adds others on demand, as ``__annotate_func__``."""
    return {name for name in names if not name.startswith("__")}


def test_reserved_names_cover_all_stub_service_and_message_attributes() -> None:
    assert {"with_options", "channel", "_options", "_unary_unary"} <= METHODS
    assert _clashing(*dir(Stub), *dir(Service), *vars(Stub(Channel("h:1")))) <= METHODS
    assert {"parse", "load", "dump", "to_dict", "is_set", "_unknown_fields", "_betterproto"} < FIELDS
    assert _clashing(*dir(betterproto2.Message)) <= FIELDS
    assert all(name.startswith("_orbit_net_") for name in _clashing(*dir(Message)) - FIELDS)


def test_rpc_names_never_shadow_attributes_of_stub_or_service() -> None:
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


def test_rpc_with_two_leading_underscores_keeps_only_one() -> None:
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


def test_field_named_like_a_message_attribute_gets_an_underscore(gen: Gen, imported: Import) -> None:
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


def test_field_with_two_leading_underscores_keeps_only_one(gen: Gen, imported: Import) -> None:
    """Python would mangle the name."""
    names = ["__x", "__class__", "__init__", "__", "__Upper_case"]
    fields = "\n".join(f"int32 {name} = {number};" for number, name in enumerate(names, 1))
    assert not gen(_proto(f"message M {{ {fields} }}"))
    module = imported("a")
    message = module.M(_x=1, _class__=2, _init__=3, _=4, _Upper_case=5)
    assert Codec().encode(message, module.M) == bytes(message) == bytes([8, 1, 16, 2, 24, 3, 32, 4, 40, 5])
    assert Codec().decode(bytes(message), module.M) == message


KEYWORDS = ["class", "None", "import", "lambda", "async", "def", "True", "match", "type", "int", "list", "str", "self"]


def test_python_keywords_and_builtins_work_as_field_rpc_and_enum_names(gen: Gen, imported: Import) -> None:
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


def test_message_may_share_its_name_with_a_map_entry_type(gen: Gen, imported: Import) -> None:
    assert not gen(
        _proto(
            "message Foo { map<string, int32> bar = 1; FooBarEntry entry = 2; }\nmessage FooBarEntry { string x = 1; }"
        )
    )
    module = imported("a")
    message = module.Foo(bar={"k": 1}, entry=module.FooBarEntry(x="y"))
    assert module.Foo.parse(bytes(message)) == message


def test_comments_with_quotes_and_control_characters_generate_valid_code(gen: Gen, imported: Import) -> None:
    text = '// One\r\n// "two" \\N \x0c \x7f """three"""\r\nmessage M {\r\n  // end"\r\n  int32 a = 1; // \\\r\n}\r\n'
    assert not gen(_proto(f"{text}// four\x0c\r\nservice S {{}}"))
    assert "\\x0c" in imported("a").M.__doc__
    assert imported("a.services").SStub.__doc__ == "four\\x0c"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "renamed"),
    [
        ("message Order { enum Status { OPEN = 0; } } message OrderStatus {}", {"a.Order.Status": "OrderStatus_"}),
        ("message M { message A {} } message M_A {} message MA_ {} message m_a {}", {"a.m_a": "MA_", "a.M.A": "MA__"}),
        ("message None {} enum true { X = 0; } message _1 {}", {"a.None": "None_", "a.true": "True_", "a._1": "_1"}),
        ("message DeprecationWarning {}", {"a.DeprecationWarning": "DeprecationWarning_"}),
        ("message M { int32 FooBar = 1; int32 foo_bar = 2; }", {"a.M.FooBar": "foo_bar_"}),
        ("message M { int32 Load = 1; int32 load_ = 2; }", {"a.M.Load": "load__"}),
        ("enum E { mro = 0; _x_ = 1; __y = 2; }", {"a.E.mro": "mro_", "a.E._x_": "_x__", "a.E.__y": "_y"}),
        ("service _1 {} service svc {} service Svc {} service None {}", {"a._1": "_1Stub", "a.svc": "Svc_Stub"}),
        ("message M {} service S { rpc Do(M) returns (M); rpc do(M) returns (M); }", {"a.S.Do": "do_"}),
    ],
)
def test_codegen_renames_a_colliding_or_invalid_identifier_and_prints_the_new_name(
    here: Any, imported: Import, text: str, renamed: dict[str, str]
) -> None:
    here.add({"a.proto": f"package a; {text}"})
    assert here.gen("a.proto") == 0
    assert dict(re.findall(r"(\S+) is (\S+) in Python", here.errors)) == renamed
    module = imported("a.services" if "service" in text else "a")
    members = (
        member for name in module.__all__ for member in re.findall(r"\w+", inspect.getsource(getattr(module, name)))
    )
    assert set(renamed.values()) <= set(members)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("packages", "module", "name"),
    [
        (["b.lambda.v1"], "b.lambda_.v1.services", "SvcStub"),
        (["None"], "None_", "M"),
        (["b.__init__"], "b._init__", "M"),
        (["message_pool.v1"], "message_pool_.v1", "M"),
        (["a", "a.M"], "a", "M_"),
        (["a", "a.services.v1"], "a.services_", "SvcStub"),
        (["a", "a.services_descriptors"], "a.services_descriptors_", "FILES"),
    ],
)
def test_codegen_falls_back_to_another_name_if_a_package_is_unimportable_or_shadows_a_name(
    gen: Gen, imported: Import, packages: list[str], module: str, name: str
) -> None:
    text = "message m { int32 x = 1; }\nservice Svc { rpc Do(m) returns (m); }"
    assert not gen({name: body for package in packages for name, body in _proto(text, package).items()})
    assert name in imported(module).__all__


def test_similarly_named_packages_get_distinct_import_aliases(gen: Gen, imported: Import) -> None:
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


@pytest.mark.slow
@pytest.mark.parametrize("hidden_by", ["fields", "packages"])
def test_fields_and_subpackages_do_not_shadow_imports_of_generated_code(
    gen: Gen, imported: Import, hidden_by: str
) -> None:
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


def test_unwritable_output_folder_is_reported_in_one_line(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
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


@pytest.mark.release
@settings(max_examples=200)
@given(names)
def test_any_field_names_become_distinct_identifiers(found: list[str]) -> None:
    fields = [
        FieldDescriptorProto(name=name, number=number, type=FieldDescriptorProto.TYPE_INT32)
        for number, name in enumerate(found, 1)
    ]
    file = FileDescriptorProto(name="a.proto", package="a", message_type=[DescriptorProto(name="M", field=fields)])
    given_names = field_names(read_descriptor(file.SerializeToString()).messages[0])
    assert len(set(given_names)) == len(found)
    assert all(name.isidentifier() and not name.startswith("__") for name in given_names)
    assert not set(given_names) & FIELDS
