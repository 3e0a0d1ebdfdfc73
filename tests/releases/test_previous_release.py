"""``make upgrade`` fails for a new failure and for a stale entry of its list."""

import tomllib

import pytest

from support.previous_release import ACCEPTED, check_entry, failures, problems, read_accepted
from support.releases import COMMITS

pytestmark = pytest.mark.once


def test_failure_must_be_accepted_and_an_accepted_test_must_fail():
    assert problems({"a.py::test_b[1]", "c.py::test_d", "e.py"}, ["a.py::test_b", "c.py", "e.py"]) == []
    new, stale = problems({"a.py::test_bc"}, ["a.py::test_b"])
    assert (new.split()[-1], stale.split()[-1]) == ("a.py::test_bc", "a.py::test_b")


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


@pytest.mark.slow
@pytest.mark.parametrize("jobs", ["0", "1"])
def test_failing_case_and_file_that_cannot_be_imported_are_failures(tmp_path, jobs):
    (tmp_path / "test_a.py").write_text("def test_right(): pass\ndef test_wrong(): assert False", "utf-8")
    (tmp_path / "test_b.py").write_text("from orbit_net import gone", "utf-8")
    assert failures(tmp_path, ["test_a.py", "test_b.py"], [], "-n", jobs) == {"test_a.py::test_wrong", "test_b.py"}
