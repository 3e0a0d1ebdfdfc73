"""The main environments test the working tree. Those of other interpreters, and ``make pure``, test the wheel."""

from pathlib import Path

import pytest

import orbit_net
from support.programs import output_of

pytestmark = pytest.mark.once


def test_suite_and_its_subprocesses_import_the_working_tree(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    expected = Path(__file__).parents[2] / "orbit_net" / "__init__.py"
    assert expected.samefile(orbit_net.__file__)
    assert expected.samefile(" ".join(output_of("import orbit_net; print(orbit_net.__file__)")))
