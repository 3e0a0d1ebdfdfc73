"""The plugin for pytest costs a run nothing that does not use it."""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from support.patience import HANG

pytestmark = [pytest.mark.once, pytest.mark.slow]

PYPROJECT = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text("utf-8"))

CONFTEST = """
import sys

BEFORE = set(sys.modules)

import orbit_net._rpc.client.channel

LOADER = type(orbit_net._rpc.client.channel.__loader__).__name__

def pytest_unconfigure():
    print("before:", *(name for name in BEFORE if name.startswith(("orbit_net", "anyio", "h2", "grpclib"))))
    print("loader:", LOADER)
"""


OTHERS = ("anyio", "asyncio", "hypothesispytest", "timeout", "trio", "xdist", "xdist.looponfail")
"""Plugins that are here for our own suite, some of which load anyio."""


@pytest.fixture
def run(tmp_path):
    """Run pytest in a project of its own, beside an installed orbit_net; return what it prints."""
    info = tmp_path / "site" / "orbit_net-0.dist-info"
    info.mkdir(parents=True)
    groups = PYPROJECT["project"]["entry-points"]
    [(name, module)] = groups["pytest11"].items()
    (info / "METADATA").write_text("Name: orbit-net\nVersion: 0\n", "utf-8")
    (info / "entry_points.txt").write_text(f"[pytest11]\n{name} = {module}\n", "utf-8")
    (info / "RECORD").write_text("orbit_net/__init__.py,,\n", "utf-8")
    project = tmp_path / "project"
    project.mkdir()
    (project / "pytest.ini").write_text("[pytest]\n", "utf-8")
    (project / "conftest.py").write_text(CONFTEST, "utf-8")

    def run(*options):
        path = os.pathsep.join(filter(None, [str(info.parent), os.environ.get("PYTHONPATH", "")]))
        env = os.environ | {"PYTHONPATH": path}
        command = [sys.executable, "-m", "pytest", "-q", *(f"-pno:{name}" for name in OTHERS), *options]
        done = subprocess.run(command, cwd=project, env=env, capture_output=True, text=True, timeout=HANG, check=False)
        return done.stdout + done.stderr

    return run


def test_it_loads_next_to_nothing(run):
    """Neither an event loop nor the rest of the package; and pytest does not rewrite that when it is loaded later."""
    printed = run()
    [before] = [line for line in printed.splitlines() if line.startswith("before:")]
    assert set(before.split()[1:]) == {
        "orbit_net",
        "orbit_net._base",
        "orbit_net._base.lazy",
        "orbit_net._base.log",
        "orbit_net._base.log.filter",
        "orbit_net._base.log.escape",
        "orbit_net.testing",
        "orbit_net.testing.pytest",
    }
    assert "loader: SourceFileLoader" in printed


def test_its_fixtures_are_there(run):
    """Whoever has orbit_net installed has them, unless he leaves them out."""
    assert "channel_for" in run("--fixtures")
    assert "channel_for" not in run("--fixtures", "-pno:orbit_net")
