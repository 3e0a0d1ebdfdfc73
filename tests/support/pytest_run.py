"""Run pytest in a subprocess, with a different async plugin from this suite's."""

import os
import re
import subprocess
import sys
from pathlib import Path

from support.timeouts import HANG

__all__ = ["RUNNERS", "passed", "run_pytest"]


def _asyncio(scope):
    """Return the options of pytest-asyncio for tests and fixtures in loops of this scope."""
    return ["asyncio", "asyncio_mode=auto", *(f"asyncio_default_{of}_loop_scope={scope}" for of in ("fixture", "test"))]


RUNNERS = {
    "anyio": ["anyio", "anyio_mode=auto"],
    "asyncio-function": _asyncio("function"),
    "asyncio-module": _asyncio("module"),
    "asyncio-session": _asyncio("session"),
    "trio": ["trio", "trio_mode=true"],
}
"""The plugin that runs all async tests, whatever they are marked with, and its settings."""


def run_pytest(folder, *arguments):
    """Run pytest in ``folder`` without the plugins and options of our suite; return the process that has ended."""
    places = [str(Path(__file__).parents[1]), os.environ.get("PYTHONPATH", "")]
    env = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": os.pathsep.join(filter(None, places))}
    env.pop("PYTEST_ADDOPTS", None)
    command = [sys.executable, "-m", "pytest", *arguments]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=HANG, check=False, env=env)


def passed(folder, runner):
    """Run the tests in ``folder`` and return how many have passed; fail unless all have, without a warning."""
    plugin, *settings = runner
    lines = ["[pytest]", "markers = slow", "filterwarnings =", "  error", "  always::ResourceWarning", *settings]
    (folder / "pytest.ini").write_text("\n".join(lines), "utf-8")
    done = run_pytest(folder, "-q", "-p", "orbit_net.testing.pytest", "-p", plugin)
    summary = re.search(r"^(\d+) passed(, \d+ skipped)? in .*$", done.stdout, re.MULTILINE)
    assert summary, done.stdout + done.stderr
    return int(summary[1])
