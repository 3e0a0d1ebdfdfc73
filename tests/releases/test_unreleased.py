"""Each change that a program can reach is declared, with tests that it mends a fault and harms no healthy program.

``unreleased.toml`` has a table for every entry of the changelog. The duties are the same in every section, so it costs
nothing to say that a change can stop a program. Default values are also compared with those of the previous release,
from the git history.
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
from support.releases import COMMITS, ROOT, changelog_entries, changelog_sections, check_out, run_on

pytestmark = pytest.mark.once

FILE = Path(__file__).with_name("unreleased.toml")
DECLARED = tomllib.loads(FILE.read_text("utf-8"))
VERSION = orbit_net.__version__
PREVIOUS = [release for release in COMMITS if release != VERSION][-1]
STOPS = "Can stop a program"


def is_test(name):
    path, _, function = name.partition("::")
    file = ROOT / path
    if not (path.startswith("tests/") and file.match("test_*.py") and file.is_file() and function.startswith("test_")):
        return False
    statements = ast.parse(file.read_text("utf-8")).body
    return any(isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef) and one.name == function for one in statements)


def table_problems(table, *, can_stop):
    if unknown := table.keys() - {"healthy", "regression", "defaults", "unaffected"}:
        yield f"has unknown keys: {sorted(unknown)}"
    if not table.get("unaffected"):
        if not (table.get("healthy") and table.get("regression")):
            yield "needs healthy and regression, or else unaffected"
    elif can_stop or table.keys() & {"healthy", "regression", "defaults"}:
        yield "affects programs, so it needs healthy and regression instead of unaffected"
    for name in [*table.get("healthy", ()), *table.get("regression", ())]:
        if not is_test(name):
            yield f"names no test: {name}"


def problems(declared, entries, stopping):
    """Return what is wrong with the tables, given all entries and those that can stop a program."""
    found = [f"needs a table: {entry}" for entry in entries if not entry.startswith(tuple(declared))]
    for start, table in declared.items():
        matches = [entry for entry in entries if entry.startswith(start)]
        if len(matches) != 1:
            found.append(f"[{start!r}] is the start of {len(matches)} entries, not of one")
        else:
            found += [f"[{start!r}] {problem}" for problem in table_problems(table, can_stop=matches[0] in stopping)]
    return found


def test_every_entry_of_the_changelog_names_its_tests_or_affects_no_program():
    found = problems(DECLARED, changelog_entries(VERSION), changelog_entries(VERSION, STOPS))
    assert not found, "\n".join([f"In {FILE.name}:", *found])


def test_changelog_leads_with_what_can_stop_a_program_and_groups_the_rest_by_feature():
    _, sections = changelog_sections(VERSION)
    assert STOPS not in list(sections)[1:]
    assert [heading for heading in sections if heading.startswith(("Added", "Changed", "Fixed"))] == []


def test_upgrade_page_leads_with_what_can_stop_a_program():
    page = (ROOT / "docs" / "operations" / "upgrading.md").read_text("utf-8")
    has_section = f"\n## From {PREVIOUS.removesuffix('.0')}\n\n### {STOPS}\n" in page
    assert has_section == bool(changelog_entries(VERSION, STOPS))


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

TESTS = ["tests/releases/test_unreleased.py::test_complete_table_is_accepted"]
COMPLETE = {"healthy": TESTS, "regression": TESTS}


@pytest.mark.parametrize("table", [COMPLETE | {"defaults": ["A.b = 1"]}, {"unaffected": "It is a new name."}])
def test_complete_table_is_accepted(table):
    assert problems({"Calls": table}, ["Calls are shed."], []) == []


@pytest.mark.parametrize("stopping", [[], ["Calls are shed."]])
@pytest.mark.parametrize(
    ("declared", "count"),
    [
        ({"Calls": COMPLETE}, 0),
        ({}, 1),
        ({"Calls": {}}, 1),
        ({"Calls": {"healthy": TESTS}}, 1),
        ({"Calls": {"regression": TESTS}}, 1),
        ({"Calls": COMPLETE, "Actors": COMPLETE}, 1),
        ({"Calls": COMPLETE | {"default": []}}, 1),
        ({"Calls": COMPLETE | {"healthy": [f"{TESTS[0]}_too"]}}, 1),
        ({"Calls": COMPLETE | {"healthy": ["tests/releases/test_unreleased.py::problems"]}}, 1),
        ({"Calls": COMPLETE | {"regression": ["tests/test_gone.py::test_a"]}}, 1),
        ({"Calls": COMPLETE | {"unaffected": "It is off."}}, 1),
        ({"Calls": {"unaffected": "It is off.", "defaults": ["A.b = 1"]}}, 1),
    ],
)
def test_missing_stale_or_incomplete_table_is_reported_in_any_section(declared, count, stopping):
    assert len(problems(declared, ["Calls are shed."], stopping)) == count


def test_entry_that_can_stop_a_program_cannot_be_unaffected():
    assert len(problems({"Calls": {"unaffected": "It is off."}}, ["Calls are shed."], ["Calls are shed."])) == 1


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
