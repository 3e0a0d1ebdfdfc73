"""``make upgrade`` fails for a new failure and for a stale entry, and skips only tests of removed private names."""

import shutil
import tomllib

import pytest

from support.previous_release import ACCEPTED, Run, check_entry, problems, read_accepted, report, run_tier
from support.releases import COMMITS, ROOT

pytestmark = pytest.mark.once


def test_failure_must_be_accepted_and_an_accepted_test_must_fail():
    run = Run(None, failed={"a.py::test_b[1]", "c.py::test_d", "e.py"})
    assert problems(run, ["a.py::test_b", "c.py", "e.py"], []) == []
    new, stale = problems(Run(None, passed={"a.py::test_b"}, failed={"a.py::test_bc"}), ["a.py::test_b"], [])
    assert (new.split()[-1], stale.split()[-1]) == ("a.py::test_bc", "a.py::test_b")


def test_accepted_test_with_cases_in_another_tier_is_not_stale():
    run = Run(None, passed={"a.py::test_b[1]"}, deselected={"a.py::test_b[2]"})
    assert problems(run, ["a.py::test_b", "c.py"], []) == []


def test_test_of_the_old_repository_may_pass_or_fail():
    assert problems(Run(None, passed={"a.py::test_b"}, failed={"c.py::test_d"}), [], ["a.py", "c.py"]) == []


def test_run_that_skips_every_test_fails():
    assert problems(Run(None, skipped={"a.py": "why"}), [], []) == ["no test ran"]


def test_accepted_failure_needs_a_reason():
    with pytest.raises(ValueError, match="test_b"):
        read_accepted('[["0.5.0"]]\ntests = ["a.py::test_b"]', "0.5.0")


CONFLICT = {"tests": ["a.py::test_b"], "reason": "Why.", "kind": "conflict", "with": "0.3.0", "case": "a dropped call"}


@pytest.mark.parametrize(
    "fault",
    [{"kind": None}, {"kind": "flaky"}, {"with": None}, {"with": "0.4.0"}, {"with": "0.2.0"}, {"case": "no such row"}],
    ids=str,
)
def test_accepted_failure_needs_a_kind_and_a_conflict_its_other_release_and_its_row_in_the_docs(fault):
    check_entry(CONFLICT, "0.4.0")
    with pytest.raises(ValueError, match="test_b"):
        check_entry(CONFLICT | fault, "0.4.0")


def test_list_of_accepted_failures_is_valid_for_every_release():
    text = ACCEPTED.read_text("utf-8")
    for release in tomllib.loads(text):
        assert release in COMMITS
        assert read_accepted(text, release)


PACKAGE = """
class Pool:
    def close(self): self._typo
def load(): import orbit_net._typo
"""
CASES = """
import subprocess, sys, pytest
from orbit_net._core import LIMIT, Pool, load
from orbit_net._gone import helper

@pytest.mark.slow
def test_passed_slow(): Pool()
@pytest.mark.stress
def test_passed_stress(): Pool()
def test_passed_subprocess(tmp_path):
    subprocess.run([sys.executable, "-c", "from orbit_net._core import Pool"], cwd=tmp_path, check=True)

def test_skipped_constant(): assert LIMIT != 3
def test_skipped_module(): helper()
def test_skipped_local_import(): from orbit_net._core import other
def test_skipped_attribute(): Pool()._idle
def test_skipped_patch(monkeypatch): monkeypatch.setattr("orbit_net._core.LIMIT", 1)
def test_skipped_patch_of_module(monkeypatch): monkeypatch.setattr("orbit_net._gone.LIMIT", 1)

@pytest.mark.timed
def test_failed_twice(): assert False
def test_failed_public_attribute(): Pool().size
def test_failed_attribute_of_none(): None._idle
def test_failed_attribute_in_package(): Pool().close()
def test_failed_import_in_package(): load()
def test_failed_beside_a_removed_name():
    try: helper()
    except ImportError as error: raise ExceptionGroup("", [error, ValueError()])
"""
FILES = {
    "pytest.ini": "[pytest]\naddopts = -p xdist --strict-markers\nmarkers =\n slow\n stress",
    "orbit_net/__init__.py": "",
    "orbit_net/_core.py": PACKAGE,
    "orbit_net/_broken.py": "from orbit_net._core import typo",
    "tests/test_cases.py": CASES,
    "tests/test_failed_public.py": "from orbit_net import gone",
    "tests/test_failed_broken.py": "from orbit_net._broken import typo",
    "tests/test_skipped_whole.py": "from orbit_net._gone import Base\nclass Double(Base): pass",
}


@pytest.mark.slow
@pytest.mark.parametrize("jobs", [0, pytest.param(1, marks=pytest.mark.release)])
def test_all_tests_run_but_those_that_need_a_removed_private_name(tmp_path, monkeypatch, capsys, jobs):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("CI", "true")
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text, "utf-8")
    shutil.copy(ROOT / "tests/support/skips.py", tmp_path / "conftest.py")
    run = Run(tmp_path)
    run_tier(run, "0.8.0", ["tests"], None, jobs)
    for outcome in ("passed", "failed", "skipped"):
        assert [case for case in getattr(run, outcome) if f"test_{outcome}" not in case] == []
    assert report(run, "0.8.0")
    assert "11 ran, 8 failed (0 accepted, 0 about the old repository), 7 skipped" in capsys.readouterr().out
