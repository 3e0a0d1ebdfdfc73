"""Each change of default behaviour is declared, with a test that it harms no healthy program.

A heading of the changelog does not show whether an entry changes default behaviour. So ``unreleased.toml`` has a table
for every entry. Default values are also compared with those of the previous release, from the git history.
"""

import ast
import json
import tomllib
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import pytest
from website.reference import public

import orbit_net
from support.defaults import defaults_of, describe, differences
from support.releases import COMMITS, ROOT, changelog_entries, check_out, run_on

pytestmark = pytest.mark.once

FILE = Path(__file__).with_name("unreleased.toml")
DECLARED = tomllib.loads(FILE.read_text("utf-8"))
VERSION = orbit_net.__version__
PREVIOUS = [release for release in COMMITS if release != VERSION][-1]


def is_test(name):
    path, _, function = name.partition("::")
    file = ROOT / path
    if not (path.startswith("tests/") and file.match("test_*.py") and file.is_file() and function.startswith("test_")):
        return False
    statements = ast.parse(file.read_text("utf-8")).body
    return any(isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef) and one.name == function for one in statements)


def table_problems(table, *, is_changed):
    if unknown := table.keys() - {"healthy", "defaults", "unaffected"}:
        yield f"has unknown keys: {sorted(unknown)}"
    if bool(table.get("healthy")) == bool(table.get("unaffected")):
        yield "needs either healthy or unaffected"
    if table.get("unaffected") and (is_changed or table.get("defaults")):
        yield "changes default behaviour, so it needs healthy"
    for name in table.get("healthy", ()):
        if not is_test(name):
            yield f"names no test: {name}"


def problems(declared, entries, changed):
    """Return what is wrong with the tables, given all entries and those under "Changed"."""
    found = [f"needs a table: {entry}" for entry in entries if not entry.startswith(tuple(declared))]
    for start, table in declared.items():
        matches = [entry for entry in entries if entry.startswith(start)]
        if len(matches) != 1:
            found.append(f"[{start!r}] is the start of {len(matches)} entries, not of one")
        else:
            found += [f"[{start!r}] {problem}" for problem in table_problems(table, is_changed=matches[0] in changed)]
    return found


def test_every_entry_of_the_changelog_names_a_healthy_program_or_affects_none():
    found = problems(DECLARED, changelog_entries(VERSION), changelog_entries(VERSION, "Changed"))
    assert not found, "\n".join([f"In {FILE.name}:", *found])


@pytest.mark.slow
def test_every_changed_default_and_every_new_setting_that_is_on_is_declared(tmp_path):
    names = public()
    before = json.loads(run_on(check_out(COMMITS[PREVIOUS], tmp_path), "defaults", json.dumps(names)))
    found = differences(before, describe(names))
    declared = {line for table in DECLARED.values() for line in table.get("defaults", ())}
    lines = [f"add to the defaults of its entry: {json.dumps(line)}" for line in sorted(found - declared)]
    lines += [f"is no difference from {PREVIOUS}: {json.dumps(line)}" for line in sorted(declared - found)]
    assert not lines, "\n".join([f"In {FILE.name}:", *lines])


# --- the check itself --------------------------------------------------------------------------------

HEALTHY = ["tests/releases/test_unreleased.py::test_complete_table_is_accepted"]


@pytest.mark.parametrize("table", [{"healthy": HEALTHY, "defaults": ["A.b = 1"]}, {"unaffected": "It is a new name."}])
def test_complete_table_is_accepted(table):
    assert problems({"Calls": table}, ["Calls are shed."], []) == []


@pytest.mark.parametrize(
    ("declared", "changed"),
    [
        ({}, []),
        ({"Calls": {}}, []),
        ({"Calls": {"healthy": HEALTHY}, "Actors": {"healthy": HEALTHY}}, []),
        ({"Calls": {"healthy": HEALTHY, "default": []}}, []),
        ({"Calls": {"healthy": [f"{HEALTHY[0]}_too"]}}, []),
        ({"Calls": {"healthy": ["tests/releases/test_unreleased.py::problems"]}}, []),
        ({"Calls": {"healthy": ["tests/test_gone.py::test_a"]}}, []),
        ({"Calls": {"unaffected": "It is off.", "defaults": ["A.b = 1"]}}, []),
        ({"Calls": {"unaffected": "It is off."}}, ["Calls are shed."]),
    ],
)
def test_missing_stale_or_incomplete_table_is_reported(declared, changed):
    assert len(problems(declared, ["Calls are shed."], changed)) == 1


def test_differences_are_changed_values_and_new_settings_that_are_on():
    @dataclass(frozen=True)
    class Backoff:
        initial: float = 1.0

    @dataclass
    class Old:
        timeout: float | None = None
        limit: int | None = 5
        same: int = 3
        backoff: Backoff = field(default_factory=Backoff)

    @dataclass
    class New:
        timeout: float | None = 20.0
        limit: int | None = None
        same: int = 3
        backoff: Backoff = field(default_factory=lambda: Backoff(2.0))
        rebalance: bool = True
        adaptive: bool | None = None
        traces: bool = False
        hook: str | None = None

    Old.__module__ = New.__module__ = "orbit_net.example"  # the classes of other packages are not described
    module = SimpleNamespace(Old=Old, New=New)
    old = {"module:Settings": defaults_of(module, "Old")}
    new = {"module:Settings": defaults_of(module, "New"), "module:Added": {"limit": "5"}}
    assert differences(old, new) == {
        "Settings.timeout = 20.0",
        "Settings.limit = None",
        "Backoff.initial = 2.0",
        "Settings.rebalance = True",
        "Settings.adaptive = automatic",
    }
