"""Descriptor sets, server reflection and built-in files as inputs of ``gen``."""

import random
from pathlib import Path

import anyio
import pytest
from google.protobuf import text_format
from google.protobuf.descriptor_pb2 import FileDescriptorSet

from orbit_net.compiler import CompileError, compile_protos, load_protos
from orbit_net.compiler.frontend import read_files, read_protos
from orbit_net.compiler.frontend.loader import Loader
from orbit_net.compiler.frontend.wire import delimited
from orbit_net.compiler.frontend.writer import serialize
from orbit_net.compiler.sources.inputs import find_inputs
from orbit_net.reflection import Reflection
from orbit_net.server import Server

PROTOS = {
    "protos/a.proto": 'package a; import "b.proto"; import "google/protobuf/empty.proto";'
    "service S { rpc Do(b.M) returns (google.protobuf.Empty); }",
    "protos/b.proto": "package b; message M { map<string, E> all = 1; oneof o { M next = 2; } } enum E { X = 0; }",
}


def _entries():
    return [delimited(1, data) for data in read_protos(find_inputs(["protos"], []))]


@pytest.mark.parametrize("name", ["api.binpb", "api"])
def test_descriptor_set_in_any_order_generates_the_same_as_its_sources(here, name):
    here.add(PROTOS)
    Path(name).write_bytes(b"".join(reversed(_entries())))
    assert here.gen("--openapi=api.json", name) == here.gen("--openapi=api.json", "--check", "--prune", "protos") == 0
    assert here.gen("--style=grpcio", "--out=lib", name) == 0
    assert set(here.output("lib")) == {"a_pb2.py", "a_pb2_grpc.py", "b_pb2.py", "b_pb2_grpc.py"}


def test_imports_that_a_descriptor_set_lacks_come_from_the_proto_path(here):
    here.add(PROTOS)
    Path("a.pb").write_bytes(_entries()[-1])
    assert here.gen("a.pb") == 1
    assert "--include_imports" in here.errors
    assert here.gen("-Iprotos", "a.pb") == 0


def test_codegen_accepts_bundled_google_protos_as_inputs(here, imported):
    assert here.gen("google/rpc/error_details.proto", "google/protobuf/wrappers.proto") == 0
    assert bytes(imported("google.rpc").ErrorInfo(reason="x")) == b"\n\1x"
    assert bytes(imported("google.protobuf").StringValue(value="x")) == b"\n\1x"
    assert here.gen("google/rpc/absent.proto") == 1


FIELD = 'name: "a.proto" message_type {{ name: "M" field {{ name: "f" number: 1 {} }} }}'


@pytest.mark.parametrize("style", ["native", "grpcio"])
@pytest.mark.parametrize(
    "file",
    [
        *(f'name: "{name}"' for name in ("../a.proto", r"a\\b.proto", r"a\n1.proto", "coding:utf-7 a.proto", "")),
        'name: "a.proto" dependency: "../b.proto"',
        'name: "a.proto" dependency: "a.proto"',
        'name: "a.proto" package: "a/../../b"',
        'name: "a.proto" message_type { name: "M(): pass #" }',
        'name: "a.proto" message_type { name: "M" } message_type { name: "M" }',
        'name: "a.proto" message_type { name: "M" oneof_decl { name: "a\\"" } }',
        'name: "a.proto" service { name: "S\\n" }',
        'name: "a.proto" enum_type { name: "E" }',
        FIELD.format("type: TYPE_MESSAGE"),
        FIELD.format("type: TYPE_INT32 oneof_index: 3"),
        FIELD.format('type: TYPE_INT32 default_value: "print()"'),
    ],
)
def test_invalid_descriptor_is_rejected_and_nothing_is_written(here, file, style):
    Path("a.pb").write_bytes(text_format.Parse(f"file {{ {file} }}", FileDescriptorSet()).SerializeToString())
    assert here.gen(f"--style={style}", "a.pb") == 1
    assert list(Path().iterdir()) == [Path("a.pb")]


@pytest.mark.release
def test_damaged_descriptor_set_gives_valid_python_or_a_compile_error(here):
    here.add(PROTOS | {"protos/legacy": (Path(__file__).parents[1] / "user/protos/legacy.proto").read_text("utf-8")})
    Path("protos/legacy").rename("protos/legacy.proto")
    files = read_files(find_inputs(["protos"], []))
    whole = b"".join(delimited(1, serialize(file, source_info=False)) for file in files if not file.serialized)
    chance, rejected = random.Random(0), 0
    for _ in range(400):
        data = bytearray(whole)
        data[chance.randrange(len(data))] = chance.randrange(chance.choice([20, 256]))
        Path("a.pb").write_bytes(data)
        try:
            for name, text in compile_protos(["a.pb"]).items():
                compile(text, name, "exec")
        except CompileError:
            rejected += 1
    assert 0 < rejected < 400


async def _reflect(here, services):
    async with Server(services) as server:
        [address] = await server.listen("127.0.0.1:0")
        return await anyio.to_thread.run_sync(here.gen, "--plaintext", f"--reflect={address}")


@pytest.mark.slow
@pytest.mark.anyio
async def test_codegen_from_server_reflection_matches_codegen_from_proto_sources(here):
    here.add(PROTOS)
    service = load_protos("protos").a.services.SBase()
    assert await _reflect(here, [service, Reflection([service])]) == 0
    assert here.gen("--check", "--prune", "protos") == 0


@pytest.mark.anyio
@pytest.mark.parametrize(("has_reflection", "cause"), [(False, "reflection"), (True, "no services")])
async def test_codegen_from_reflection_fails_if_the_server_describes_no_services(here, has_reflection, cause):
    assert await _reflect(here, [Reflection([])] if has_reflection else []) == 1
    assert cause in here.errors


@pytest.mark.slow
@pytest.mark.parametrize("style", ["native", "grpcio"])
def test_gen_compiles_each_file_once_for_code_document_and_route_check(here, monkeypatch, style):
    here.add({**PROTOS, "protos/c.proto": 'package c; import "google/api/annotations.proto"; message C {}'})
    compiled, compile_file = [], Loader._compile
    monkeypatch.setattr(Loader, "_compile", lambda self, file: (compiled.append(file.name), compile_file(self, file)))
    assert here.gen(f"--style={style}", "--openapi=api.json", "protos") == 0
    assert "google/api/annotations.proto" in compiled
    assert len(compiled) == len(set(compiled))
