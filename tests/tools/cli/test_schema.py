"""Schemas from incomplete descriptor sources, and their rendering as proto text."""

import pytest
from google.protobuf.any_pb2 import Any
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.schema import Schema, proto_text
from orbit_net._tools.cli.schema.message_formats import reveal
from orbit_net._tools.cli.schema.options import DescriptorFiles, read_protos

pytestmark = pytest.mark.anyio


class Counted(DescriptorFiles):
    """Notes the questions."""

    def __init__(self, *files):
        super().__init__(file.SerializeToString() for file in files)
        self.asked = []

    async def files_of(self, symbol):
        self.asked.append(symbol)
        return await super().files_of(symbol)


def file(name, *imports, field=None):
    """Return a file ``NAME.proto`` with a message ``NAME.M`` that has a field of a type."""
    made = FileDescriptorProto(name=f"{name}.proto", package=name, syntax="proto3", dependency=imports)
    message = made.message_type.add(name="M")
    if field:
        message.field.add(name="f", number=1, label=1, type=11, type_name=field)
    return made


async def test_cli_looks_up_each_proto_symbol_only_once_even_if_unknown():
    """Also for what it does not have: each reply of a stream may have the same unknown Any."""
    source = Counted(file("a"))
    schema = Schema(source)
    value = Any(type_url="x/a.b.Unknown", value=b"?")
    for _ in range(3):
        assert await schema.find("a.M") is not None
        await reveal(schema, Any.FromString(value.SerializeToString()))
    assert source.asked[:4] == ["a.M", "a.b.Unknown", "a.b", "a"]
    assert len(source.asked) == len(set(source.asked))


async def test_schema_tolerates_a_missing_import_that_is_not_used():
    schema = Schema(Counted(file("a", "validate/validate.proto")))
    assert (await schema.message_class("a.M")).DESCRIPTOR.full_name == "a.M"


async def test_schema_error_names_the_type_of_a_missing_import():
    schema = Schema(Counted(file("a", "b.proto", field=".b.M")))
    for _ in range(2):
        with pytest.raises(CommandError, match=r"the descriptors of a\.proto cannot be used: .*\.b\.M"):
            await schema.message_class("a.M")


@pytest.mark.slow
async def test_schema_supplies_well_known_types_that_the_server_omits():
    schema = Schema(Counted(file("a", "google/protobuf/timestamp.proto", field=".google.protobuf.Timestamp")))
    message = (await schema.message_class("a.M"))()
    message.f.FromJsonString("2001-01-01T00:00:00Z")
    assert (await schema.find("google.rpc.ErrorInfo")).kind == "a message"


PROTO2 = r"""syntax = "proto2";
package odd;
import "google/protobuf/descriptor.proto";
import "google/api/annotations.proto";
extend google.protobuf.MessageOptions { optional string note = 50001; repeated int32 numbers = 50002; }
extend google.protobuf.MessageOptions { optional Inner inner = 50003; }
extend google.protobuf.FieldOptions { optional Colour colour = 50004; optional bytes raw = 50005; }
enum Colour { RED = 1; BLUE = 2; reserved 3, 5 to 9, 20 to max; reserved "GREEN"; }
message Inner { optional string text = 1; repeated int32 n = 2; optional Inner deep = 3; }
// Has
//   everything.
message Odd {
  option (note) = "a \"quoted\" one\n";
  option (numbers) = 1;
  option (numbers) = 2;
  option (inner) = { text: "x" n: 1 n: 2 deep { text: "y" } };
  required string a = 1 [default = "x\"y\n\303\251", (colour) = BLUE];
  optional bytes b = 2 [default = "\000\377", (raw) = "\001\002"];
  optional double c = 3 [default = inf];
  optional float d = 13 [default = -1.25e10];
  optional Colour e = 4 [default = BLUE];
  repeated int32 p = 5 [packed = true];
  optional group Result = 6 { optional string url = 7; }
  extensions 100 to 199, 300;
  extensions 1000 to max;
  extend Odd { optional int32 inside = 101; }
  oneof which { int32 w = 20; string v = 21; }
  message empty {}
  /* one line
     another */
  optional int64 long_name = 30 [jstype = JS_STRING, deprecated = true];
  map<int32, Odd> self = 32;
  reserved 40 to 42, 44; reserved "gone";
}
extend Odd { optional int32 outside = 102; }
service Odds {
  option deprecated = true;
  rpc Get(Odd) returns (Odd) {
    option (google.api.http) = { get: "/v1/{a}" additional_bindings { post: "/x" body: "*" } };
  }
  rpc Put(stream Odd) returns (stream Odd);
}
"""
EDITION = """edition = "2023";
package odd;
message Modern {
  string a = 1;
  string b = 2 [features.field_presence = IMPLICIT];
  Modern c = 4 [features.message_encoding = DELIMITED];
  repeated int32 n = 5 [features.repeated_field_encoding = EXPANDED];
  reserved foo, bar;
}
enum Closed { option features.enum_type = CLOSED; X = 1; }
"""
HEAD = {
    PROTO2: PROTO2.partition("extend ")[0],
    EDITION: EDITION.partition("message ")[0],
}


def ordered(proto):
    """Return a file without comments, and with its declarations by name: their order means nothing."""
    proto.ClearField("source_code_info")
    for message in proto.message_type:
        for fields in (message.field, message.nested_type, message.reserved_name):
            fields.sort(key=lambda one: getattr(one, "name", one))
    for several in (proto.message_type, proto.enum_type, proto.extension):
        several.sort(key=lambda one: one.name)
    return proto


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize("text", [PROTO2, EDITION], ids=["proto2", "edition"])
async def test_printed_proto_text_compiles_to_the_original_descriptor(text, tmp_path):
    (tmp_path / "odd.proto").write_text(text, "utf-8")
    files = read_protos(["odd.proto"], [tmp_path])
    before = FileDescriptorProto.FromString(files[-1])
    schema = Schema(DescriptorFiles(files))
    names = [one.name for several in (before.message_type, before.enum_type, before.extension) for one in several]
    names += [service.name for service in before.service]
    shown = [proto_text(await schema.with_options(await schema.require(f"odd.{name}"))) for name in names]
    (tmp_path / "odd.proto").write_text(HEAD[text] + "\n".join(shown), "utf-8")
    after = FileDescriptorProto.FromString(read_protos(["odd.proto"], [tmp_path])[-1])
    assert ordered(after) == ordered(before)


@pytest.mark.slow
@pytest.mark.anyio
async def test_printed_proto_text_has_comments_above_their_declarations(tmp_path):
    (tmp_path / "odd.proto").write_text(PROTO2, "utf-8")
    schema = Schema(DescriptorFiles(read_protos(["odd.proto"], [tmp_path])))
    text = proto_text(await schema.require("odd.Odd"))
    assert text.startswith("// Has\n//   everything.\nmessage Odd {\n")
    assert "  // one line\n  // another\n  optional int64 long_name = 30" in text


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("shop.Shop", "has the service shop.Shop, but its reflection has no descriptors.* --proto"),
        ("shop.Shop.Place", "has the service shop.Shop, but"),
        ("shop.Shopp", r"no symbol shop.Shopp; did you mean shop.Shop\?"),
    ],
)
async def test_service_that_is_listed_without_descriptors_is_not_suggested_for_itself(name, text):
    class Listing(Counted):
        async def services(self):
            return ["shop.Shop"]

    with pytest.raises(CommandError, match=text):
        await Schema(Listing()).require(name)
