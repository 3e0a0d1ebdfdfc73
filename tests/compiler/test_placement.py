"""Generated packages in a folder that Python imports from, and the examples that ``--help`` gives."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from orbit_net.cli import main
from orbit_net.compiler import CompileError, compile_protos

pytestmark = pytest.mark.slow


GREETER = """syntax = "proto3";
package greeter;
import "google/api/annotations.proto";
import "google/protobuf/any.proto";
import "google/protobuf/timestamp.proto";
import "google/rpc/status.proto";
import "google/type/money.proto";
import "logging/v1/log.proto";
message Hello {
  string name = 1;
  google.protobuf.Timestamp at = 2;
  google.type.Money price = 3;
  logging.v1.Line line = 4;
  google.protobuf.Any any = 5;
}
service Greeter {
  rpc Say(Hello) returns (google.rpc.Status) { option (google.api.http) = { get: "/v1/{name}" }; }
}
"""
LOG = 'syntax = "proto3"; package logging.v1; import "deep/er/x.proto"; message Line { deep.er.X x = 1; }'
DEEP = 'syntax = "proto3"; package deep.er; message X { int32 x = 1; }'
PROGRAM = """
import datetime, logging
import google.protobuf.message
from {0}greeter import Hello
from {0}greeter.services import GreeterBase, GreeterStub
from {0}{google}.type import Money
from {0}{google}.protobuf import Any
from {0}{logging}.v1 import Line
from {0}deep.er import X
hello = Hello(name="you", at=datetime.datetime.now(datetime.timezone.utc), price=Money(units=3), line=Line(x=X(x=1)))
assert Hello.parse(bytes(hello)) == hello
packed = Hello(any=Any.pack(hello))
assert Hello.parse(bytes(packed)).any.unpack() == hello
assert logging.getLogger and google.protobuf.message.Message
assert [type(one).__name__ for one in GreeterBase().__mapping__().values()] == ["Handler"]
"""


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder with protos, in which the test is."""
    for name, text in {"greeter.proto": GREETER, "logging/v1/log.proto": LOG, "deep/er/x.proto": DEEP}.items():
        path = tmp_path / "protos" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    return tmp_path


def _run(program: str, *folders: Path) -> None:
    path = os.pathsep.join(filter(None, [*map(str, folders), os.environ.get("PYTHONPATH")]))
    command = [sys.executable, "-W", "error", "-c", program]
    done = subprocess.run(command, env={**os.environ, "PYTHONPATH": path}, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_code_generated_for_a_sys_path_root_is_importable_and_shadows_no_installed_package(project: Path) -> None:
    assert main(["gen", "--on-path", "--out=lib", "protos"]) == 0
    assert sorted(path.name for path in Path("lib").iterdir()) == [
        *("deep", "google_", "greeter", "logging_", "message_pool.py")
    ]
    _run(PROGRAM.format("", google="google_", logging="logging_"), project / "lib")


@pytest.mark.release
def test_generated_package_works_after_being_moved(project: Path) -> None:
    assert main(["gen", "--out=app/inner/generated", "protos"]) == 0
    _run(PROGRAM.format("app.inner.generated.", google="google", logging="logging"), project)
    Path("moved").mkdir()
    Path("app/inner/generated").rename("moved/other")
    _run(PROGRAM.format("other.", google="google", logging="logging"), project / "moved")


def test_codegen_for_a_sys_path_root_rejects_a_proto_without_a_package(project: Path) -> None:
    Path("protos/a.proto").write_text('syntax = "proto3"; message M {}', encoding="utf-8")
    with pytest.raises(CompileError, match=r"^protos/a\.proto: without a package, .* add a line such as 'package"):
        compile_protos(["protos"], on_path=True)


def test_reserved_package_name_gets_two_underscores_if_its_replacement_is_taken(project: Path) -> None:
    Path("protos/a.proto").write_text('syntax = "proto3"; package google_; message M {}', encoding="utf-8")
    assert {"google_/__init__.py", "google__/rpc/__init__.py"} <= set(compile_protos(["protos"], on_path=True))


def test_imports_used_only_for_options_generate_no_messages(project: Path) -> None:
    files = compile_protos(["protos"])
    assert "google/api/__init__.py" not in files
    assert "class FileDescriptorProto" not in files["google/protobuf/__init__.py"]
    assert "class Status" in files["google/rpc/__init__.py"]
    uses = 'syntax = "proto3"; package u; import "google/api/annotations.proto"; import "google/api/http.proto"; {}'
    Path("protos/u.proto").write_text(uses.format("message M { google.api.HttpRule rule = 1; }"), encoding="utf-8")
    assert "class HttpRule" in compile_protos(["protos"])["google/api/__init__.py"]


@pytest.mark.release
def test_examples_in_gen_help_work_as_written(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["gen", "--help"])
    examples = re.findall(r"^  orbit-net (gen .*?)  +(\S.*)$", capsys.readouterr().out, re.MULTILINE)
    (package, importing), (on_path, importing_there), (check, _), (grpcio, importing_pb2) = examples
    assert main(package.split()) == 0
    _run(importing, project)
    assert main(check.split()) == 0
    shutil.rmtree("generated")
    assert main(check.split()) == 1
    assert main(on_path.split()) == 0
    _run(importing_there, project / "generated")
    shutil.rmtree("protos/logging")  # as with protoc, that style cannot have a package named like a standard module
    Path("protos/greeter.proto").write_text('syntax = "proto3"; message Hello {}')
    shutil.rmtree("protos/deep")
    assert main(grpcio.split()) == 0
    _run(importing_pb2, project)
