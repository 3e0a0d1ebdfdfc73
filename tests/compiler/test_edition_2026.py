"""Protobuf's edition 2026. The verdicts and the descriptor are those of protoc 36.2, which grpcio-tools lacks."""

import json
from base64 import b64decode

import pytest
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.compiler.plugin_pb2 import CodeGeneratorRequest
from google.protobuf.descriptor_pb2 import FileDescriptorSet

from orbit_net._rpc.server.web.parameters import read_value
from orbit_net._rpc.server.web.schema import ApiSchema
from orbit_net._rpc.services.reflection.index import FileIndex
from orbit_net._tools.cli.schema import Schema, proto_text
from orbit_net._tools.cli.schema.message_formats import Document, JsonFormat
from orbit_net._tools.cli.schema.options import DescriptorFiles
from orbit_net.cli import main
from orbit_net.codec import JsonCodec
from orbit_net.compiler import CompileError, generate, load_protos
from orbit_net.compiler.frontend import read_files
from orbit_net.compiler.frontend.writer import serialize
from orbit_net.compiler.sources.inputs import Inputs
from orbit_net.errors import DecodeError
from support.editions import HAS_LATER_EDITIONS, NO_LATER_EDITIONS

pytestmark = pytest.mark.skipif(not HAS_LATER_EDITIONS, reason=NO_LATER_EDITIONS)

EDITION_2026 = 1002
SHOP = """\
edition = "2026";
package shop;
import option "google/protobuf/json_enumvalue_options.proto";
export enum Kind {
  option allow_alias = true;
  KIND_UNSPECIFIED = 0 [(pb.enumvalue.json).string = ""];
  KIND_BOOK = 1 [(pb.enumvalue.json).string = "e-book é"];
  KIND_VOLUME = 1 [(pb.enumvalue.json).string = "e-book é"];
  KIND_TOY = 2;
}
message Article {
  Kind kind = 1;
  repeated Kind kinds = 2;
  map<string, Kind> by_name = 3;
}
service Catalogue {
  rpc Echo(Article) returns (Article) { option idempotency_level = NO_SIDE_EFFECTS; }
}
"""
BY_PROTOC = b64decode(
    "CscDCgpzaG9wLnByb3RvEgRzaG9wIsYBCgdBcnRpY2xlEh4KBGtpbmQYASABKA4yCi5zaG9wLktpbmRSBGtpbmQSIAoFa2luZHMYAiADKA4yCi5z"
    "aG9wLktpbmRSBWtpbmRzEjIKB2J5X25hbWUYAyADKAsyGS5zaG9wLkFydGljbGUuQnlOYW1lRW50cnlSBmJ5TmFtZRpFCgtCeU5hbWVFbnRyeRIQ"
    "CgNrZXkYASABKAlSA2tleRIgCgV2YWx1ZRgCIAEoDjIKLnNob3AuS2luZFIFdmFsdWU6AjgBKncKBEtpbmQSGwoQS0lORF9VTlNQRUNJRklFRBAA"
    "GgWyPgIKABIdCglLSU5EX0JPT0sQARoOsj4LCgllLWJvb2sgw6kSHwoLS0lORF9WT0xVTUUQARoOsj4LCgllLWJvb2sgw6kSDAoIS0lORF9UT1kQ"
    "AhoCEAEwAjI2CglDYXRhbG9ndWUSKQoERWNobxINLnNob3AuQXJ0aWNsZRoNLnNob3AuQXJ0aWNsZSIDkAIBYghlZGl0aW9uc3DqB3osZ29vZ2xl"
    "L3Byb3RvYnVmL2pzb25fZW51bXZhbHVlX29wdGlvbnMucHJvdG8="
)
[FILE] = FileDescriptorSet.FromString(BY_PROTOC).file
DATA = FILE.SerializeToString()

WRITTEN = {"kind": "", "kinds": ["e-book é", "KIND_TOY", 7], "byName": {"a": "e-book é"}}
ALSO_READ = {"kind": "KIND_UNSPECIFIED", "kinds": ["KIND_VOLUME", 2, 7], "by_name": {"a": "KIND_BOOK"}}

