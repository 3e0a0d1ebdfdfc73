"""make sets itself up in a checkout however that was obtained, or says what is missing."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("sh")]

ROOT = Path(__file__).parents[2]
GIT = ["git", "-c", "user.name=test", "-c", "user.email=test@example.invalid", "-c", "commit.gpgsign=false"]


def run(folder, *command, **variables):
    """Return the output of a command that must succeed."""
    environment = os.environ | {"MAKEFLAGS": "", "MAIN_PYTHON": "", "PYTHONPATH": ""} | variables
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def checkout(tmp_path):
    """What make needs to build ``.venv``, and the fixtures whose bytes matter."""
    folder = tmp_path / "original"
    for name in ("orbit_net", "scripts", "tests/releases/data"):
        shutil.copytree(ROOT / name, folder / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in (".gitattributes", "Makefile", "constraints.txt", "pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, folder)
    return folder


@pytest.mark.release
def test_clone_with_autocrlf_has_the_same_bytes(checkout, tmp_path):
    files = [path.relative_to(checkout) for path in checkout.rglob("*") if path.is_file()]
    for words in (["init"], ["add", "--force", "."], ["commit", "-m", "copy"]):
        run(checkout, *GIT, *words)
    clone = tmp_path / "clone"
    run(tmp_path, *GIT, "clone", "--config", "core.autocrlf=true", checkout, clone)
    assert [name for name in files if (clone / name).read_bytes() != (checkout / name).read_bytes()] == []


@pytest.mark.release
def test_environment_is_rebuilt_only_in_a_copied_or_moved_checkout(checkout, tmp_path):
    run(checkout, "make", ".venv/installed")
    (tmp_path / "link").symlink_to(checkout)
    for folder in (checkout, tmp_path / "link"):
        assert "pip" not in run(folder, "make", ".venv/installed", PWD=str(folder))

    copy = shutil.copytree(checkout, tmp_path / "a copy", symlinks=True)
    activated = f"{copy}/.venv/bin{os.pathsep}{os.environ['PATH']}"
    assert "Rebuilding .venv" in run(copy, "make", ".venv/installed", PATH=activated)
    imported = run(tmp_path, copy / ".venv/bin/python", "-c", "import orbit_net; print(orbit_net.__file__)")
    assert (copy / "orbit_net" / "__init__.py").samefile(imported.strip())

    moved = checkout.rename(tmp_path / "moved")
    assert "venv --clear .venv" in run(moved, "make", "--dry-run", ".venv/installed")


def test_python_without_venv_names_its_debian_package(tmp_path):
    (tmp_path / "python3").symlink_to(Path(sys.executable).resolve())
    (tmp_path / "ensurepip.py").write_text("raise ModuleNotFoundError", "utf-8")
    command = [shutil.which("sh"), ROOT / "scripts" / "find_python.sh", "main"]
    environment = {"PATH": str(tmp_path), "PYTHONPATH": str(tmp_path)}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode != 0
    assert f"apt install python3.{sys.version_info.minor}-venv" in done.stderr
