"""The text of generated messages, and its agreement with the other ways to generate them."""

import dataclasses
import enum
import importlib
import inspect
import os
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from google.protobuf.compiler.plugin_pb2 import CodeGeneratorRequest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from orbit_net.compiler import compile_protos, generate, load_protos
from orbit_net.compiler.frontend import read_protos
from orbit_net.compiler.sources.inputs import find_inputs
from support.hard_protos import corpus

GOLDEN = Path(__file__).parent / "golden"
LEGACY = Path(__file__).parent / "user" / "protos" / "legacy.proto"


def test_generated_messages_match_the_golden_file(request):
    text = compile_protos([str(LEGACY)], [LEGACY.parent])["legacy/__init__.py"]
    if request.config.getoption("record"):
        (GOLDEN / "legacy_messages.txt").write_text(text, encoding="utf-8")
    assert text == (GOLDEN / "legacy_messages.txt").read_text("utf-8"), "if this change is intended, run make record"


def test_proto_comments_and_deprecation_options_appear_on_generated_classes():
    legacy = load_protos(LEGACY, LEGACY.parent).legacy
    assert inspect.getdoc(legacy.Record) == "Detached.\n\nA record.\n\nOneofs:\n    - choice: One of them."
    with pytest.warns(DeprecationWarning, match="^Old is deprecated$"):
        legacy.Old()


@pytest.mark.slow
def test_protoc_plugin_generates_the_same_messages_as_the_built_in_compiler(tmp_path):
    for name, text in {**corpus(0).files, LEGACY.name: LEGACY.read_text("utf-8")}.items():
        (tmp_path / name).write_text(text, encoding="utf-8")
    inputs = find_inputs([str(tmp_path)], [])
    files = map(FileDescriptorProto.FromString, read_protos(inputs))
    response = generate(
        CodeGeneratorRequest(file_to_generate=inputs.names, proto_file=files, parameter=f"messages,out={tmp_path}")
    )
    assert {file.name: file.content for file in response.file} == compile_protos([str(tmp_path)])


@pytest.mark.release
def test_codegen_runs_without_native_extension_packages(tmp_path):
    script = (
        "import sys\nsys.modules.update(dict.fromkeys(['betterproto2_compiler', 'grpc', 'grpc_tools', 'ruff']))\n"
        "from orbit_net.cli import main\nsys.exit(main(sys.argv[1:]))"
    )
    command = [sys.executable, "-c", script, "gen", f"--out={tmp_path / 'out'}", LEGACY.parent]
    environment = {**os.environ, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    subprocess.run(command, env=environment, capture_output=True, check=True)
    for name, text in compile_protos([str(LEGACY.parent)]).items():
        assert (tmp_path / "out" / name).read_text("utf-8") == text


NAMES = """syntax = "proto3"; package names;
message HTTPServer2 {
  message inner_part { enum TLSMode { TLS_MODE_OFF = 0; TLS_MODE_1 = 1; TLS_MODE_None = 2; } }
  int32 userID = 1; int32 HTTPStatus2xx = 2; int32 a1b2 = 3; int32 Mixed_Case = 4; int32 from = 5; int32 Is = 6;
  int32 x9Y = 7; int32 ABC = 8; int32 aB = 9; int32 _x = 10;
}
message _a1b_C2d {} message XMLHttp2request {} message ABc {}
enum Partly { PARTLY_A = 0; OTHER = 1; }
enum foo_bar { FooBar_x = 0; FooBar_class = 1; }
enum Same { SAME = 0; SAME_B = 1; }
"""


@pytest.mark.release
def test_generated_names_match_those_of_the_betterproto2_plugin(tmp_path, monkeypatch):
    (tmp_path / "names.proto").write_text(NAMES, encoding="utf-8")
    (tmp_path / "theirs").mkdir()
    monkeypatch.setenv("PATH", sysconfig.get_path("scripts"), prepend=os.pathsep)
    command = [sys.executable, "-m", "grpc_tools.protoc", "-I.", "--python_betterproto2_out=theirs", "names.proto"]
    subprocess.run(command, cwd=tmp_path, capture_output=True, check=True)
    monkeypatch.syspath_prepend(tmp_path)
    assert _names(load_protos(tmp_path).names) == _names(importlib.import_module("theirs.names"))


def _names(module):
    classes = {name: getattr(module, name) for name in module.__all__}
    return {
        name: list(cls.__members__) if issubclass(cls, enum.Enum) else [one.name for one in dataclasses.fields(cls)]
        for name, cls in classes.items()
    }
