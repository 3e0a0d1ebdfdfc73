"""What is public: no name and no signature of it changes without somebody meaning it."""

import enum
import inspect
import re
from importlib import import_module
from pathlib import Path
from typing import get_origin

import pytest
from website.reference import public

pytestmark = pytest.mark.once

LIST = Path(__file__).with_name("public_names.txt")
ADDRESS = re.compile(r" at 0x[0-9a-f]+")
MODULES = re.compile(r"(\w+\.)+")


def described():
    """Return a line for each public name, and for each public member of a class of ours."""
    lines, seen = [], {}
    for module, names in public().items():
        for name in sorted(names):
            value = getattr(import_module(module), name)
            first = seen.setdefault(id(value), f"{module}.{name}")
            own = first == f"{module}.{name}"
            lines.append(f"{module}.{name}{signature(value) if own else f' is {first}'}")
            if own and inspect.isclass(value):
                lines += members(f"{module}.{name}", value)
    return "\n".join(lines) + "\n"


def members(name, cls):
    """Yield the public members of a class, its inherited ones too where they are ours."""
    if issubclass(cls, enum.Enum):
        yield from (f"{name}.{member}" for member in cls.__members__)
        return
    found = {}
    for base in reversed(cls.__mro__):
        if base.__module__.startswith("orbit_net") and not base.__module__.startswith("orbit_net.proto"):
            found |= {key: value for key, value in vars(base).items() if not key.startswith("_")}
    for key, value in sorted(found.items()):
        plain = value.__func__ if isinstance(value, classmethod | staticmethod) else value
        yield f"{name}.{key}{signature(plain)}"


def signature(value):
    """Return the parameters of what can be called, and what it returns; of an alias, the type that it stands for."""
    # Asked for the signature of an alias, CPython answers differently from one patch release to the next.
    if get_origin(value) is not None:
        return f" = {MODULES.sub('', str(value))}"
    if not callable(value) or (inspect.isclass(value) and issubclass(value, enum.Enum)):
        return ""
    try:
        return ADDRESS.sub("", str(inspect.signature(value)))
    except (TypeError, ValueError):
        return ""


def test_public_names(request):
    """The list has them all; ``--record`` writes it anew, and docs/versions.md says what may change when."""
    if request.config.getoption("record"):
        LIST.write_text(described(), "utf-8")
    assert LIST.read_text("utf-8").splitlines() == described().splitlines(), (
        "a public name has changed: read docs/versions.md, then run pytest tests/docs/test_public_names.py --record"
    )
