"""proto2, proto3 and editions: the bytes are those of google.protobuf."""

from __future__ import annotations

import random
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from google.protobuf.compiler.plugin_pb2 import CodeGeneratorRequest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from orbit_net.codec import Codec
from orbit_net.compiler import generate
from orbit_net.errors import EncodeError
from support.editions import HAS_LATER_EDITIONS
from support.google_classes import Generated, compare, fill

Gen = Callable[[dict[str, str]], str]

CODEC = Codec()

SCALARS = [
    *("double", "float", "int32", "int64", "uint32", "uint64", "sint32", "sint64", "fixed32", "fixed64"),
    *("sfixed32", "sfixed64", "bool", "string", "bytes", "Colour"),
]
BODY = """
enum Colour {{ {option} RED = {first}; GREEN = 5; BELOW = -1; }}
message Inner {{ {optional} int32 x = 1; }}
message M {{
  {singular}
  {repeated}
  {optional} Inner inner = 100;
  repeated Inner inners = 101;
  map<string, Inner> map = 102;
  oneof choice {{ int32 number = 103; Colour colour = 104; Inner other = 105; }}
}}
"""


def _body(optional: str = "", repeated: str = "", option: str = "", first: int = 0) -> str:
    singular = "\n".join(f"{optional} {kind} s{number} = {number};" for number, kind in enumerate(SCALARS, 1))
    lists = "\n".join(f"repeated {kind} r{number} = {number} {repeated};" for number, kind in enumerate(SCALARS, 21))
    return BODY.format(optional=optional, singular=singular, repeated=lists, option=option, first=first)


PROTOS = {
    "two.proto": f'syntax = "proto2"; package two; {_body("optional", first=3)}',
    "three.proto": f'syntax = "proto3"; package three; {_body()}',
    "three_optional.proto": f'syntax = "proto3"; package three_optional; {_body("optional")}',
    "edition.proto": f'edition = "2023"; package edition; {_body()}',
    "implicit.proto": f"""edition = "2023"; package implicit; option features.field_presence = IMPLICIT;
        option features.repeated_field_encoding = EXPANDED; {_body()}""",
    "closed.proto": f"""edition = "2023"; package closed;
        {_body(option="option features.enum_type = CLOSED;", first=3)}""",
    "defaults.proto": """syntax = "proto2"; package defaults;
        message M { optional int32 a = 1 [default = 5]; optional string b = 2 [default = "x"];
          repeated int32 c = 3 [packed = true]; extensions 100 to 200; }
        extend M { optional int32 more = 100; }""",
    "later.proto": 'edition = "2024"; package later; enum E { A = 0; } message M { int32 a = 1; repeated E b = 2; }',
    "legacy.proto": """syntax = "proto2"; package legacy; enum E { A = 0; B = 2; }
        message M { optional group G = 1 { optional int32 a = 1; repeated group Row = 2 { optional string b = 3; } }
          map<int32, E> closed = 2; oneof o { group Choice = 3 { optional M m = 1; } } }
        message Strict { required int32 a = 1; required M m = 2; }
        message Set { option message_set_wire_format = true; extensions 4 to max; }
        extend Set { optional M item = 4; }""",
    "delimited.proto": """edition = "2023"; package delimited; option features.message_encoding = DELIMITED;
        message M { M one = 1; repeated M many = 2; map<int32, M> by_key = 3; int32 x = 4;
          M prefixed = 5 [features.message_encoding = LENGTH_PREFIXED]; }
        message Strict { int32 a = 1 [features.field_presence = LEGACY_REQUIRED]; M m = 2; }""",
    "fields.proto": """edition = "2023"; package fields;
        message M { int32 b = 2; int32 a = 1 [features.field_presence = IMPLICIT];
          repeated int32 c = 3 [features.repeated_field_encoding = EXPANDED]; repeated int32 d = 4; }""",
}
if not HAS_LATER_EDITIONS:
    del PROTOS["later.proto"]


@pytest.fixture(scope="module")
def generated(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Generated]:
    """All protos at once."""
    made = Generated(PROTOS, tmp_path_factory.mktemp("features"), "features_generated")
    yield made
    made.forget()


@pytest.mark.slow
@pytest.mark.parametrize("package", [name.removesuffix(".proto") for name in PROTOS])
def test_generated_messages_encode_the_same_bytes_as_google_protobuf(generated: Generated, package: str) -> None:
    cls, google = generated.module(package).M, generated.theirs(f"{package}.M")
    chance = random.Random(package)
    compare(google(), cls)
    for _ in range(100):
        compare(fill(google(), chance), cls)


@pytest.mark.slow
def test_field_with_presence_is_none_until_set_and_encoded_when_set(generated: Generated) -> None:
    for package, present in (("two", True), ("three", False), ("three_optional", True), ("edition", True)):
        cls = generated.module(package).M
        assert (cls().s3 is None) == present
        assert CODEC.encode(cls(s3=0), cls) == (b"\x18\x00" if present else b"")
    cls = generated.module("defaults").M
    assert (cls().a, cls().b) == (None, None)
    assert CODEC.encode(cls(a=5), cls) == b"\x08\x05"
    cls = generated.module("fields").M
    assert CODEC.encode(cls(b=0, a=0, c=[1, 2], d=[1, 2]), cls) == b"\x10\x00\x18\x01\x18\x02\x22\x02\x01\x02"


