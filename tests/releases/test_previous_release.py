"""``make upgrade`` fails for a new failure and for a stale entry of its list."""

import pytest

from support.previous_release import failures, problems, read_accepted

pytestmark = pytest.mark.once


def test_failure_must_be_accepted_and_an_accepted_test_must_fail():
    assert problems({"a.py::test_b[1]", "c.py::test_d", "e.py"}, ["a.py::test_b", "c.py", "e.py"]) == []
    new, stale = problems({"a.py::test_bc"}, ["a.py::test_b"])
    assert (new.split()[-1], stale.split()[-1]) == ("a.py::test_bc", "a.py::test_b")


def test_accepted_failure_needs_a_reason():
    with pytest.raises(ValueError, match="test_b"):
        read_accepted('[["0.5.0"]]\ntests = ["a.py::test_b"]', "0.5.0")


@pytest.mark.slow
@pytest.mark.parametrize("jobs", ["0", "1"])
def test_failing_case_and_file_that_cannot_be_imported_are_failures(tmp_path, jobs):
    (tmp_path / "test_a.py").write_text("def test_right(): pass\ndef test_wrong(): assert False", "utf-8")
    (tmp_path / "test_b.py").write_text("from orbit_net import gone", "utf-8")
    assert failures(tmp_path, ["test_a.py", "test_b.py"], [], "-n", jobs) == {"test_a.py::test_wrong", "test_b.py"}
