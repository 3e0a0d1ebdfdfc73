"""Each name that the last release's guides show still exists, or has an upgrade step in the changelog.

``documented-names.txt`` has one name on each line::

    orbit_net.client                    a module
    orbit_net.client:Channel            a name in it
    orbit_net.client:Channel.close      a member
    orbit_net.client:Channel(tls=)      a keyword argument

A release deletes the lines of the names that it has removed, and adds those that its guides newly show.
"""

import inspect
import re
import sys
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import is_typeddict

import pytest

import orbit_net
from support.releases import changelog_entries

pytestmark = [pytest.mark.once, pytest.mark.slow]

NAMES = Path(__file__).with_name("documented-names.txt").read_text("utf-8").split()
ENTRY = re.compile(r"([\w.]+)(?::(\w+)(?:\.(\w+))?)?(?:\((\w+)=\))?")
ASSIGNMENT = re.compile(r"\bself\.(\w+)(?=(?:, self\.\w+)*(?::[^=\n]+)? = )")


@cache
def members(cls):
    """Return the attributes of a class, its annotations, and what the modules of its bases assign to ``self``."""
    found = set()
    for base in cls.__mro__:
        found.update(vars(base), vars(base).get("__annotations__", ()))
        module = getattr(vars(base).get("__init__"), "__module__", None) or base.__module__
        if module.startswith(("orbit_net", "grpclib")):
            found.update(ASSIGNMENT.findall(inspect.getsource(sys.modules[module])))
    return found


def takes(value, keyword):
    if is_typeddict(value):
        return keyword in value.__annotations__
    parameters = inspect.signature(value).parameters
    if keyword in parameters:
        return parameters[keyword].kind is not inspect.Parameter.POSITIONAL_ONLY
    return any(one.kind is one.VAR_KEYWORD for one in parameters.values())


def missing_part(entry):
    """Return the first part of an entry that does not exist, or None."""
    module, name, member, keyword = ENTRY.fullmatch(entry).groups()
    try:
        value = import_module(module)
    except ModuleNotFoundError as error:
        if error.name != module:
            raise
        return module
    if name:
        if not hasattr(value, name):
            return name
        value = getattr(value, name)
    if member:
        if member not in (members(value) if isinstance(value, type) else dir(value)):
            return member
        value = getattr(value, member, None)
    return keyword if keyword and not takes(value, keyword) else None


def has_upgrade_step(name):
    code = " ".join(re.findall(r"`([^`]+)`", " ".join(changelog_entries(orbit_net.__version__, "Upgrade steps"))))
    return re.search(rf"\b{re.escape(name)}\b", code) is not None


def test_each_documented_name_exists_or_has_an_upgrade_step():
    missing = {entry: part for entry in NAMES if (part := missing_part(entry))}
    assert [entry for entry, part in missing.items() if not has_upgrade_step(part)] == []


@pytest.mark.parametrize(
    ("entry", "part"),
    [
        ("orbit_net.clients:Channel", "orbit_net.clients"),
        ("orbit_net.client:Chanel.close", "Chanel"),
        ("orbit_net.client:Channel.shut", "shut"),
        ("orbit_net.client:Channel(ssl_context=)", "ssl_context"),
        ("orbit_net.server:Server.drain(forever=)", "forever"),
    ],
)
def test_name_that_does_not_exist_is_noticed(entry, part):
    assert missing_part(entry) == part
    assert not has_upgrade_step(part)
