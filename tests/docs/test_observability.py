"""The page on observing has every event, as the code has it."""

import dataclasses
import importlib
import inspect
import re
from pathlib import Path

import pytest

import orbit_net.observe
from orbit_net._base.observe.topics import Topics
from orbit_net.observe import Occurrence

pytestmark = pytest.mark.once

ROLE = re.compile(r":\w+:`~?([^`]*)`|``([^`]*)``")
PAGE = Path(__file__).parents[2] / "docs" / "observability.md"
TABLE = re.compile(r"(?<=<!-- the events -->\n).*?(?=<!-- the end of the events -->)", re.DOTALL)
FAMILIES = ("calls", "connections", "actors", "transactions", "raft", "directory")


def events():
    """Yield the classes of each family, in the order in which they are defined."""
    for family in FAMILIES:
        module = importlib.import_module(f"orbit_net._base.observe.{family}")
        for kind in vars(module).values():
            if isinstance(kind, type) and issubclass(kind, Occurrence) and kind is not Occurrence:
                yield family, kind


def table():
    """Return the table of all events: what each says, and its fields."""
    lines = ["", "| event | told when | fields |", "|---|---|---|"]
    for family in FAMILIES:
        lines.append(f"| **{family}** | | |")
        for of, kind in events():
            if of == family:
                text = ROLE.sub(lambda match: f"`{(match[1] or match[2]).rpartition('.')[2]}`", inspect.getdoc(kind))
                first = " ".join(re.match(r".*?\.(?=\s|$)", text, re.DOTALL)[0].split())[:-1]
                fields = ", ".join(f"`{field.name}`" for field in dataclasses.fields(kind))
                lines.append(f"| `{kind.__name__}` | {first} | {fields} |")
    return "\n".join([*lines, "", ""])


def test_the_table_is_that_of_the_code(request):
    """``--record`` writes it anew."""
    text = PAGE.read_text("utf-8")
    assert TABLE.search(text), "the page has no table"
    if request.config.getoption("record"):
        PAGE.write_text(TABLE.sub(lambda _: table(), text), "utf-8")
    assert TABLE.search(PAGE.read_text("utf-8"))[0] == table(), "run pytest tests/docs/test_observability.py --record"


def test_every_event_is_public():
    """And each has topics that there are, so that somebody is told of it."""
    kinds = [kind for _, kind in events()]
    public = {name for name in orbit_net.observe.__all__ if name[0].isupper()}
    assert {kind.__name__ for kind in kinds} == public - {"Observation", "Observer", "Occurrence"}
    assert all(set(kind.topics) <= set(Topics.__slots__) for kind in kinds)
