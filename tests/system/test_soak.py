"""The soak test of streams (``make soak``): a short run, and the checks that decide its exit status."""

import subprocess
import sys
from pathlib import Path

import pytest

from support.timeouts import HANG

pytestmark = pytest.mark.once

SCRIPTS = Path(__file__).parents[2] / "scripts"


@pytest.mark.release
@pytest.mark.skipif(sys.platform != "linux", reason="not applicable: the soak test reads /proc")
@pytest.mark.parametrize("pairing", ["asyncio/grpcio", "grpcio/trio"])
def test_short_soak_passes(pairing):
    options = ["--seed=1", "--seconds=6", "--subscribers=20", "--rate=10"]
    command = [sys.executable, SCRIPTS / "soak_streams.py", *options, pairing]
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * HANG, check=False)
    assert (done.returncode, done.stdout.splitlines()[-1]) == (0, "passed"), done.stdout + done.stderr


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, None),
        ({"faults": ["a gap"]}, "a gap"),
        ({"dropped_readers": 1}, "were reading"),
        ({"handlers": 1}, "still run"),
        ({"growth": 2e6}, "memory grew"),
        ({"concurrent": 700}, "only 700"),
        ({"dropped_idle": 0}, "no idle subscriber"),
    ],
)
def test_soak_reports_each_kind_of_fault(change, expected, monkeypatch):
    monkeypatch.syspath_prepend(SCRIPTS)
    from soak.run import Result, Side, faults_of

    final = {"faults": [], "dropped_readers": 0, "dropped_idle": 5, "handlers": 0, "growth": 0, "concurrent": 990}
    final |= change
    samples = [{"resident": 50e6 + step * final["growth"], "handlers": final["concurrent"]} for step in range(6)]
    client = Side("grpcio", samples, {"faults": []})
    faults = faults_of(Result(1_000, Side("trio", samples, final), client))
    assert [expected in fault for fault in faults] == ([True] if expected else [])
