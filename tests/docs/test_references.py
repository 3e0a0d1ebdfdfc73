"""Cross-references in docstrings."""

import re
from importlib import import_module

import pytest

from support.layout import WRITTEN

pytestmark = pytest.mark.once

ROLE = re.compile(r":(?:class|func|meth|mod|attr|exc|data|obj):`~?(orbit_net(?:\.\w+)+)(?:\(\))?`")


def resolve(name):
    """Import what a dotted name means."""
    parts = name.split(".")
    for length in range(len(parts), 0, -1):
        try:
            value = import_module(".".join(parts[:length]))
        except ModuleNotFoundError:
            continue
        for part in parts[length:]:
            value = getattr(value, part)
        return value
    raise AssertionError(name)


def test_docstrings_refer_to_names_that_exist():
    """Each dotted name in a cross-reference can be imported."""
    names = {name for path in WRITTEN for name in ROLE.findall(path.read_text("utf-8"))}
    assert "orbit_net.client.Channel" in names
    for name in sorted(names):
        resolve(name)