E24, E26 = 'edition = "2024";', 'edition = "2026";'
IMPORT = 'import option "google/protobuf/json_enumvalue_options.proto";'
STYLE = "features.enforce_naming_style"
NO_LIMITS = "option features.enforce_proto_limits = LEGACY_NO_EXPLICIT_LIMITS;"


def message(body, edition=E26):
    return f"{edition} message M {{ {body} }}"


def named(first, second=None, *, is_alias=False, edition=E26):
    """Return a file with the values A and B, and these JSON names."""
    a, b = ("" if name is None else f'[(pb.enumvalue.json).string = "{name}"]' for name in (first, second))
    alias = "option allow_alias = true;" if is_alias else ""
    return f"{edition} {IMPORT} enum K {{ {alias} A = 0 {a}; B = {int(not is_alias)} {b}; }}"


def read(folder, **sources):
    for name, source in sources.items():
        (folder / f"{name}.proto").write_text(source, "utf-8")
    return read_files(Inputs(tuple(f"{name}.proto" for name in sources), (folder,)))[-1]


VALID = [
    message("int32 x = 1; int32 has_y = 2; int32 x_count = 3; int32 value = 4; map<int32, int32> key_value = 5;"),
    message(f"int32 x = 1; int32 has_x = 2 [{STYLE} = STYLE2024];"),
    message("int32 x = 1; int32 has_x = 2; export message N {}", E24),
    message("extensions 1 to 9; extend M { int32 x = 1; int32 has_x = 2; }"),
    message("export enum N { A = 0; } reserved 1 to max;"),
    *(named(name) for name in ("A", "b", "", "0", "-0", "1.0", "2147483648")),
    named("B", "B", is_alias=True),
]
INVALID = [
    *(
        (message(f"int32 x = 1; int32 {name} = 2;"), "collides")
        for name in ("has_x", "get_x", "set_x", "clear_x", "x_value", "descriptor")
    ),
    (message("oneof has_x { int32 a = 1; } oneof x { int32 b = 2; }"), "for the oneof x"),
    (message("int32 x = 10; extensions 1 to 9;") + "extend M { int32 has_x = 1; }", "for the field x"),
    (message("export message N {}"), "STRICT"),
    (f"{E26} option cc_enable_arenas = true;", "was removed"),
    (f"{E26} {NO_LIMITS}", "cannot be set on this file"),
    (message(NO_LIMITS, E24), "needs a later edition"),
    (named("a", edition=E24), "needs a later edition"),
    (named("a", "a"), "already means A"),
    (named("B"), "already means B"),
    (named("a", "A"), "already means A"),
    (named("a\\0"), "NUL"),
    *((named(name), "number of another value") for name in ("1", " +01", "-1")),
    (named("a", "b", is_alias=True), "same JSON name"),
    (named("", is_alias=True), "same JSON name"),
]


@pytest.mark.parametrize("source", VALID)
def test_file_that_protoc_accepts_compiles(tmp_path, source):
    assert not read(tmp_path, a=source).errors


@pytest.mark.parametrize(("source", "reason"), INVALID)
def test_file_that_protoc_rejects_is_rejected_with_the_reason(tmp_path, source, reason):
    with pytest.raises(CompileError, match=reason):
        read(tmp_path, a=source)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("outer", "member", "limit"),
    [
        ("%s", "int32 f{0} = {1};", 1_500),
        ("oneof o { %s }", "int32 f{0} = {1};", 1_200),
        ("%s", "oneof o{0} {{ int32 f{0} = {1}; }}", 1_000),
        ("enum K { %s }", "V{0} = {0};", 1_700),
    ],
)
def test_limits_hold_unless_they_are_lifted_or_the_edition_is_earlier(tmp_path, outer, member, limit):
    full, over = (outer % " ".join(member.format(n, n + 1) for n in range(count)) for count in (limit, limit + 1))
    for source in (message(full), message(NO_LIMITS + over), message(over, E24)):
        assert not read(tmp_path, a=source).errors
    with pytest.raises(CompileError, match=f"more than {limit}"):
        read(tmp_path, a=message(over))


