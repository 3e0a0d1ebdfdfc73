"""Several runs of ``gen`` and of the plugin into one output folder."""

import shutil
from pathlib import Path

import pytest
from google.protobuf.compiler.plugin_pb2 import CodeGeneratorRequest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from orbit_net.compiler import generate
from orbit_net.compiler.frontend import read_protos
from orbit_net.compiler.sources.inputs import find_inputs


def _uses(package, kind):
    message = f"message M {{ google.protobuf.{kind} value = 1; }}"
    return f'package {package}; import "google/protobuf/{kind.lower()}.proto"; {message}'


@pytest.mark.slow
def test_second_codegen_run_keeps_the_well_known_types_and_type_registry_of_the_first(here, imported):
    here.add({"one/api.proto": _uses("first", "Empty"), "two/api.proto": _uses("second", "Any")})
    assert here.gen("one") == here.gen("two") == here.gen("--check", "one") == here.gen("--check", "two") == 0
    first = imported("first").M.parse(b"\n\0")
    assert first.value == imported("google.protobuf").Empty()
    assert imported("google.protobuf").Any.pack(first).unpack() == first


PAIRS = {
    "well-known types": (_uses("a", "Empty"), _uses("b", "Struct")),
    "one package": ("package a; message A {} service S {}", "package a; message B {} service T {}"),
    "parent and child": ("package a; message A {}", "package a.b; message B {}"),
    "child named like an import": (_uses("a", "Timestamp"), "package a.datetime; message B {}"),
    "child named like a class": ("package a; message m {}", "package a.M; message B {}"),
    "keyword packages": ("package a.in; message A {}", "package a.in_; message B {}"),
    "new collision": (
        'package a; import "order.proto"; message A { shop.Order.Status status = 1; }',
        "package shop; message OrderStatus {}",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--on-path"]])
@pytest.mark.parametrize("pair", PAIRS)
def test_two_codegen_runs_in_any_order_write_what_one_run_writes(here, pair, options):
    names = ["a.proto", "b.proto"]
    here.add(dict(zip(names, PAIRS[pair], strict=True)))
    here.add({"order.proto": "package shop; message Order {\n// Doc.\n//\n// More.\nenum Status { OPEN = 0; } }"})
    assert here.gen(*options, *names) == 0
    together = here.output()
    for order in (names, names[::-1]):
        shutil.rmtree("out")
        for name in order:
            assert here.gen(*options, name) == 0
            assert "stale" not in here.errors
        assert here.output() == together
        assert [here.gen("--check", *options, name) for name in names] == [0, 0]


def test_codegen_run_that_cannot_find_a_proto_of_a_shared_package_writes_nothing(here, imported):
    here.add({"one/a.proto": "package p; message A {}", "two/b.proto": "package p; message B {}"})
    here.gen("one")
    before = here.output()
    assert here.gen("two") == 1
    assert "a.proto" in here.errors
    assert here.output() == before
    assert here.gen("-Ione", "two") == 0
    assert imported("p").__all__ == ["A", "B"]


@pytest.mark.slow
@pytest.mark.parametrize("keep_old_file", [False, True])
def test_codegen_succeeds_after_messages_move_to_another_proto_file(here, keep_old_file):
    here.add(dict.fromkeys(["old.proto", "new.proto"], "package p; message A {} service S {}"))
    here.gen("old.proto")
    if not keep_old_file:
        Path("old.proto").unlink()
    assert here.gen("new.proto") == here.gen("--check", "--prune", "new.proto") == 0


def _plugin(name, parameter):
    files = map(FileDescriptorProto.FromString, read_protos(find_inputs([name], [])))
    response = generate(CodeGeneratorRequest(file_to_generate=[name], proto_file=files, parameter=parameter))
    return response.error or {f"out/{file.name}": file.content for file in response.file}


def test_plugin_keeps_handwritten_init_files_and_passes_the_check(here):
    here.add({"a.proto": _uses("a.v1", "Empty"), "out/__init__.py": "x = 1", "out/a/__init__.py": ""})
    here.add(_plugin("a.proto", "messages,out=out"))
    assert (here.output()["__init__.py"], here.output()["a/__init__.py"]) == ("x = 1", "")
    assert here.gen("--check", "a.proto") == 0


def test_protoc_plugin_runs_share_an_output_folder_and_overwrite_no_handwritten_file(here):
    here.add({"a.proto": _uses("a", "Empty"), "b.proto": _uses("b", "Struct")})
    for name in ("a.proto", "b.proto"):
        here.add(_plugin(name, "messages,out=out"))
    assert here.gen("--out=together", ".") == 0
    assert here.output() == here.output("together")
    here.add({"out/a/__init__.py": "x = 1"})
    assert "overwritten" in _plugin("a.proto", "messages,out=out")


def test_gen_removes_stubs_without_a_service_and_names_the_messages_that_it_drops(here):
    here.add({"one/a.proto": "package a; message A {} message B {} service S {}"})
    assert here.gen("one") == 0
    here.add({"one/a.proto": "package a; message A {} message B {}"})
    assert here.gen("--check", "one") == 1
    here.add({"two/a.proto": "package a; message A {}"})
    assert here.gen("two") == 0
    assert "without a.B" in here.errors
    assert not list(Path().rglob("services*.py"))


def test_gen_warns_if_the_output_folder_hides_a_standard_module(here):
    here.add({"one/a.proto": "package a;"})
    assert here.gen("--out=wave", "one") == 0
    assert "'wave'" in here.errors


def test_arrays_stay_until_a_run_that_is_given_their_proto_omits_them(here):
    here.add({"a.proto": "package a; message A { repeated float x = 1; }", "b.proto": "package a; message B {}"})
    assert here.gen("--arrays", "a.A.x", "a.proto") == here.gen("b.proto") == 0
    assert here.gen("--check", "--arrays", "a.*", "a.proto") == 0
    assert 'x: "_pb.Array[float]"' in Path("out/a/__init__.py").read_text("utf-8")
    assert here.gen("--arrays", "A.x", "a.proto") == 1
    assert "'A.x' matches no repeated field" in here.errors
    assert "there are a.A.x" in here.errors
    assert here.gen("a.proto") == 0
    assert "no longer an array: a.A.x" in here.errors
    assert 'x: "list[float]"' in Path("out/a/__init__.py").read_text("utf-8")
