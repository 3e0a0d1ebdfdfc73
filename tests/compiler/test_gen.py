"""``orbit-net gen``, and the generated code of orbit_net itself."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from orbit_net.cli import main
from orbit_net.compiler import compile_protos

ROOT = Path(__file__).parents[2]


def _gen(protos: Path, out: Path, *options: str) -> int:
    files = sorted(map(str, protos.rglob("*.proto")))
    return main(["gen", f"--proto-path={protos}", f"--out={out}", *options, *files])


@pytest.mark.slow
def test_committed_generated_code_is_up_to_date(capsys: pytest.CaptureFixture[str]) -> None:
    options = (
        "--prune",
        "--check",
        *(f"google/protobuf/{one}.proto" for one in ("api", "empty", "field_mask", "struct")),
    )
    assert _gen(ROOT / "protos", ROOT / "orbit_net" / "proto", *options) == 0, capsys.readouterr().err


def test_second_gen_run_writes_nothing(protos: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert _gen(protos, tmp_path) == 0
    names = set(capsys.readouterr().out.split())
    assert str(tmp_path / "acme" / "shop" / "v1" / "services.py") in names
    assert _gen(protos, tmp_path) == 0
    assert capsys.readouterr().out == ""


def test_gen_check_lists_outdated_files_and_writes_nothing(
    protos: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _gen(protos, tmp_path) == 0
    assert _gen(protos, tmp_path, "--check") == 0
    capsys.readouterr()
    stale, missing = (tmp_path / "acme" / name / "__init__.py" for name in ("common", "shop/v1"))
    text = stale.read_text("utf-8") + "# edited\n"
    stale.write_text(text, encoding="utf-8")
    missing.unlink()
    assert _gen(protos, tmp_path, "--check") == 1
    assert capsys.readouterr() == ("", f"{stale}: out of date\n{missing}: missing\n")
    assert stale.read_text("utf-8") == text
    assert not missing.exists()


def test_gen_of_an_invalid_proto_exits_1_and_writes_nothing(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    broken = tmp_path / "broken.proto"
    broken.write_text('syntax = "proto3"; message M { Unknown field = 1; }', encoding="utf-8")
    assert _gen(tmp_path, tmp_path / "out") == 1
    assert "Unknown is not defined" in capsys.readouterr().err
    assert not (tmp_path / "out").exists()


def test_gen_with_an_invalid_module_name_exits_1_and_writes_nothing(
    protos: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _gen(protos, tmp_path / "out", "--module=not-a-name") == 1
    assert "module='not-a-name'" in capsys.readouterr().err
    assert not (tmp_path / "out").exists()


def test_proto_comments_that_are_not_utf_8_get_replacement_characters(tmp_path: Path) -> None:
    text = 'syntax = "proto3"; package a;\n// café\nmessage M {}\n// é\nservice S {}'
    (tmp_path / "a.proto").write_text(text, encoding="latin-1")
    assert '"""\ufffd"""' in compile_protos([str(tmp_path)])["a/services.py"]


def test_common_google_api_imports_resolve_without_a_proto_path(tmp_path: Path) -> None:
    imports = ["api/annotations", "api/field_behavior", "longrunning/operations", "rpc/error_details", "type/latlng"]
    text = "".join(f'import "google/{name}.proto";' for name in imports)
    service = "message M {} service S { rpc Do(M) returns (google.longrunning.Operation); }"
    (tmp_path / "a.proto").write_text(f'syntax = "proto3"; package a; {text} {service}', encoding="utf-8")
    files = compile_protos([str(tmp_path)])
    assert "class Operation(" in files["google/longrunning/__init__.py"]
    assert "class BadRequest(" in files["google/rpc/__init__.py"]
    assert "class LatLng(" in files["google/type/__init__.py"]
    assert "google/api/__init__.py" not in files


@pytest.mark.release
def test_generated_code_is_independent_of_working_directory_and_hash_seed(
    protos: Path, tmp_path: Path, generated: dict[str, str]
) -> None:
    (tmp_path / "ruff.toml").write_text("line-length = 40\nindent-width = 2\n", encoding="utf-8")
    (tmp_path / "__init__.py").touch()
    files = sorted(path.relative_to(protos).as_posix() for path in protos.rglob("*.proto"))
    subprocess.run(
        [sys.executable, "-m", "orbit_net.cli", "gen", "-I", protos, "--out", "out", *files],
        cwd=tmp_path,
        env={**os.environ, "PYTHONHASHSEED": "1234"},
        check=True,
        capture_output=True,
    )
    out = tmp_path / "out"
    written = {path.relative_to(out).as_posix(): path.read_text("utf-8") for path in out.rglob("*") if path.is_file()}
    assert written == generated


@pytest.mark.release
def test_generated_code_needs_no_compiler() -> None:
    """The generated packages of orbit_net import neither the compiler, nor grpcio, nor google.protobuf."""
    modules = [
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        for path in sorted((ROOT / "orbit_net" / "proto").rglob("*.py"))
    ]
    assert "orbit_net.proto.orbit.shared.services" in modules
    script = (
        f"import importlib, sys\nfor name in {modules}: importlib.import_module(name)\n"
        "print([name for name in ('betterproto2_compiler', 'grpc', 'google.protobuf') if name in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", script], cwd=os.sep, capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("[]\n", "")


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--style=grpcio", "--openapi={}/api.json"])
def test_checkout_with_crlf_is_up_to_date_and_can_be_pruned(tmp_path: Path, option: str) -> None:
    protos, out = tmp_path / "protos", tmp_path / "out"
    protos.mkdir()
    for name in "ab":
        text = f'syntax = "proto3"; package {name}; message M {{}} service S {{ rpc Get(M) returns (M); }}'
        (protos / f"{name}.proto").write_text(text, encoding="utf-8")
    option = option.format(out)
    assert _gen(protos, out, option) == 0
    for path in out.rglob("*.*"):
        path.write_bytes(path.read_bytes().replace(b"\n", b"\r\n"))
    assert _gen(protos, out, option, "--check") == 0
    (protos / "b.proto").unlink()
    assert _gen(protos, out, option, "--prune") == 0
    assert not list(out.glob("b*"))
