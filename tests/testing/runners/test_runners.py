"""Those who run async tests: whatever we have works in their fixtures, and ours work with them."""

import shutil
from importlib.util import find_spec
from pathlib import Path

import pytest

from support.lives import LIVES
from support.pytest_run import RUNNERS, passed

pytestmark = pytest.mark.once

PROGRAMS = ("lives_in_fixtures.py", "fixtures_of_the_plugin.py")


@pytest.mark.slow
@pytest.mark.parametrize("name", RUNNERS)
def test_a_runner(name, tmp_path):
    """All lives in its fixtures, and all fixtures of ours in its tests."""
    plugin = RUNNERS[name][0]
    if find_spec("anyio" if plugin == "anyio" else f"pytest_{plugin}") is None:
        pytest.skip(f"no pytest-{plugin} here")
    for program in PROGRAMS:
        shutil.copy(Path(__file__).with_name(program), tmp_path / f"test_{program}")
    assert passed(tmp_path, RUNNERS[name]) >= 2 * len(LIVES) + 8
