"""The split of the suite into tiers and shards."""

import re
import subprocess
import sys
from collections import Counter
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


MARKED = """
import pytest

twice = pytest.mark.parametrize("a", range(2))
loops = pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])

@twice
@loops
def test_plain(a, anyio_backend): pass
@twice
@pytest.mark.slow
def test_slow(a): pass
@twice
@pytest.mark.slow
@pytest.mark.gate
def test_gate(a): pass
@pytest.mark.release
def test_release(): pass
@pytest.mark.timed
def test_timed(): pass
"""
FOLDERS = """
from pathlib import Path
from support import tiers

tiers.TESTS = Path(__file__).parent / "tests"
tiers.QUICK, tiers.GATE, tiers.ALL_LOOPS = ("quick/",), ("core/",), ()
tiers.NETWORK_LAYER = ("network/",)
"""


@pytest.fixture
def project(tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p support.tiers --import-mode=importlib", "utf-8")
    (tmp_path / "conftest.py").write_text(FOLDERS, "utf-8")
    for folder in ("quick", "core", "other"):
        (tmp_path / "tests" / folder).mkdir(parents=True)
        (tmp_path / "tests" / folder / "test_marked.py").write_text(MARKED, "utf-8")
    (tmp_path / "tests/quick/test_single.py").write_text("def test_single(): pass", "utf-8")
    return tmp_path


def listed(project, *options):
    return sorted(re.findall(r"\S+::\S+", run_pytest(project, "--co", "-q", *options).stdout))


def counted(cases, folder):
    return Counter(re.search(r"::test_(\w+)", case)[1] for case in cases if case.startswith(f"tests/{folder}/"))


def test_folder_and_marks_put_each_case_into_one_of_three_tiers(project):
    quick, slow, release = (listed(project, f"--tier={tier}") for tier in ("quick", "slow", "release"))
    assert sorted(quick + slow + release) == listed(project)
    assert counted(quick, "quick") == {"plain": 2, "single": 1}
    assert len(quick) == 3
    assert counted(slow, "quick") == {"slow": 1, "gate": 2}
    assert counted(slow, "core") == {"plain": 2, "slow": 2, "gate": 2}
    assert counted(slow, "other") == {"plain": 2, "slow": 1, "gate": 2}
    assert counted(release, "core") == {"plain": 2, "release": 1, "timed": 1}


def test_all_folders_option_adds_the_unmarked_tests_of_other_folders(project):
    cases = listed(project, "--tier=quick", "--all-folders")
    assert counted(cases, "core") == counted(cases, "other") == {"plain": 2}


def test_quick_tier_has_a_sample_with_each_value_and_the_gate_each_combination(project):
    (project / "tests/quick/test_cases.py").write_text(CASES, "utf-8")
    quick, slow = (listed(project, f"--tier={tier}", "-k", "product") for tier in ("quick", "slow"))
    assert len({re.sub("asyncio|trio", "", case) for case in quick + slow}) == len(quick + slow) == 25
    sample = re.findall(r"product\[(\d)-(\d)", " ".join(quick))
    assert len(sample) < 10
    assert {b for b, _ in sample} == {a for _, a in sample} == set("01234")


@pytest.mark.parametrize(("folder", "in_gate"), [("core", 25), ("network", 50)])
def test_gate_runs_the_core_on_one_loop_and_the_network_layer_on_both(project, folder, in_gate):
    (project / "tests" / folder).mkdir(exist_ok=True)
    (project / "tests" / folder / "test_cases.py").write_text(CASES, "utf-8")
    slow, release = (listed(project, f"--tier={tier}", "-k", "product") for tier in ("slow", "release"))
    assert len({re.sub("asyncio|trio", "", case) for case in slow}) == 25
    assert (len(slow), len(release)) == (in_gate, 50 - in_gate)


def test_slow_run_can_list_exactly_the_cases_of_the_quick_run(project):
    listed(project, "--tier=slow", f"--list-quick={project / 'listed'}")
    assert (project / "listed").read_text().split() == listed(project, "--tier=quick") != []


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
    assert sorted(re.findall(r"PASSED \S+::test_(\w+)", output)) == ["plain", "plain", "single"]
    assert "both halves: 3 passed" in output


@pytest.mark.parametrize("file", ["quick/test_marked.py", "quick/test_single.py"])
def test_failure_in_either_half_fails_the_run(quick_tests, project, file):
    with (project / "tests" / file).open("a", encoding="utf-8") as source:
        source.write("\ndef test_broken(): assert 1 + 1 == len([])")
    status, output = quick_tests()
    assert status == 1
    assert f"FAILED tests/{file}::test_broken" in output
    assert "assert (1 + 1) == 0" in output


def test_failure_counts_although_its_repetition_passes(quick_tests, project):
    flaky = "import pathlib\ndef test_flaky():\n    ran = pathlib.Path('ran')\n    assert ran.exists() or ran.touch()"
    (project / "tests/quick/test_flaky.py").write_text(flaky, "utf-8")
    status, output = quick_tests()
    assert status == 1
    assert re.search(r"both halves: .*1 failed", output)


def test_selection_fails_only_if_both_halves_are_empty(quick_tests):
    assert quick_tests("-k", "single")[0] == 0
    assert quick_tests("-k", "nothing")[0] == pytest.ExitCode.NO_TESTS_COLLECTED
