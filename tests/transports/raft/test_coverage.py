"""Every branch of the core is taken by the core's own tests, without the simulation's help."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.stress

HERE = Path(__file__).parent


def test_unit_tests_cover_every_branch_of_the_raft_core(tmp_path):
    options = ["-q", "-p", "no:cacheprovider", "-p", "no:xdist", "-k", "not trio"]
    data = f"--data-file={tmp_path / 'coverage'}"
    coverage = [sys.executable, "-m", "coverage"]
    names = (
        "cluster_id",
        "core",
        "eligibility",
        "outcome_history",
        "outcomes",
        "outdated_members",
        "quorum",
        "restored_id",
    )
    tests = [str(HERE / f"test_{name}.py") for name in names]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    run = subprocess.run(
        [*coverage, "run", "--branch", data, "--source=orbit_net._transports.raft", "-m", "pytest", *options, *tests],
        cwd=HERE.parents[1],
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.returncode == 0, run.stdout + run.stderr
    report = subprocess.run(
        [*coverage, "report", data, "--include=*/raft/core/*", "--fail-under=100", "--show-missing", "--precision=2"],
        cwd=HERE.parents[1],
        capture_output=True,
        text=True,
        check=False,
    )
    assert report.returncode == 0, report.stdout + report.stderr
