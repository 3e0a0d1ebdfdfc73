"""The plugins that split the suite into tiers and that turn skips into failures in CI."""

import re

import pytest

from support.pytest_run import run_pytest

pytestmark = [pytest.mark.once, pytest.mark.slow]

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


def test_each_case_is_in_exactly_one_tier(tmp_path):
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


def test_slow_tier_lists_the_cases_that_the_quick_tier_runs(tmp_path):
    (tmp_path / "test_cases.py").write_text(CASES)
    collect = [tmp_path, "-p", "support.tiers", "--co", "-q"]
    run_pytest(*collect, "--tier=slow", f"--list-quick={tmp_path / 'listed'}")
    quick = re.findall(r"\S+::\S+", run_pytest(*collect, "--tier=quick").stdout)
    assert quick
    assert (tmp_path / "listed").read_text().split() == sorted(quick)


@pytest.mark.parametrize(
    ("ci", "summary"), [("", "1 skipped, 1 not applicable"), ("true", "1 failed, 1 not applicable")]
)
def test_missing_program_fails_only_in_ci(tmp_path, monkeypatch, ci, summary):
    monkeypatch.setenv("CI", ci)
    (tmp_path / "test_skips.py").write_text(SKIPS)
    assert summary in run_pytest(tmp_path, "-p", "support.skips", "-q").stdout
