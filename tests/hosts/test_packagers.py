"""Poetry, uv and PyInstaller package a program without options, and it runs on both loops."""

import shutil
from pathlib import Path

import pytest

from support import host_program

[WHEEL] = Path(__file__).parents[2].glob("dist/*.whl")


def with_poetry(python, run, folder):
    # The new project has Poetry's default range of Python versions, which has no upper bound.
    run(python, "-m", "poetry", "--no-interaction", "new", "demo")
    run(python, "-m", "poetry", "--no-interaction", "add", f"{WHEEL}[trio]", cwd=folder / "demo")
    return [folder / "demo/.venv/bin/python", "app.py"]


def with_uv(python, run, folder):
    run(python, "-m", "uv", "init", "--python", python, "demo")
    run(python, "-m", "uv", "add", f"orbit-net[trio] @ {WHEEL.as_uri()}", cwd=folder / "demo")
    return [folder / "demo/.venv/bin/python", "app.py"]


def with_pyinstaller(python, run, folder):
    run(python, "-m", "PyInstaller", "app.py")
    return [folder / "dist/app/app"]


@pytest.mark.parametrize("package", [with_poetry, with_uv, with_pyinstaller])
def test_packaged_program_runs_on_both_loops(package, python, run, tmp_path, monkeypatch):
    for name in ("POETRY_CONFIG_DIR", "POETRY_CACHE_DIR", "UV_CACHE_DIR", "PYINSTALLER_CONFIG_DIR"):
        monkeypatch.setenv(name, str(tmp_path / name.lower()))
    monkeypatch.setenv("POETRY_VIRTUALENVS_IN_PROJECT", "true")
    monkeypatch.setenv("POETRY_VIRTUALENVS_USE_POETRY_PYTHON", "true")
    monkeypatch.setenv("POETRY_KEYRING_ENABLED", "false")
    monkeypatch.setenv("UV_SYSTEM_CERTS", "true")
    monkeypatch.setenv("UV_PYTHON_DOWNLOADS", "never")
    monkeypatch.delenv("VIRTUAL_ENV", raising=False)
    shutil.copy(host_program.__file__, tmp_path / "app.py")
    command = package(python, run, tmp_path)
    for loop in ("asyncio", "trio"):
        assert run(*command, loop).splitlines() == host_program.STAGES
