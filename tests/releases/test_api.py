"""The compatibility gate for names, signatures, exception bases, commands, flags and configuration keys.

``api-RELEASE.txt``
    What a release added to the API. It never changes.
``api-unreleased.txt``
    What has become public since the last release. ``--record`` adds lines to it and never deletes one. To make a
    release, rename it to ``api-VERSION.txt`` and record again.
``internal-RELEASE.txt``
    Subjects in the list of that release that were never meant for users and are exempt.

``test_defaults.py`` compares the default values.
"""

from pathlib import Path

import pytest
from website.reference import pages, public

from support.api_check import apply_exemptions, find_breaks, read_lines
from support.api_surface import describe
from support.releases import COMMITS

HERE = Path(__file__).parent
UNRELEASED = HERE / "api-unreleased.txt"
RECORD = "make record"
LISTS = sorted(HERE.glob("api-*.txt"))


@pytest.fixture(scope="module")
def current():
    return describe(public())


def write_lines(path, lines):
    path.write_text("".join(f"{line}\n" for line in sorted(lines)), "utf-8")


def test_every_release_has_a_recorded_public_api_baseline():
    releases = {f"api-{release}.txt" for release in ("18dab76", "3c412de", *COMMITS)}
    assert releases <= {path.name for path in LISTS if read_lines(path)}


@pytest.mark.slow
@pytest.mark.parametrize("path", LISTS, ids=lambda path: path.stem)
def test_public_api_recorded_for_each_release_is_still_compatible(path):
    internal = path.with_name(path.name.replace("api-", "internal-"))
    exemptions = {line.partition("#")[0].strip() for line in read_lines(internal)} if internal.exists() else set()
    problems = apply_exemptions(find_breaks(read_lines(path)), exemptions - {""})
    assert not problems, "\n".join([f"{path.name} no longer holds (see docs/reference/compatibility.md):", *problems])


@pytest.mark.slow
def test_every_new_public_name_is_in_a_recorded_api_baseline(current, request):
    added = current.difference(*map(read_lines, LISTS))
    if request.config.getoption("record"):
        write_lines(UNRELEASED, added.union(read_lines(UNRELEASED) if UNRELEASED.exists() else ()))
    else:
        assert not added, "\n".join([f"These would be public for ever. If you mean that, run {RECORD}", *sorted(added)])


def test_api_reference_shows_every_module_with_public_names():
    text = "\n".join(pages().values())
    assert [module for module, names in public().items() if names and f"`{module}`" not in text] == []
