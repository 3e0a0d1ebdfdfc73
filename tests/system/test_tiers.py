"""The split of the suite into tiers and shards, and the measured costs that it uses."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from support.pytest_run import run_pytest
from support.timeouts import HANG

pytestmark = [pytest.mark.slow, pytest.mark.once]

ROOT = Path(__file__).parents[2]
CASES = """
import pytest

@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
@pytest.mark.parametrize("a", range(5))
@pytest.mark.parametrize("b", range(5))
def test_product(anyio_backend, a, b): pass

@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
def test_loops(anyio_backend): pass

@pytest.mark.slow
def test_marked(): pass
"""


def test_each_test_case_is_in_exactly_one_tier_and_the_gate_runs_one_loop(tmp_path):
    (tmp_path / "test_cases.py").write_text(CASES)
    quick, slow, release = (
        set(re.findall(r"::(\S+)", run_pytest(tmp_path, "-p", "support.tiers", "--co", "-q", f"--tier={tier}").stdout))
        for tier in ("quick", "slow", "release")
    )
    assert len(quick | slow | release) == len(quick) + len(slow) + len(release) == 53
    assert len({re.sub("asyncio|trio", "", name) for name in quick | slow}) == len(quick | slow) == 27
    assert "test_marked" in slow
    assert len([name for name in quick if "test_loops" in name]) == 1
    sample = re.findall(r"product\[(\d)-(\d)", " ".join(quick))
    assert len(sample) < 10
    assert {b for b, _ in sample} == {a for _, a in sample} == set("01234")


def test_slow_test_run_can_list_exactly_the_tests_of_the_quick_run(tmp_path):
    (tmp_path / "test_cases.py").write_text(CASES)
    collect = [tmp_path, "-p", "support.tiers", "--co", "-q"]
    run_pytest(*collect, "--tier=slow", f"--list-quick={tmp_path / 'listed'}")
    quick = re.findall(r"\S+::\S+", run_pytest(*collect, "--tier=quick").stdout)
    assert quick
    assert (tmp_path / "listed").read_text().split() == sorted(quick)


def test_pytest_sample_option_selects_a_repeatable_share_of_the_tests(tmp_path):
    (tmp_path / "test_cases.py").write_text(CASES)
    collect = [tmp_path, "-p", "support.tiers", "--co", "-q", "-k", "product", "--sample=5"]
    first, second = (re.findall(r"::(\S+)", run_pytest(*collect).stdout) for _ in range(2))
    assert (len(first), first) == (10, second)


def test_one_loop_option_keeps_each_matching_slow_case_on_one_loop(tmp_path):
    (tmp_path / "test_loops.py").write_text(
        "import pytest\n"
        "@pytest.fixture(params=['asyncio', 'trio'])\ndef anyio_backend(): pass\n"
        "@pytest.mark.slow\n@pytest.mark.parametrize('a', range(9))\ndef test_long(anyio_backend, a): pass\n"
        "@pytest.mark.slow\ndef test_other(anyio_backend): pass\n"
        "def test_long_unmarked(anyio_backend): pass\n",
        "utf-8",
    )
    listed = run_pytest(tmp_path, "-p", "support.tiers", "--co", "-q", "--one-loop=test_long").stdout
    loops, values = zip(*re.findall(r"test_long\[(\w+)-(\d)", listed), strict=True)
    assert (set(loops), sorted(values)) == ({"asyncio", "trio"}, list("012345678"))
    assert listed.count("test_other[") == listed.count("test_long_unmarked[") == 2


COSTLY = """
import pytest

twice = pytest.mark.parametrize("a", range(2))

@twice
def test_new(a): pass
def test_cheaper(): pass
@twice
def test_cheap(a): pass
@twice
def test_medium(a): pass
@twice
def test_long(a): pass
@pytest.mark.parametrize("a", [0, pytest.param(1, marks=pytest.mark.gate)])
def test_needed(a): pass
@pytest.mark.timed
def test_timed(): pass
"""
COSTS = """
["tests/test_costly.py"]
test_cheap = 0.1
test_cheaper = 0.05
test_medium = 0.5
test_long = 9.0
test_needed = 9.0