@pytest.mark.parametrize("package", ["legacy", "delimited"])
def test_encoding_fails_without_a_required_field(generated: Generated, package: str) -> None:
    module, google = generated.module(package), generated.theirs(f"{package}.Strict")
    assert CODEC.encode(module.Strict(a=0, m=module.M()), module.Strict) == google(a=0, m={}).SerializeToString()
    with pytest.raises(EncodeError, match="required"):
        CODEC.encode(module.Strict(m=module.M()), module.Strict)


def test_repeated_scalars_are_packed_as_declared_and_parsed_in_both_forms(generated: Generated) -> None:
    for package, data in (
        ("two", b"\xb8\x01\x01" * 2),
        ("three", b"\xba\x01\x02\x01\x01"),
        ("implicit", b"\xb8\x01\x01" * 2),
    ):
        cls = generated.module(package).M
        assert CODEC.encode(cls(r23=[1, 1]), cls) == data
        for form in (b"\xb8\x01\x01" * 2, b"\xba\x01\x02\x01\x01"):
            assert CODEC.decode(form, cls).r23 == [1, 1]


def test_protobuf_extensions_round_trip_as_unknown_fields(generated: Generated) -> None:
    """They are kept as they came."""
    cls = generated.module("defaults").M
    found = CODEC.decode(b"\xa0\x06\x07\x08\x01", cls)
    assert (found.a, found._unknown_fields) == (1, b"\xa0\x06\x07")
    assert CODEC.encode(found, cls) == b"\x08\x01\xa0\x06\x07"


@pytest.mark.parametrize("package", ["two", "closed"])
@pytest.mark.parametrize("count", [False, True])
def test_unknown_number_of_a_closed_enum_becomes_an_unknown_field(
    generated: Generated, package: str, count: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if count:
        monkeypatch.setattr("orbit_net._rpc.codec.functions.SMALL", 0)
    module, google = generated.module(package), generated.theirs(f"{package}.M")
    codec = Codec()
    for data in (
        b"\x80\x01\x05\x80\x01\x07",  # a single one, known and then unknown
        b"\x80\x01\x07",
        b"\xc0\x06\x05\xb8\x06\x09",
        b"\xa0\x02\x03\xa0\x02\x07\xa0\x02\x05",  # repeated
        b"\xa2\x02\x05\x03\x07\x05\xac\x02",  # packed
        b"\xa2\x02\x0b\x03" + b"\xff" * 9 + b"\x01",
    ):
        found = codec.decode(data, module.M)
        assert codec.encode(found, module.M) == google.FromString(data).SerializeToString()
    assert codec.decode(b"\x80\x01\x07", module.M).s16 is None
    # An unknown member of a oneof does not clear the known one. So it is in upb; the pure-Python protobuf clears it.
    data = b"\xb8\x06\x09\xc0\x06\x07"
    assert codec.encode(codec.decode(data, module.M), module.M) == data


def test_encoding_an_unknown_closed_enum_value_fails_with_the_field_path(generated: Generated) -> None:
    module = generated.module("two")
    for message, path in (
        (module.M(s16=7), "M.s16"),
        (module.M(r36=[module.Colour.RED, 7]), "M.r36[1]"),
        (module.M(colour=module.Colour(7)), "M.colour"),
    ):
        with pytest.raises(EncodeError) as caught:
            CODEC.encode(message, module.M)
        assert str(caught.value).startswith(f"{path}: 7 ")
        assert "Colour" in str(caught.value)
    module = generated.module("closed")
    with pytest.raises(EncodeError, match=r"M\.r36\[0\]: 300 .*Colour"):
        CODEC.encode(module.M(r36=[300]), module.M)


def test_descriptor_proto_imported_only_for_options_is_not_generated(gen: Gen, tmp_path: Path) -> None:
    options = 'import "google/protobuf/descriptor.proto"; extend google.protobuf.FieldOptions { string unit = 50001; }'
    assert not gen({"o.proto": f'syntax = "proto3"; {options} message M {{ int32 a = 1 [(unit) = "m"]; }}'})
    assert not (tmp_path / "out" / "google").exists()


def test_unsupported_edition_is_rejected() -> None:
    file = FileDescriptorProto(name="a.proto", syntax="editions", edition="EDITION_99999_TEST_ONLY")
    response = generate(
        CodeGeneratorRequest(file_to_generate=["a.proto"], proto_file=[file], parameter="messages,out=nowhere")
    )
    assert re.search(r"a\.proto: .*edition.*2026", response.error)


@pytest.mark.parametrize("syntax", ["", "proto2", "editions"])
def test_protoc_plugin_accepts_only_proto3_unless_it_also_generates_messages(syntax: str) -> None:
    """Beside betterproto2's own plugin nobody says to it what it does not know."""
    file = FileDescriptorProto(name="a.proto", syntax=syntax, edition="EDITION_2023" if syntax == "editions" else None)
    request = CodeGeneratorRequest(file_to_generate=["a.proto"], proto_file=[file])
    assert re.search(r"a\.proto: .*'messages'.*proto3", generate(request).error)
    del request.file_to_generate[:]
    assert generate(request).error == ""
