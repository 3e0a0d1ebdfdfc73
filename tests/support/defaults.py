"""The default values of a release, and their differences from those of another.

As a program, this reads the public names of each module as JSON, and prints the defaults of the orbit_net that it
finds. So the same code describes both releases, and it may use only what the earlier one has.
"""

import dataclasses
import enum
import inspect
import json
import re
import sys
from collections.abc import Mapping
from importlib import import_module

import orbit_net
from orbit_net.node import NodeConfig
from support.api_surface import CALLABLE_KINDS, kind_of, members, parameters

OFF = ("None", "False", "0", "0.0", "''", "b''", "()", "[]", "{}")
"""The values with which a new setting does nothing."""
_PEERS = {"a": "127.0.0.1:1", "b": "127.0.0.1:2", "c": "127.0.0.1:3"}
NODES = {
    "lone node": {"node": {"name": "a"}},
    "node with peers": {
        "node": {"name": "a", "raft": True, "data": ":memory:"},
        "peers": _PEERS,
        "directory": {"kind": "raft"},
    },
}
"""Configurations that are only loaded. Some defaults of a node, such as its election timeout, depend on other keys."""


def text_of(value):
    """Return a description of a value that is the same in each process, and survives the move of a class."""
    if isinstance(value, enum.Enum):
        return f"{type(value).__name__}.{value.name}"
    if isinstance(value, str) and value == orbit_net.__version__:
        return "the version"
    if isinstance(value, tuple | list):
        return f"({', '.join(map(text_of, value))})"
    if isinstance(value, set | frozenset):
        return f"{{{', '.join(sorted(map(text_of, value)))}}}"
    if isinstance(value, Mapping):
        items = (f"{text_of(key)}: {text_of(item)}" for key, item in value.items())
        return f"{{{', '.join(sorted(items))}}}"
    if inspect.isroutine(value) or inspect.isclass(value):
        return value.__name__
    if type(value).__repr__ is object.__repr__:
        return f"{type(value).__name__}()"
    return re.sub(r" at 0x\w+", "", repr(value))


def flattened(name, value, annotation=""):
    """Yield the name and text of a value, and for a settings object those of each field."""
    if value is None and "bool | None" in str(annotation):
        yield name, "automatic"  # of three states, None is not the one that means off
        return
    if not dataclasses.is_dataclass(value) or inspect.isclass(value):
        yield name, text_of(value)
        return
    yield name, f"{type(value).__name__}()"
    for field in dataclasses.fields(value):
        if field.init and not field.name.startswith("_"):
            yield from flattened(f"{name}.{field.name}", getattr(value, field.name), field.type)


def defaults_of(owner, name):
    """Return the defaults of ``owner.name`` by parameter."""
    fields = getattr(getattr(owner, name), "__dataclass_fields__", {})
    found = {}
    for parameter in parameters(owner, name) or ():
        value = parameter.default
        if parameter.name in fields and fields[parameter.name].default_factory is not dataclasses.MISSING:
            value = fields[parameter.name].default_factory()
        if value is not parameter.empty:
            found.update(flattened(parameter.name, value, parameter.annotation))
    return found


def describe(public):
    """Return the defaults of each public callable that exists, as ``MODULE:NAME[.MEMBER]``, and of each node."""
    found = {}
    for module_name, names in public.items():
        try:
            module = import_module(module_name)
        except ModuleNotFoundError:  # it is newer than this release
            continue
        for name in names:
            value = getattr(module, name, None)
            if kind_of(value) in CALLABLE_KINDS:
                found[f"{module_name}:{name}"] = defaults_of(module, name)
            for member, kind in members(value).items() if inspect.isclass(value) else ():
                if kind in CALLABLE_KINDS:
                    found[f"{module_name}:{name}.{member}"] = defaults_of(value, member)
    for name, sections in NODES.items():
        found[name] = dict(flattened("config", NodeConfig.load(environment={}, **sections)))
    return found


def differences(old, new):
    """Return two sets of ``SETTING = VALUE``: the defaults that have changed, and the new ones that are on.

    A new function or class has none, since no program calls it yet. A settings object is reported in one line,
    however many parameters default to it.
    """
    changed, added = set(), set()
    for subject in old.keys() & new.keys():
        for setting, value in new[subject].items():
            before = old[subject].get(setting)
            line = f"{_short_name(subject, setting, new[subject])} = {value}"
            if before is None and value not in OFF:
                added.add(line)
            elif before not in (None, value):
                changed.add(line)
    return changed, added


def _short_name(subject, setting, values):
    holder, _, field = setting.rpartition(".")
    owner = values[holder].removesuffix("()") if holder else subject.rpartition(":")[2]
    return f"{owner}.{field}"


if __name__ == "__main__":
    json.dump(describe(json.load(sys.stdin)), sys.stdout)
