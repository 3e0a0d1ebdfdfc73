"""Converts protobuf names to Python names, in the same way as betterproto2's plugin."""

from __future__ import annotations

import keyword
import re
from typing import Final

__all__ = ["identifier", "pascal_case", "snake_case"]

_WORD: Final = re.compile(r"[A-Z]+(?![a-z])[0-9]*|[A-Z]*[a-z]*[0-9]*")
_BOUNDARY: Final = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])|(?<=[a-zA-Z])(?=[0-9])")


def pascal_case(name: str) -> str:
    """Return the name of a class: ``Outer.HTTPServer2`` becomes ``OuterHttpServer2``."""
    return "".join(map(str.capitalize, _WORD.findall(name)))


def snake_case(name: str) -> str:
    """Return the name of a field or a method. A name with an underscore, or without a capital, is not split."""
    return name if "_" in name or name.islower() else _BOUNDARY.sub("_", name).lower()


def identifier(name: str) -> str:
    """Return a name with an underscore after it if it is a keyword, or before it if it starts with a digit."""
    if keyword.iskeyword(name):
        return f"{name}_"
    return name if name.isidentifier() else f"_{name}"
