"""Parsing of valid, invalid and unusually encoded proto files. Needs no protoc."""

import re

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from compiler.frontend.invalid_files import INVALID, P3, SAMPLES
from orbit_net.compiler import CompileError
from orbit_net.compiler.frontend import read_protos
from orbit_net.compiler.sources.inputs import Inputs
from support.editions import HAS_LATER_EDITIONS, NO_LATER_EDITIONS

pytestmark = pytest.mark.once

COMMENTED = f"{P3}\n// Größe\nmessage M {{\n  int32 a = 1; // für a\n}}\n"


@pytest.fixture
def read(tmp_path):
    def read(source):
        (tmp_path / "test.proto").write_bytes(source.encode() if isinstance(source, str) else source)
        return FileDescriptorProto.FromString(read_protos(Inputs(("test.proto",), (tmp_path, SAMPLES)))[-1])

    return read


def errors(read, source):
    with pytest.raises(CompileError) as caught:
        read(source)
    return [(one.line, one.column, one.text) for one in caught.value.mistakes]


@pytest.mark.parametrize(("source", "reason"), INVALID, ids=[reason for _, reason in INVALID])
def test_invalid_proto_file_is_rejected_with_line_and_column(read, source, reason):
    if reason == "was removed" and not HAS_LATER_EDITIONS:
        pytest.skip(NO_LATER_EDITIONS)
    [(line, column, _), *_] = [error for error in errors(read, source) if reason in error[2]]
    assert 0 < column <= len(source.splitlines()[line - 1]) + 1


def test_proto2_defaults_groups_and_comments_reach_the_descriptor(read):
    file = read((SAMPLES / "two.proto").read_bytes())
    item = file.message_type[0]
    assert [field.default_value for field in item.field[:9]] == [
        *("-16", 'a"b', "\\000\\377\\'x", "0.001", "-inf", "0.33333333333333331"),
        *("18446744073709551615", "true", "TWO"),
    ]
    assert [nested.name for nested in item.nested_type] == ["ByNameEntry", "Part", "Pick"]
    assert file.options.java_package == "abAAé\n"
    [location] = [one for one in file.source_code_info.location if one.path == [4, 0]]
    assert location.leading_detached_comments == [" Detached.\n"]
    assert (location.leading_comments, location.trailing_comments) == (
        " A block\n with a margin\n",
        " After the brace.\n",
    )


def test_proto_compiler_encodes_custom_options_in_the_descriptor(read):
    file = read((SAMPLES / "three.proto").read_bytes())
    assert file.options.SerializeToString().hex() == "85b5180000c0bf" + "8ab518020102"
    literal = file.service[0].method[3].options.SerializeToString()
    assert b"type.googleapis.com/lib.three.Rule" in literal
    assert b"stripped" not in literal
    assert [oneof.name for oneof in file.message_type[0].oneof_decl] == ["kind", "_limit"]


def test_edition_features_and_option_imports_reach_the_descriptor(read):
    assert read((SAMPLES / "e2023.proto").read_bytes()).options.features.enum_type == 2
    file = read((SAMPLES / "e2024.proto").read_bytes())
    assert (file.dependency, file.option_dependency) == (["shared.proto"], ["three.proto"])


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_proto_parser_result_is_independent_of_a_bom_and_line_endings(read, newline):
    assert read(COMMENTED.replace("\n", newline).encode("utf-8-sig")) == read(COMMENTED)


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_proto_in_utf16_is_rejected_with_its_name_and_the_remedy(read, encoding):
    with pytest.raises(CompileError, match=r"test\.proto: .*UTF-16.*save it as UTF-8"):
        read(COMMENTED.encode(encoding))


def test_all_syntax_errors_are_reported_in_one_run(read):
    source = f"{P3}\nmessage M {{\n  int32 = 1;\n  {{ }}\n  string b 2;\n}}\nenum {{}}"
    assert [error[:2] for error in errors(read, source)] == [(3, 9), (4, 3), (5, 12), (7, 6)]


def test_binary_proto_file_reports_at_most_100_errors(read):
    found = errors(read, b"a\x01\n" * 1000)
    assert (len(found), found[-1][2]) == (101, "and 900 more errors")


@pytest.mark.parametrize("value", ["{ next " * 100 + "{}" + "}" * 100, "{ limit: " + "9" * 10_000 + " }"])
def test_proto_parser_rejects_an_oversized_or_too_deeply_nested_option_value(read, value):
    source = f'{P3} import "three.proto"; message M {{}} service S {{ rpc R(M) returns (M) {{'
    [(_, _, text)] = errors(read, f"{source} option (lib.three.rule) = {value}; }} }}")
    assert re.search("nested more than 64|expected an integer", text)


@pytest.mark.slow
def test_chain_of_1200_imports_compiles(read, tmp_path):
    for number in range(1200):
        (tmp_path / f"{number}.proto").write_text(f'import "{number + 1}.proto";' * (number < 1199))
    assert read('import "0.proto";').dependency == ["0.proto"]


def test_block_comments_and_escapes_are_read_whole(read):
    """``re`` of CPython before 3.11.5 has a bug in possessive groups. ``make oldest`` runs this there."""
    file = read(f'/*\n * Copyright a/b **/\n{P3}/**/ option java_package = "a\\x41"; /* M */ message M {{}}')
    assert (file.options.java_package, file.message_type[0].name) == ("aA", "M")
