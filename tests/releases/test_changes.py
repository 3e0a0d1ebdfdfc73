"""A change that contradicts the previous release has a program in ``changes`` that shows what was wrong before.

It contradicts that release if it changes a default, or if a test of that release now fails for its result. Both are
found by running code, so the entry's place in the changelog does not matter. Up to 0.6.0, the entries under "Changed"
have programs instead.

The program's docstring has the start of each entry that it covers, and the line that it prints: on the release before
each of those entries, and now::

    Changed in 0.4.0: `send_message` waits for room
    0.3.0: duplicates
    now: each once

If no program can show that the old result was wrong, the change breaks a right program, and must not be made.
"""

import os
import subprocess
import sys
import tomllib
from functools import cache
from itertools import pairwise

import pytest
from support.previous_release import ACCEPTED

import orbit_net
from support.changes import PROGRAMS, claims, outputs, without_program
from support.releases import COMMITS, ROOT, changelog_entries, changelog_sections, check_out
from support.timeouts import HANG

pytestmark = pytest.mark.once

PREVIOUS = {new: old for old, new in pairwise([*COMMITS, orbit_net.__version__]) if old not in ("0.2.0", new)}
"""For each version since 0.4.0, the release before it."""


@pytest.mark.parametrize(("version", "commit"), COMMITS.items())
def test_changelog_names_the_commit_of_each_release(version, commit):
    introduction, _ = changelog_sections(version)
    assert f"Commit `{commit}`" in introduction


@pytest.mark.parametrize("version", ["0.4.0", "0.5.0", "0.6.0"])
def test_every_change_of_an_old_release_has_a_program(version):
    changed = changelog_entries(version, "Changed")
    assert changed
    assert without_program(version, changed) == []


@pytest.mark.parametrize("version", list(PREVIOUS)[list(PREVIOUS).index("0.8.0") :])
def test_every_result_that_fails_a_test_of_the_previous_release_has_a_program(version):
    programs = [program.name for program in PROGRAMS if version in dict(claims(program))]
    failures = tomllib.loads(ACCEPTED.read_text("utf-8")).get(PREVIOUS[version], [])
    results = [failure for failure in failures if failure["kind"] != "not public"]
    assert [failure["reason"] for failure in results if failure.get("program") not in programs] == []


@pytest.mark.parametrize("program", PROGRAMS, ids=lambda path: path.stem)
def test_program_names_its_changes_and_a_result_that_each_has_changed(program):
    printed = outputs(program)
    assert claims(program)
    for version, start in claims(program):
        assert sum(entry.startswith(start) for entry in changelog_entries(version)) == 1, start
        assert printed[PREVIOUS[version]] != printed.get(version, printed["now"])


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return cache(lambda version: check_out(COMMITS[version], tmp_path_factory.mktemp("release"), "pyproject.toml"))


@pytest.mark.stress
@pytest.mark.parametrize(
    ("program", "version"),
    [pytest.param(path, version, id=f"{path.stem}-{version}") for path in PROGRAMS for version in outputs(path)],
)
def test_program_prints_its_stated_result(program, version, release, tmp_path):
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    environment["PYTHONPATH"] = str(ROOT if version == "now" else release(version))
    command = [sys.executable, program]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=HANG)
    assert (done.returncode, done.stdout.strip()) == (0, outputs(program)[version]), done.stderr