["tests/test_all_costly.py"]
test_cheapest = 0.1
test_other = 0.2
"""


@pytest.fixture
def project(tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p support.tiers -p support.durations", "utf-8")
    tests = tmp_path / "tests"
    tests.mkdir()
    (tests / "test_costly.py").write_text(COSTLY, "utf-8")
    (tests / "test_all_costly.py").write_text("def test_other(): pass\ndef test_cheapest(): pass", "utf-8")
    (tests / "durations.toml").write_text(COSTS, "utf-8")
    return tmp_path


def listed(project, *options):
    return sorted(re.findall(r"::test_(\S+)", run_pytest(project, "--co", "-q", *options).stdout))


def test_costs_and_marks_put_each_case_into_one_of_three_tiers(project):
    quick, slow, release = (listed(project, f"--tier={tier}") for tier in ("quick", "slow", "release"))
    assert sorted(quick + slow + release) == listed(project)
    assert quick == ["cheaper", "cheapest", "new[0]", "new[1]"]
    assert [name.partition("[")[0] for name in slow] == ["cheap", "cheap", "medium", "needed", "other"]
    assert [name.partition("[")[0] for name in release] == ["long", "long", "medium", "needed", "timed"]
    assert "needed[1]" in slow


def test_any_cost_keeps_expensive_tests_in_the_quick_tier(project):
    assert set(listed(project)) - set(listed(project, "--tier=quick", "--any-cost")) == {"timed"}


def test_recording_updates_only_the_tests_that_ran_and_drops_those_that_are_gone(project):
    spin = (
        "import time\ndef test_spin():\n    end = time.process_time() + 0.3\n    while time.process_time() < end: pass"
    )
    (project / "tests/test_all_costly.py").write_text(spin, "utf-8")
    done = run_pytest(project, "-p", "xdist", "-n", "1", "--record-durations", "-k", "spin")
    assert done.returncode == 0, done.stdout
    costs = tomllib.loads((project / "tests/durations.toml").read_text("utf-8"))
    assert costs["tests/test_costly.py"] == tomllib.loads(COSTS)["tests/test_costly.py"]
    assert costs["tests/test_all_costly.py"].keys() == {"test_spin"}
    assert costs["tests/test_all_costly.py"]["test_spin"] >= 0.3


@pytest.fixture
def quick_tests(project, monkeypatch):
    """A function that runs the script of ``make test``, and returns its exit status and output."""
    monkeypatch.setenv("PYTHONPATH", str(ROOT / "tests"))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")

    def run(*arguments):
        command = [sys.executable, ROOT / "scripts/quick_tests.py", *arguments]
        done = subprocess.run(command, cwd=project, capture_output=True, text=True, timeout=HANG, check=False)
        return done.returncode, done.stdout

    return run


def test_two_halves_run_each_quick_case_once(quick_tests):
    status, output = quick_tests("-rp")
    assert status == 0
    assert sorted(re.findall(r"PASSED \S+::test_(\S+)", output)) == ["cheaper", "cheapest", "new[0]", "new[1]"]
    assert "both halves: 4 passed" in output


@pytest.mark.parametrize("file", ["test_costly.py", "test_all_costly.py"])
def test_failure_in_either_half_fails_the_run(quick_tests, project, file):
    with (project / "tests" / file).open("a", encoding="utf-8") as source:
        source.write("\ndef test_broken(): assert 1 + 1 == len([])")
    status, output = quick_tests()
    assert status == 1
    assert f"FAILED tests/{file}::test_broken" in output
    assert "assert (1 + 1) == 0" in output


def test_failure_counts_although_its_repetition_passes(quick_tests, project):
    flaky = "import pathlib\ndef test_flaky():\n    ran = pathlib.Path('ran')\n    assert ran.exists() or ran.touch()"
    (project / "tests/test_flaky.py").write_text(flaky, "utf-8")
    status, output = quick_tests()
    assert status == 1
    assert re.search(r"both halves: .*1 failed", output)


def test_selection_fails_only_if_both_halves_are_empty(quick_tests):
    assert quick_tests("-k", "cheapest")[0] == 0
    assert quick_tests("-k", "nothing")[0] == pytest.ExitCode.NO_TESTS_COLLECTED
