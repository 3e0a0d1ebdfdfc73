"""The alias mechanism: old keywords, members and module-level names work and warn at the caller's line."""

import sys
from dataclasses import dataclass, replace
from types import ModuleType, SimpleNamespace

import pytest

from orbit_net._base.deprecation import RenamedMember, renamed_keywords, renamed_names


@renamed_keywords(colour="color")
@dataclass(slots=True)
class Pen:
    color: str
    tip: object = None

    colour = RenamedMember("color")
    width = RenamedMember("tip.width", use="the tip's width")

    @renamed_keywords(words="text")
    def write(self, text):
        return f"{text} in {self.color}"


def test_replacements_of_deprecated_names_emit_no_warning():
    """Warnings are errors in this suite."""
    assert Pen(color="red").write(text="hi") == "hi in red"


@pytest.mark.parametrize(
    ("use", "expected", "message"),
    [
        (lambda: Pen(colour="red"), Pen("red"), "Pen(colour=) is deprecated; use color="),
        (lambda: replace(Pen("red"), colour="blue"), Pen("blue"), "Pen(colour=) is deprecated; use color="),
        (lambda: Pen("red").write(words="hi"), "hi in red", "Pen.write(words=) is deprecated; use text="),
        (lambda: Pen("red").colour, "red", "Pen.colour is deprecated; use color"),
    ],
)
def test_deprecated_name_works_and_warns_at_the_callers_line(use, expected, message):
    """The warning names the replacement."""
    with pytest.warns(DeprecationWarning, match="is deprecated") as caught:
        assert use() == expected
    assert [(str(w.message), w.filename, w.lineno) for w in caught] == [
        (message, __file__, use.__code__.co_firstlineno)
    ]


def test_assigning_a_deprecated_attribute_sets_its_replacement():
    """The path may lead into another object."""
    pen = Pen("red", SimpleNamespace(width=1))
    with pytest.warns(DeprecationWarning, match="Pen.width is deprecated; use the tip's width"):
        pen.width = 2
    assert pen.tip.width == 2


def test_deprecated_module_level_name_is_imported_with_a_warning(monkeypatch):
    """Other names go to the fallback, or fail as in any module."""
    package = ModuleType("stationery")
    package.__path__ = []
    package.__getattr__ = renamed_names("stationery", {"Old": "types.SimpleNamespace"})
    monkeypatch.setitem(sys.modules, "stationery", package)
    with pytest.warns(DeprecationWarning, match="stationery.Old is deprecated; use types.SimpleNamespace") as caught:
        from stationery import Old
    assert Old is SimpleNamespace
    assert {warning.filename for warning in caught} == {__file__}
    with pytest.raises(AttributeError, match="module 'stationery' has no attribute 'Other'"):
        _ = package.Other
    assert renamed_names("stationery", {}, str.upper)("other") == "OTHER"
