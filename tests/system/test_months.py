"""The soak in virtual time: nothing grows with history over thirty days, and a planted leak of each kind is found."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.cpython]


def soak(*arguments):
    program = "import sys; from support.months import main; main(*sys.argv[1:])"
    command = [sys.executable, "-c", program, *map(str, arguments)]
    done = subprocess.run(command, cwd=Path(__file__).parents[1], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    return json.loads(done.stdout)


@pytest.mark.release
def test_nothing_grows_with_history_over_thirty_days():
    result = soak("asyncio", 30)
    assert result["growing"] == [], result["samples"]


@pytest.mark.release
def test_nothing_grows_with_history_on_trio():
    result = soak("trio", 15)
    assert result["growing"] == [], result["samples"]


@pytest.mark.release
@pytest.mark.parametrize("kind", ["tasks", "connections", "objects", "series"])
def test_soak_finds_a_planted_leak(kind):
    result = soak("asyncio", 8, kind)
    assert kind in result["growing"], result["samples"]
