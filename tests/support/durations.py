"""The measured cost of the expensive tests, by which ``support.tiers`` assigns them. ``make durations`` rewrites it.

As a pytest plugin, this module measures the tests that run, and updates their entries in ``tests/durations.toml``.
"""

import ast
import os
import time
import tomllib
from collections import defaultdict
from functools import cache
from statistics import mean

import pytest

FILE = "tests/durations.toml"
HEAD = "# Seconds per case of each test that its cost moves to a later tier. Written by `make durations`.\n"
QUICK_LIMIT = 0.015
"""Seconds above which a case leaves the quick tier. That keeps three quarters of the cases, in under half the time."""
GATE_LIMIT = 0.25
"""Seconds above which the gate runs only one case of a test."""
RELEASE_LIMIT = 1.0
"""Seconds above which the gate runs none."""
WAITING_SHARE = 0.25
"""What a second of waiting costs. Other workers use the core meanwhile, and a busy machine must not inflate a cost."""


@cache
def read(root):
    """Return the cost of one case of each listed test, by ``PATH::NAME``."""
    file = root / FILE
    tables = tomllib.loads(file.read_text("utf-8")) if file.exists() else {}
    return {f"{path}::{name}": seconds for path, table in tables.items() for name, seconds in table.items()}


def write(root, costs):
    """Write the costs of the tests that still exist."""
    tables = defaultdict(dict)
    for test, seconds in sorted(costs.items()):
        path, _, name = test.partition("::")
        tables[path][name] = seconds
    lines = [HEAD]
    for path, table in tables.items():
        existing = _function_names(root / path)
        entries = [f'"{name}" = {seconds:.3f}\n' for name, seconds in table.items() if name.split("::")[-1] in existing]
        if entries:
            lines += [f'\n["{path}"]\n', *entries]
    (root / FILE).write_text("".join(lines), "utf-8")


def _function_names(path):
    nodes = ast.walk(ast.parse(path.read_text("utf-8"))) if path.exists() else ()
    return {node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}


def updated(costs, measured):
    """Return ``costs`` with new measurements: for each test, whether it is marked as slow and its cases' seconds."""
    costs = dict(costs)
    for test, (is_slow, cases) in measured.items():
        costs[test] = round(mean(cases), 3)
        if costs[test] <= (GATE_LIMIT if is_slow else QUICK_LIMIT):
            del costs[test]
    return costs


# --- measuring ---

_measured = {}
_started = pytest.StashKey()


def _clocks():
    """Return the real time, and the CPU time of this process and of the children that have ended."""
    times = os.times()
    return time.perf_counter(), time.process_time() + times.children_user + times.children_system


def pytest_addoption(parser):
    parser.addoption("--record-durations", action="store_true", help=f"update {FILE} for the tests that run")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    if item.config.getoption("record_durations"):
        item.stash[_started] = _clocks()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if call.when == "teardown" and _started in item.stash:
        real, cpu = (now - before for now, before in zip(_clocks(), item.stash[_started], strict=True))
        report.cost = max(cpu, real * WAITING_SHARE)  # xdist passes a report's attributes on
    return report


def pytest_runtest_logreport(report):
    if hasattr(report, "cost"):
        _, cases = _measured.setdefault(report.nodeid.partition("[")[0], ("slow" in report.keywords, []))
        cases.append(report.cost)


def pytest_sessionfinish(session):
    if _measured and not hasattr(session.config, "workerinput"):
        root = session.config.rootpath
        write(root, updated(read(root), _measured))
