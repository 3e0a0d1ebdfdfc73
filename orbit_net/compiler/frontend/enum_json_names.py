"""The JSON names that edition 2026 lets enum values have: ``BOOK = 1 [(pb.enumvalue.json).string = "book"]``.

A reader of JSON accepts a value's JSON name, its own name and its number, so none of them may mean two numbers.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.frontend.tree import INTEGER_RANGES, Type

if TYPE_CHECKING:
    from orbit_net.compiler.frontend.tree import Enum, EnumValue, Values

__all__ = ["check_enum_json_names", "json_name_in"]

_OPTION: Final = "pb.enumvalue.json"
_INTEGER: Final = re.compile(r"\s*([-+]?)0*(?=\d)(\d{1,10})\s*", re.ASCII)


def json_name_in(options: Values) -> str | None:
    """Return the JSON name in the interpreted options of an enum value, if it has one."""
    for field, values in options.items():
        if field.full_name == _OPTION and field.target is not None and values:
            name: bytes = values[0].last("string") or b""
            return name.decode(errors="replace")
    return None


def check_enum_json_names(enum: Enum) -> None:
    """Record the errors in the JSON names of an enum's values."""
    if all(value.json_name is None for value in enum.values):
        return
    by_name = {value.name: value for value in enum.values}
    by_number: dict[int, EnumValue] = {}
    for value in enum.values:
        name, first = value.json_name, by_number.setdefault(value.number, value)
        if name != first.json_name:
            value.error(f"the aliases {first.name} and {value.name} must have the same JSON name")
        if name is None:
            continue
        other = by_name.setdefault(name, value)
        if other.number != value.number:
            value.error(f"the JSON name {name!r} of {value.name} already means {other.name}")
        if "\0" in name:
            value.error("a JSON name cannot contain a NUL character")
        if _number_in(name) not in (None, value.number):
            value.error(f"the JSON name {name!r} of {value.name} is the number of another value")


def _number_in(name: str) -> int | None:
    found = _INTEGER.fullmatch(name)
    if found is None:
        return None
    number = int(found[1] + found[2])
    return number if number in INTEGER_RANGES[Type.INT32] else None
