"""Every example follows the manual's rule for imports: each name comes from the module of its subject."""

import re
from importlib import import_module
from pathlib import Path

import pytest
from website.reference import GROUPS

pytestmark = pytest.mark.once

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
IMPORT = re.compile(r"^(?:>>> | *)from (orbit_net[\w.]*) import (\([^)]*\)|[\w, ]+)", re.MULTILINE)
ALIASES = {"messaging", "load"}
"""Older names of whole modules."""
ADAPTERS = ("grpcio", "grpclib")
WHOLE = {"sync", *ADAPTERS}
"""Modules that are imported whole, because they repeat the names of the native API."""
SUBJECTS = {module for group in GROUPS.values() for module in group} - ALIASES - {"orbit_rs", "proto"}


def table():
    """Yield each name in the table of the rule, with the modules of its row."""
    section = (DOCS / "index.md").read_text("utf-8").partition("\n## Imports\n")[2].partition("\n## ")[0]
    for modules, names in re.findall(r"^\| (`.*) \| (.*) \|$", section, re.MULTILINE):
        for name in re.findall(r"`(\w+)`", names):
            yield name, re.findall(r"`([\w.]+)`", modules)


def breaches(text):
    """Yield the imports of a text that break the rule."""
    listed = dict(table())
    yield from re.findall(r"^ *import orbit_net(?!\.grpc)\S*", text, re.MULTILINE)
    for path, names in IMPORT.findall(text):
        module = path.removeprefix("orbit_net.")
        for name in re.findall(r"\w+", re.sub(r" as \w+", "", names)):
            if path == "orbit_net":
                follows = name in WHOLE
            elif module == "orbit_rs":
                follows = not name.endswith("Stub") and not has_a_subject(name)
            elif module.startswith(ADAPTERS):
                follows = True
            elif name in listed and not module.startswith("proto."):
                follows = module in listed[name]
            else:
                follows = module in SUBJECTS or module.startswith(("proto.", "testing."))
            if not follows:
                yield f"from {path} import {name}"


def has_a_subject(name):
    """Return whether another public module exports the object that ``orbit_rs`` has under this name."""
    value = getattr(import_module("orbit_net.orbit_rs"), name)
    modules = [import_module(f"orbit_net.{module}") for module in SUBJECTS - WHOLE if "." not in module]
    return any(name in module.__all__ and getattr(module, name) is value for module in modules)


def test_every_example_imports_each_name_from_the_module_of_its_subject():
    paths = [ROOT / "README.md", *(path for ending in ("md", "py", "html") for path in DOCS.rglob(f"*.{ending}"))]
    examples = [path for path in paths if not {"generated", "api", "conf.py"} & {*path.relative_to(ROOT).parts}]
    assert [(path.name, line) for path in examples for line in breaches(path.read_text("utf-8"))] == []


@pytest.mark.parametrize(
    "line",
    [
        "from orbit_net import orbit_rs as orbit",
        "import orbit_net.raft",
        "from orbit_net.orbit_rs import (\n    VoteRequest,\n    NodeId,\n)",
        "from orbit_net.orbit_rs import HealthServiceStub",
        "from orbit_net.orbit_rs import OrbitConnectionService",
        "from orbit_net.client import Channel, TlsConfig",
    ],
)
def test_import_from_another_module_is_reported(line):
    assert len(list(breaches(line))) == 1


def test_names_in_the_table_of_the_rule_are_in_the_modules_of_their_row():
    rows = dict(table())
    assert "TlsConfig" in rows
    for name, modules in rows.items():
        assert any(hasattr(import_module(f"orbit_net.{module}"), name) for module in modules), name