def test_type_must_be_exported_to_be_imported_only_from_edition_2026(tmp_path):
    user = f'{E24} import "a.proto"; message User {{ M m = 1; }}'
    assert read(tmp_path, a=message("", E24), b=user).name == "b.proto"
    assert read(tmp_path, a=f"{E26} export message M {{}}", b=user).name == "b.proto"
    with pytest.raises(CompileError, match="M is local to"):
        read(tmp_path, a=message(""), b=user)


def test_descriptor_is_the_one_that_protoc_writes(tmp_path):
    assert serialize(read(tmp_path, shop=SHOP), source_info=False) == DATA


def assert_has_json_names(cls):
    codec = JsonCodec()
    article = codec.decode(json.dumps(WRITTEN).encode(), cls)
    assert (article.kind, list(article.kinds), dict(article.by_name)) == (0, [1, 2, 7], {"a": 1})
    assert codec.decode(json.dumps(ALSO_READ).encode(), cls) == article
    assert json.loads(codec.encode(article, cls)) == WRITTEN


@pytest.mark.parametrize("imported", ["option", ""])
@pytest.mark.parametrize("file", ["json_enumvalue_options", "json_options"])
def test_generated_class_writes_json_names_and_reads_both_names(tmp_path, imported, file):
    source = SHOP.replace("import option", f"import {imported}").replace("json_enumvalue_options", file)
    (tmp_path / "shop.proto").write_text(source, "utf-8")
    assert_has_json_names(load_protos(tmp_path).shop.Article)


def test_class_of_google_protobuf_writes_json_names_and_reads_both_names():
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(DATA)
    assert_has_json_names(message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Article")))


def test_plugin_announces_the_edition_and_generates_json_names():
    response = generate(
        CodeGeneratorRequest(file_to_generate=["shop.proto"], proto_file=[FILE], parameter="messages,out=nowhere")
    )
    assert (response.error, response.maximum_edition) == ("", EDITION_2026)
    [module] = [file.content for file in response.file if file.name == "shop/__init__.py"]
    assert '__proto_json_names__ = {"": 0, "e-book \\xe9": 1}' in module


def test_class_from_a_descriptor_set_writes_json_names_and_reads_both_names(tmp_path, imported):
    (tmp_path / "shop.binpb").write_bytes(BY_PROTOC)
    assert main(["gen", f"--out={tmp_path / 'out'}", str(tmp_path / "shop.binpb")]) == 0
    assert_has_json_names(imported("shop").Article)


def test_rest_lists_json_names_and_accepts_both_names():
    schema = ApiSchema()
    schema.add([DATA])
    field = schema.field("shop.Article", "kind")
    assert schema.enums["shop.Kind"] == ["", "e-book é", "KIND_TOY"]
    assert [read_value(schema, field, name) for name in ("e-book é", "KIND_BOOK")] == ["e-book é", "KIND_BOOK"]
    with pytest.raises(DecodeError, match="not a value"):
        read_value(schema, field, "book")


@pytest.mark.slow
@pytest.mark.anyio
async def test_command_line_has_the_json_names_that_reflection_serves():
    index = FileIndex([DATA])
    schema = Schema(DescriptorFiles(index.with_imports(index.defining("shop.KIND_BOOK"), set())))
    article = await JsonFormat(schema).read(Document(json.dumps(WRITTEN)), await schema.message_class("shop.Article"))
    assert json.loads(await JsonFormat(schema).write(article)) == WRITTEN
    described = proto_text(await schema.with_options(await schema.require("shop.KIND_UNSPECIFIED")))
    assert described == 'KIND_UNSPECIFIED = 0 [(.pb.enumvalue.json) = { string: "" }];'
