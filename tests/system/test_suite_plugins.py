"""The suite's own machinery: skips in CI, stall detection, seeding and rules for fixtures."""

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

SKIPS = """
import pytest

def test_missing(): pytest.skip("no etcd here")
def test_other_loop(): pytest.skip("not applicable: trio")
"""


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
@pytest.mark.release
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
@pytest.mark.release
def test_moving_a_file_changes_neither_its_quick_cases_nor_their_inputs(tmp_path):
    def inputs(path):
        path.parent.mkdir()
        path.write_text(INPUTS, "utf-8")
        done = run_pytest(
            tmp_path, "-pconftest", "-phypothesispytest", "-ptimeout", "--tier=quick", "--all-folders", "-s", str(path)
        )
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


@pytest.mark.release
def test_no_fixture_holds_a_deadline_while_its_test_runs() -> None:
    """One that passes cancels the task in which anyio runs all tests, and on trio the suite then hangs for ever."""
    found = [
        f"{path.relative_to(TESTS)}: {function.name}"
        for path in TESTS.rglob("*.py")
        for function in ast.walk(ast.parse(path.read_text()))
        if isinstance(function, ast.AsyncFunctionDef) and held(function)
    ]
    assert found == []
