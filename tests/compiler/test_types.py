"""A user's project with generated code is clean under mypy and pyright in strict mode, and it runs."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import orbit_net
from orbit_net.compiler import compile_protos, write
from support.node_tools import node_tool

pytestmark = pytest.mark.release


USER = Path(__file__).parent / "user"
# Where it is not installed, a type checker must be told.
SOURCE = [str(path) for path in [Path(orbit_net.__file__).parents[1]] if path.name != "site-packages"]


@pytest.fixture(scope="module", params=["package", "path"])
def project(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the program, and code generated in a package beside it, or for the path."""
    folder = tmp_path_factory.mktemp("project")
    program = (USER / "shop.py").read_text("utf-8")
    on_path = request.param == "path"
    if on_path:
        program = re.sub(r"from generated\.", "from ", program).replace("from google.", "from google_.")
    (folder / "shop.py").write_text(program, encoding="utf-8")
    files = compile_protos([str(USER / "protos")], on_path=on_path, arrays="acme.common.Price.history")
    write(files, folder / ("lib" if on_path else "generated"))
    return folder


def _run(project: Path, *command: str, **environment: str) -> str:
    """Run a command in the project, and return all that it says; it must end well."""
    done = subprocess.run(
        command, cwd=project, env={**os.environ, **environment}, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_sample_project_with_generated_code_runs_without_warnings(project: Path) -> None:
    path = os.pathsep.join(filter(None, ["lib", os.environ.get("PYTHONPATH")]))
    said = _run(project, sys.executable, "-W", "error", "shop.py", PYTHONPATH=path)
    assert said.splitlines() == ["bike 3 {}", "[('USED', 'wheel', {1: <Color.RED: 1>})]", "2", "True", "['bike']"]


def test_generated_code_passes_strict_mypy(project: Path) -> None:
    path = os.pathsep.join([*SOURCE, "lib"] if (project / "lib").exists() else SOURCE)
    options = ["--strict", "--warn-unreachable", "--config-file=", f"--cache-dir={project / '.cache'}"]
    said = _run(project, sys.executable, "-m", "mypy", *options, ".", MYPYPATH=path)
    assert said.startswith("Success: no issues found in ")


def test_generated_code_passes_strict_pyright(project: Path) -> None:
    pyright = node_tool("pyright")
    settings = {"typeCheckingMode": "strict", "include": ["."], "extraPaths": [*SOURCE, "lib"]}
    (project / "pyrightconfig.json").write_text(json.dumps(settings), encoding="utf-8")
    said = _run(project, pyright, f"--pythonpath={sys.executable}")
    assert "0 errors, 0 warnings" in said
