"""Failure modes of ``make demo``. ``.ci/run`` covers the successful run."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.timeouts import HANG

pytestmark = pytest.mark.once

ROOT = Path(__file__).parents[2]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "old", "new", "expected", "logged"),
    [
        ("bank.py", "data=name", "data=name, voters=['nowhere']", "exited during startup", "nowhere"),
        ("workload.py", ", idempotency_key=payment.id", "", "'ann': 9910", ""),
        pytest.param("bank.py", "times += 1", "times += 2", "more than once", "", marks=pytest.mark.release),
    ],
    ids=["a node that does not start", "no idempotency key", "a payment that counts twice"],
)
def test_failed_demo_exits_with_the_cause_and_the_log_location(file, old, new, expected, logged, tmp_path):
    for package in ("demonstration", "clusters"):
        shutil.copytree(ROOT / "scripts" / package, tmp_path / package)
    changed = tmp_path / "demonstration" / file
    changed.write_text(changed.read_text("utf-8").replace(old, new), "utf-8")
    command = [sys.executable, shutil.copy(ROOT / "scripts" / "demo.py", tmp_path)]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "TMPDIR": str(tmp_path)}
    found = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=2 * HANG, check=False)
    assert (found.returncode, found.stderr) == (1, "")
    assert expected in found.stdout
    folder = Path(re.search(r"Node logs: (.*)/\*\.log", found.stdout)[1])
    assert folder.parent == tmp_path
    assert logged in (folder / "a.log").read_text("utf-8")


def test_docs_screenshot_references_no_external_resource():
    picture = (ROOT / "docs" / "top.svg").read_text("utf-8")
    assert len(picture) < 60_000
    assert set(re.findall(r"url\((.)", picture)) == {"#"}
    assert re.findall(r"(?:href|src|@import)", picture) == []
