"""The suite's own machinery: tiers, skips in CI, stall detection, seeding and rules for fixtures."""

from __future__ import annotations

import ast
import re
from pathlib import Path
from random import Random

import pytest

from orbit_net.client import Channel
from orbit_net.server import Server
from support.pytest_run import run_pytest
from support.seeding import seed_randomness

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
SKIPS = """
import pytest

def test_missing(): pytest.skip("no etcd here")
def test_other_loop(): pytest.skip("not applicable: trio")
"""


@pytest.mark.once
@pytest.mark.slow
def test_each_test_case_is_in_exactly_one_of_the_quick_and_slow_suites(tmp_path):
    (tmp_path / "test_cases.py").write_text(CASES)
    quick, slow = (
        set(re.findall(r"::(\S+)", run_pytest(tmp_path, "-p", "support.tiers", "--co", "-q", f"--tier={tier}").stdout))
        for tier in ("quick", "slow")
    )
    assert (len(quick | slow), quick & slow) == (53, set())
    assert "test_marked" in slow
    assert len([name for name in quick if "test_loops" in name]) == 1
    sample = re.findall(r"product\[(\d)-(\d)", " ".join(quick))
    assert len(sample) < 10
    assert {b for b, _ in sample} == {a for _, a in sample} == set("01234")


@pytest.mark.once
@pytest.mark.slow
def test_slow_test_run_can_list_exactly_the_tests_of_the_quick_run(tmp_path):
    (tmp_path / "test_cases.py").write_text(CASES)
    collect = [tmp_path, "-p", "support.tiers", "--co", "-q"]
    run_pytest(*collect, "--tier=slow", f"--list-quick={tmp_path / 'listed'}")
    quick = re.findall(r"\S+::\S+", run_pytest(*collect, "--tier=quick").stdout)
    assert quick
    assert (tmp_path / "listed").read_text().split() == sorted(quick)


@pytest.mark.once
@pytest.mark.slow
@pytest.mark.parametrize(
    ("ci", "summary"), [("", "1 skipped, 1 not applicable"), ("true", "1 failed, 1 not applicable")]
)
def test_skip_for_a_missing_program_becomes_a_failure_only_in_ci(tmp_path, monkeypatch, ci, summary):
    monkeypatch.setenv("CI", ci)
    (tmp_path / "test_skips.py").write_text(SKIPS)
    assert summary in run_pytest(tmp_path, "-p", "support.skips", "-q").stdout


STALLING = """
import anyio
import pytest

from support.settle import turns

pytestmark = pytest.mark.anyio


@pytest.fixture(params=["asyncio", "trio"])
def anyio_backend(request):
    return request.param


async def test_one_second_timeout_does_not_expire():
    with anyio.fail_after(1):
        await turns(50)


async def test_one_second_timeout_does_not_expire_in_virtual_time(virtual_time):
    await test_one_second_timeout_does_not_expire()


async def test_fifty_loop_iterations_take_under_a_second():
    began = anyio.current_time()
    await turns(50)
    assert round(anyio.current_time() - began) == 0


async def test_long_timeout_does_not_expire():
    with anyio.fail_after(60):
        await anyio.sleep(0.05)
"""


@pytest.mark.once
@pytest.mark.slow
def test_injecting_event_loop_stalls_fails_only_tests_that_depend_on_real_time(tmp_path):
    (tmp_path / "test_some.py").write_text(STALLING, "utf-8")
    done = run_pytest(tmp_path, "-p", "support.stalls", "-p", "orbit_net.testing.pytest", "-p", "anyio")
    assert re.findall(r"^FAILED \S+::(\S+)", done.stdout, re.MULTILINE) == [
        "test_one_second_timeout_does_not_expire[asyncio]",
        "test_one_second_timeout_does_not_expire[trio]",
        "test_fifty_loop_iterations_take_under_a_second[asyncio]",
        "test_fifty_loop_iterations_take_under_a_second[trio]",
    ], done.stdout + done.stderr
    assert "4 failed, 4 passed" in done.stdout
    assert done.stdout.count("in the turns [") == 4


def drawn(name, source):
    """Return a number from each of two sources, in a test called ``name``."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        seed_randomness(monkeypatch, name)
        return [source().random(), source().random()]


@pytest.mark.parametrize(
    "source", [lambda: Channel("a:1").retries.random, lambda: Server([])._random], ids=["shared", "its own"]
)
def test_library_jitter_is_reproducible_per_test_and_differs_between_tests(source):
    assert drawn("a", source) == drawn("a", source)
    assert len({*drawn("a", source), *drawn("b", source)}) == 4


def test_seeding_the_library_leaves_other_random_generators_unseeded():
    """Otherwise Hypothesis would find the same examples in each search."""
    assert drawn("a", Random) != drawn("a", Random)


INPUTS = """
import pytest
from hypothesis import given, strategies
from orbit_net.server import Server

@pytest.mark.parametrize("a", range(6))
@pytest.mark.parametrize("b", range(6))
def test_sampled(a, b):
    print("input", a, b, Server([])._random.random())

@pytest.mark.parametrize("a", range(2))
@given(strategies.integers())
def test_property(a, number):
    print("input", a, number)
"""


@pytest.mark.once
@pytest.mark.slow
def test_moving_a_file_changes_neither_its_quick_cases_nor_their_inputs(tmp_path):
    def inputs(path):
        path.parent.mkdir()
        path.write_text(INPUTS, "utf-8")
        done = run_pytest(tmp_path, "-p", "conftest", "-p", "hypothesispytest", "--tier=quick", "-s", str(path))
        assert done.returncode == 0, done.stdout + done.stderr
        return re.findall(r"input .*", done.stdout)

    before = inputs(tmp_path / "here" / "test_before.py")
    assert len(before) > 100
    assert inputs(tmp_path / "there" / "test_after.py") == before


TESTS = Path(__file__).parents[1]
DEADLINES = {"fail_after", "move_on_after", "fail_at", "move_on_at"}


def held(function: ast.AsyncFunctionDef) -> set[str]:
    """Return the deadlines that are open at a ``yield`` of a fixture."""
    if not any("fixture" in ast.unparse(decorator) for decorator in function.decorator_list):
        return set()
    return {
        call.func.attr
        for block in ast.walk(function)
        if isinstance(block, (ast.With, ast.AsyncWith)) and any(isinstance(part, ast.Yield) for part in ast.walk(block))
        for item in block.items
        for call in ast.walk(item.context_expr)
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute) and call.func.attr in DEADLINES
    }


@pytest.mark.slow
def test_no_fixture_holds_a_deadline_while_its_test_runs() -> None:
    """One that passes cancels the task in which anyio runs all tests, and on trio the suite then hangs for ever."""
    found = [
        f"{path.relative_to(TESTS)}: {function.name}"
        for path in TESTS.rglob("*.py")
        for function in ast.walk(ast.parse(path.read_text()))
        if isinstance(function, ast.AsyncFunctionDef) and held(function)
    ]
    assert found == []


@pytest.mark.slow
def test_pytest_sample_option_selects_a_repeatable_share_of_the_tests(tmp_path):
    (tmp_path / "test_cases.py").write_text(CASES)
    collect = [tmp_path, "-p", "support.tiers", "--co", "-q", "-k", "product", "--sample=5"]
    first, second = (re.findall(r"::(\S+)", run_pytest(*collect).stdout) for _ in range(2))
    assert (len(first), first) == (10, second)


@pytest.mark.once
@pytest.mark.slow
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
