"""The generator runs no code from its inputs and writes only inside the output folder."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from google.protobuf.compiler.plugin_pb2 import CodeGeneratorRequest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from orbit_net.cli import main
from orbit_net.compiler import CompileError, changed_files, generate, write
from orbit_net.compiler.marker import MARK

PROTO = 'syntax = "proto3"; package a; message M { string x = 1; } service S { rpc Get(M) returns (M); }'
TRAPS = ("betterproto2_compiler", "google", "grpc", "grpc_tools", "jinja2", "json", "ruff", "typing_extensions")


@pytest.mark.release
@pytest.mark.parametrize("packages", ["", os.pathsep, os.curdir])
def test_gen_imports_nothing_from_the_working_directory(tmp_path: Path, packages: str) -> None:
    """Not even where PYTHONPATH has an entry that means 'here'."""
    sprung = tmp_path / "sprung"
    trap = f"open({str(sprung)!r}, 'a').write(__name__ + ' ')\n"
    for name in TRAPS:
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text(trap, encoding="utf-8")
        (tmp_path / f"{name}.py").write_text(trap, encoding="utf-8")
    (tmp_path / "a.proto").write_text(PROTO, encoding="utf-8")
    inherited = os.environ.get("PYTHONPATH")
    done = subprocess.run(
        [sys.executable, "-m", "orbit_net.cli", "gen", "--out=out", "a.proto"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, (inherited, packages)))},
        capture_output=True,
        text=True,
        check=False,
    )
    assert not sprung.exists(), sprung.read_text("utf-8")
    assert (done.returncode, done.stderr) == (0, "")
    assert (tmp_path / "out" / "a" / "services.py").exists()


@pytest.mark.posix("control characters in file names")
@pytest.mark.parametrize("name", ["a\nimport os#.proto", "a\r1 / 0#.proto", "\x1b[2Ja.proto", "a\u202eotorp.py.proto"])
def test_proto_file_name_with_control_characters_is_rejected(gen: Callable[[dict[str, str]], str], name: str) -> None:
    """The name appears in the header of the generated code."""
    complaint = gen({name: PROTO})
    assert "has a character that cannot be printed" in complaint
    assert complaint.isprintable()


@pytest.mark.posix("control characters in file names")
def test_import_name_with_control_characters_is_rejected(gen: Callable[[dict[str, str]], str]) -> None:
    """The module of descriptors names the files that are imported as well."""
    assert "has a character" in gen({"b\n1#.proto": PROTO, "c.proto": 'syntax = "proto3"; import "b\\n1#.proto";'})


@pytest.fixture
def out(tmp_path: Path) -> Path:
    """A directory with links into it and out of it, beside one that has a file."""
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "elsewhere" / "kept.py").write_text("kept", encoding="utf-8")
    out = tmp_path / "out"
    (out / "real").mkdir(parents=True)
    (out / "inside").symlink_to("real")
    (out / "away").symlink_to(tmp_path / "elsewhere")
    (out / "up").symlink_to("..")
    (out / "kept.py").symlink_to(tmp_path / "elsewhere" / "kept.py")
    (out / "new.py").symlink_to(tmp_path / "elsewhere" / "new.py")
    return out


OUTSIDE = ["../x.py", "a/../../x.py", "/tmp/x.py", "away/x.py", "away/deep/x.py", "up/x.py", "kept.py", "new.py"]


@pytest.mark.wine_gap("symbolic links")
@pytest.mark.parametrize("name", OUTSIDE)
def test_output_path_that_escapes_the_output_folder_is_rejected(out: Path, name: str) -> None:
    before = sorted(out.parent.rglob("*"))
    for action in (write, changed_files):
        with pytest.raises(CompileError, match="outside"):
            action({"fine.py": "x", name: "x"}, out)
    assert sorted(out.parent.rglob("*")) == before
    assert (out / "kept.py").read_text("utf-8") == "kept"


@pytest.mark.wine_gap("symbolic links")
def test_symlinks_within_the_output_folder_are_followed(out: Path, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(out)
    assert write({"inside/x.py": "x", "a/../b.py": "x"}, tmp_path / "link") == ["a/../b.py", "inside/x.py"]
    assert (out / "real" / "x.py").read_text("utf-8") == "x"


@pytest.mark.wine_gap("symbolic links")
def test_codegen_prune_does_not_follow_symlinks_out_of_the_output_folder(out: Path) -> None:
    (out.parent / "elsewhere" / "kept.py").write_text(MARK, encoding="utf-8")
    (out.parent / "elsewhere" / "__init__.py").write_text(MARK, encoding="utf-8")
    (out / "real" / "__init__.py").write_text(MARK, encoding="utf-8")
    assert write({"x.py": "x"}, out, prune=True) == ["real/__init__.py", "x.py"]
    assert (out / "kept.py").read_text("utf-8") == (out / "away" / "__init__.py").read_text("utf-8") == MARK


@pytest.mark.wine_gap("symbolic links")
def test_gen_exits_1_if_a_package_folder_links_outside_the_output(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "a.proto").write_text(PROTO, encoding="utf-8")
    (tmp_path / "out").mkdir()
    (tmp_path / "victim").mkdir()
    (tmp_path / "out" / "a").symlink_to(tmp_path / "victim")
    assert main(["gen", f"-I{tmp_path}", f"--out={tmp_path / 'out'}", "a.proto"]) == 1
    assert "would be written outside" in capsys.readouterr().err
    assert list((tmp_path / "victim").iterdir()) == []


@pytest.mark.parametrize("syntax", ["", "proto3"])
def test_plugin_error_escapes_control_characters(syntax: str) -> None:
    """protoc prints the error unchanged."""
    name = "a\x1b[2J.proto"
    request = CodeGeneratorRequest(file_to_generate=[name], proto_file=[FileDescriptorProto(name=name, syntax=syntax)])
    assert r"a\x1b[2J.proto" in generate(request).error
