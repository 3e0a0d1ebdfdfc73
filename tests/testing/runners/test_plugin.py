"""The pytest plugin: its import cost, and its fixtures under each async test runner."""

import os
import shutil
import subprocess
import sys
import tomllib
from importlib.util import find_spec
from pathlib import Path

import pytest

from support.pytest_run import RUNNERS, passed
from support.resources import LIVES
from support.timeouts import HANG

pytestmark = pytest.mark.once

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


@pytest.mark.release
def test_pytest_plugin_imports_neither_anyio_nor_the_rpc_code(run):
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


@pytest.mark.release
def test_pytest_plugin_provides_its_fixtures_unless_disabled(run):
    assert "channel_for" in run("--fixtures")
    assert "channel_for" not in run("--fixtures", "-pno:orbit_net")


PROGRAMS = ("resources_in_fixtures.py", "fixtures_of_the_plugin.py")


@pytest.mark.release
@pytest.mark.parametrize("name", RUNNERS)
def test_resources_and_plugin_fixtures_work_under_each_async_test_runner(name, tmp_path):
    plugin = RUNNERS[name][0]
    if find_spec("anyio" if plugin == "anyio" else f"pytest_{plugin}") is None:
        pytest.skip(f"no pytest-{plugin} here")
    for program in PROGRAMS:
        shutil.copy(Path(__file__).with_name(program), tmp_path / f"test_{program}")
    assert passed(tmp_path, RUNNERS[name]) >= 2 * len(LIVES) + 8
