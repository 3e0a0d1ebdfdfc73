"""The README's install line and hello, run as written except for the address."""

import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from support.patience import HANG

pytestmark = pytest.mark.once

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text("utf-8")
FILES = dict(re.findall(r"^```\w+\n(?:#|//) (\S+)\n(.*?)^```", README, re.DOTALL | re.MULTILINE))
[INSTALL] = re.findall(r"^pip install .*$", README, re.MULTILINE)
[GIT_REQUIREMENT] = re.findall(r"`('[^']* @ git\+[^']*')`", README)
[GENERATE] = re.findall(r"^orbit-net gen .*$", README, re.MULTILINE)


def run(command, folder):
    """Run a command that must succeed; return its output and its errors."""
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout, done.stderr


def copy_of_project(folder):
    shutil.copytree(ROOT / "orbit_net", folder / "orbit_net", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, folder)
    return folder


def from_folder(_):
    return INSTALL


def from_wheel(project):
    run([sys.executable, "-m", "hatchling", "build", "-t", "wheel"], project)
    [wheel] = project.glob("dist/*.whl")
    return INSTALL.replace(".[", f"{wheel}[")


def from_git(project):
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.invalid", "-c", "commit.gpgsign=false"]
    for words in (["init"], ["add", "."], ["commit", "-m", "copy"]):
        run([*git, *words], project)
    return "pip install " + GIT_REQUIREMENT.replace("/path/to/orbit_net", str(project))


def listens(path):
    """Whether a server accepts connections at a Unix socket; the file exists a moment earlier."""
    with socket.socket(socket.AF_UNIX) as client:
        return client.connect_ex(str(path)) == 0


@pytest.mark.slow
@pytest.mark.parametrize("install_line", [from_folder, from_wheel, from_git])
def test_hello_works_in_an_empty_environment(install_line, tmp_path, monkeypatch):
    """The client prints its greeting, and SIGTERM ends the server with exit status 0."""
    monkeypatch.delenv("PYTHONPATH", raising=False)
    project, programs = copy_of_project(tmp_path / "project"), tmp_path / "venv" / "bin"
    run([sys.executable, "-m", "venv", "--without-pip", programs.parent], tmp_path)
    pip = [sys.executable, "-m", "pip", "--python", programs / "python"]
    run([*pip, *shlex.split(install_line(project))[1:], "--no-compile", "-c", ROOT / "constraints.txt"], project)
    monkeypatch.setenv("PATH", f"{programs}{os.pathsep}{os.defpath}")

    path = tmp_path / "socket"
    for name, text in FILES.items():
        (tmp_path / name).write_text(text.replace('"127.0.0.1:50051"', f'"unix:{path}"'), "utf-8")
    run(shlex.split(GENERATE), tmp_path)
    server = subprocess.Popen(["python", "server.py"], cwd=tmp_path)
    try:
        deadline = time.monotonic() + HANG
        while not listens(path):
            assert server.poll() is None, "the server ended"
            assert time.monotonic() < deadline, "the server did not start"
            time.sleep(0.01)  # another process: its socket is the only sign of life
        assert run(["python", "client.py"], tmp_path) == ("Hello, Ada\n", "")
        server.terminate()
        assert server.wait(timeout=HANG) == 0
    finally:
        server.kill()
        server.wait()


def test_nothing_recommends_installing_by_bare_name():
    """The project is not on PyPI: the name would find nothing there, or a package that is not ours."""
    bare = re.compile(r"""pip\S* install [^\n]*?(?<![/\w])orbit[-_]net(?:\[[^]]*\])?(?:['"`\s]|$)(?!@)""")
    texts = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("orbit_net/**/*.py")]
    assert bare.search("pip install 'orbit-net[cli]'")
    assert [path for path in texts if bare.search(path.read_text("utf-8"))] == []
