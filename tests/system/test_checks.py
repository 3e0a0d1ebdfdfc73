"""The gate and the release check leave out no check, and their lists agree with the manual."""

import re
import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.once

ROOT = Path(__file__).parents[2]
PLAN = tomllib.loads((ROOT / "scripts/checks.toml").read_text("utf-8"))
TARGETS = (ROOT / "scripts/make/checks.mk").read_text("utf-8")
VERSIONS = re.findall(r"Python :: (3\.\d+)", (ROOT / "pyproject.toml").read_text("utf-8"))


def steps(stages):
    return [step for stage in stages for step in stage["steps"]]


def release_steps():
    return [step for stages in PLAN["release"].values() for step in steps(stages)]


def test_every_longer_check_runs_in_the_gate_or_the_release_check():
    defined = set(re.findall(r"^([a-z-]+):.*## ", TARGETS, re.MULTILINE))
    run = {word for step in steps(PLAN["gate"]) + release_steps() for word in step.split()}
    assert defined - run == {"release-check", "manual-layout"}  # web-clients includes the second


def test_readme_commands_run_on_every_supported_python():
    assert {f"make readme-{version}" for version in VERSIONS} <= set(release_steps())
    assert "make readme-newest" in release_steps()
    assert f"NEWEST_PYTHON := {VERSIONS[-1]}\n" in TARGETS


def test_workflow_runs_each_part_of_the_release_check():
    workflow = ROOT / ".github/workflows/ci.yml"
    if not workflow.exists():
        pytest.skip("not applicable: the sdist has no workflow")
    assert f"part: [{', '.join(PLAN['release'])}]" in workflow.read_text("utf-8")
