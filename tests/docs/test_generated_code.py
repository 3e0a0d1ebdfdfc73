"""The files and commands of the code generation page."""

import os
import re
import subprocess
import sysconfig
from pathlib import Path

import pytest

from support.node_tools import node_tool

pytestmark = [pytest.mark.once, pytest.mark.release]

PAGE = (Path(__file__).parents[2] / "docs" / "grpc" / "codegen.md").read_text("utf-8")
FILES = dict(re.findall(r"^```\w+\n(?:#|//) (\S+)\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE))
COMMANDS = re.findall(r"^```sh\n(.*)\n```", PAGE, re.MULTILINE)


@pytest.fixture
def run(tmp_path):
    """Run a command of the page in a folder with its files; give what it prints."""
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text, "utf-8")

    def shell(command, *folders):
        path = os.pathsep.join([sysconfig.get_path("scripts"), *folders, os.environ["PATH"]])
        env = {**os.environ, "PATH": path, "BUF_CACHE_DIR": str(tmp_path / "cache")}
        done = subprocess.run(command, shell=True, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout

    return shell


def _written(folder):
    return {path.relative_to(folder): path.read_text("utf-8") for path in folder.rglob("*.py")}


def test_commands_of_the_codegen_page_work_in_order(run, tmp_path):
    install, generate, check, buf, protoc = COMMANDS
    assert install == "pip install '/path/to/orbit_net[compiler]'"
    assert buf == "buf generate"
    assert "generated/greeter/services.py" in run(generate).split()
    assert run("python notebook.py") == '{"name": "you"} GreeterStub\n'
    assert "lib/greeter/services.py" in run("orbit-net gen --out lib --on-path protos").split()
    assert run(check) == ""
    written = _written(tmp_path / "generated")
    run(protoc)
    assert run(check) == ""
    assert {name: text for name, text in _written(tmp_path / "generated").items() if name in written} == written


def test_documented_proto_that_imports_orbits_needs_no_include_path(run):
    assert run("orbit-net gen --out generated depot").count("orbit") == 0


def test_documented_makefile_rule_generates_code_and_prunes_that_of_a_deleted_proto(run, tmp_path):
    extra = tmp_path / "protos" / "extra.proto"
    extra.write_text('syntax = "proto3"; package extra; message Extra {}', "utf-8")
    make = "MAKEFLAGS= make gen"  # without the options of a make that runs the tests
    assert "generated/extra/__init__.py" in run(make).split()
    extra.unlink()
    run(make)
    assert not (tmp_path / "generated" / "extra" / "__init__.py").exists()
    assert run("orbit-net gen --check --out generated protos") == ""


def test_documented_buf_configuration_generates_the_same_code_as_gen(run, tmp_path):
    buf = node_tool("buf")
    run("buf generate", str(Path(buf).parent))
    assert run("orbit-net gen --check --out generated protos") == ""
