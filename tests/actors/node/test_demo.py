"""Failure modes of ``make demo``. ``.ci/run`` covers the successful run."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from support.timeouts import HANG

pytestmark = pytest.mark.once

ROOT = Path(__file__).parents[3]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "environment", "expected", "logged"),
    [
        ([], {"ORBIT_NET_RAFT_TICK": "never"}, "node a exited", "ORBIT_NET_RAFT_TICK"),
        (["etcd"], {"ETCD": "", "PATH": ""}, "etcd not found", None),
    ],
    ids=["a node that does not start", "no etcd"],
)
def test_failed_demo_exits_with_the_cause_and_the_log_location(arguments, environment, expected, logged, tmp_path):
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "TMPDIR": str(tmp_path), **environment}
    command = [sys.executable, str(ROOT / "scripts" / "demo.py"), *arguments]
    found = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=HANG, check=False)
    assert (found.returncode, found.stderr) == (1, "")
    assert expected in found.stdout
    folder = Path(re.search(r"Node logs: (.*)/\*\.log", found.stdout)[1])
    assert folder.parent == tmp_path
    if logged is not None:
        assert logged in (folder / "a.log").read_text("utf-8")


def test_docs_screenshot_references_no_external_resource():
    picture = (ROOT / "docs" / "top.svg").read_text("utf-8")
    assert len(picture) < 60_000
    assert set(re.findall(r"url\((.)", picture)) == {"#"}
    assert re.findall(r"(?:href|src|@import)", picture) == []
