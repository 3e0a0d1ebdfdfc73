"""Converts protobuf names to Python names, in the same way as betterproto2's plugin.

Names are split into words by these rules:

- A capital letter starts a word: ``GetUser`` becomes ``get_user``.
- In a run of capitals, the last one starts a new word if a lower-case letter follows it: ``HTTPStatus`` becomes
  ``http_status``.
- In the name of a field or rpc, digits start a word too: ``GetV2`` becomes ``get_v_2``.
- As an exception, the name of a field or rpc is not split or changed if it already has an underscore, or has no capital
  letter.
"""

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
