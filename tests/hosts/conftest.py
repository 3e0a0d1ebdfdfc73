"""Fixtures for ``make hosts``, which has built the wheel and installed it in .venv-hosts."""

import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


@pytest.fixture
def python():
    """The interpreter that has the wheel, the other event loops and the packagers."""
    return ROOT / ".venv-hosts/bin/python"


@pytest.fixture
def run(tmp_path):
    """A function that runs a command in a temporary folder, and returns its output and errors if it succeeds."""

    def run(*command, cwd=tmp_path):
        done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout[-2_000:] + done.stderr[-4_000:]
        return done.stdout + done.stderr

    return run
