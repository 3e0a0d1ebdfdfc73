"""Declarations as proto text: protoc reads them again, and finds what it found before."""

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from orbit_net._tools.cli.schema import Schema, proto_text
from orbit_net._tools.cli.schema.files import DescriptorFiles, read_protos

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


@pytest.mark.anyio
@pytest.mark.parametrize("text", [PROTO2, EDITION], ids=["proto2", "edition"])
async def test_protoc_reads_it_again(text, tmp_path):
    """Labels, defaults, groups, maps, ranges, and options that others have invented: nothing is lost."""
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
async def test_comments(tmp_path):
    """They stand above what they are about, in lines of their own."""
    (tmp_path / "odd.proto").write_text(PROTO2, "utf-8")
    schema = Schema(DescriptorFiles(read_protos(["odd.proto"], [tmp_path])))
    text = proto_text(await schema.require("odd.Odd"))
    assert text.startswith("// Has\n//   everything.\nmessage Odd {\n")
    assert "  // one line\n  // another\n  optional int64 long_name = 30" in text
