"""Default values, compared with those of the previous release from the git history.

The changelog names each changed default, and each new setting that is on. A changed default also needs a program in
``changes``. A new setting does not, because its default can be what the previous release did without it.
"""

import json
import re
from dataclasses import dataclass, field
from types import SimpleNamespace

import pytest
from website.reference import public

import orbit_net
from support.changes import without_program
from support.defaults import defaults_of, describe, differences
from support.releases import COMMITS, changelog_entries, check_out, run_on

pytestmark = pytest.mark.once

VERSION = orbit_net.__version__
PREVIOUS = [release for release in COMMITS if release != VERSION][-1]


def not_named(settings, entries):
    """Return each ``OWNER.NAME = VALUE`` whose name no entry has in backticks."""
    code = " ".join(span for entry in entries for span in re.findall(r"`(.+?)`", entry))
    names = set(re.findall(r"\w+", code))
    return sorted(line for line in settings if line.partition(" = ")[0].rpartition(".")[2] not in names)


@pytest.mark.slow
def test_new_defaults_are_in_the_changelog_and_changed_ones_have_a_program(tmp_path):
    names = public()
    before = json.loads(run_on(check_out(COMMITS[PREVIOUS], tmp_path), "defaults", json.dumps(names)))
    changed, added = differences(before, describe(names))
    entries = changelog_entries(VERSION)
    with_program = set(entries).difference(without_program(VERSION, entries))
    assert not_named(changed | added, entries) == [], "name these settings in CHANGELOG.md, in backticks"
    assert not_named(changed, with_program) == [], "their entries need a program in tests/releases/changes"


def test_setting_is_named_only_by_its_whole_name_in_backticks():
    settings = {"Pool.limit = 1.5", "Pool.timeout = 2", "Pool.size = 3"}
    entries = ["`Pool(limit=)` has a timeout, and `max_size`."]
    assert not_named(settings, entries) == ["Pool.size = 3", "Pool.timeout = 2"]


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
    changed, added = differences(old, new)
    assert changed == {"Settings.timeout = 20.0", "Settings.limit = None", "Backoff.initial = 2.0"}
    assert added == {"Settings.rebalance = True", "Settings.adaptive = automatic"}
