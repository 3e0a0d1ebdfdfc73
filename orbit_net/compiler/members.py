"""Chooses the Python names of protobuf message fields and enum values."""

from __future__ import annotations

import types
from typing import TYPE_CHECKING, Any, TypeVar

import betterproto2

from .casing import identifier, snake_case
from .errors import CompileError
from .frontend.locations import mistake
from .reserved_names import FIELDS, free_name

if TYPE_CHECKING:
    from collections.abc import Iterable

    from .frontend.tree import Enum, EnumValue, Field, Message, Node

__all__ = ["field_names", "value_names"]

N = TypeVar("N", bound="Node")


def field_names(message: Message) -> dict[str, Field]:
    """Return the fields by their attribute names. Raises CompileError if two get the same one."""
    return _unique(message, "fields", ((free_name(snake_case(one.name), FIELDS), one) for one in message.fields))


def value_names(enum: Enum, class_name: str) -> dict[str, EnumValue]:
    """Return the values by their member names, which lack the name of the enum if all start with it.

    Raises CompileError if two get the same name, or if a Python enum cannot have one of them.
    """
    prefix = _prefix(enum)
    members = _unique(enum, "values", ((identifier(one.name.removeprefix(prefix)), one) for one in enum.values))
    for name, value in members.items():
        if not _is_member(class_name, name):
            text = f"{enum.full_name}.{value.name}: Python's enums cannot have a value called {name}"
            raise CompileError(mistake(value, text))
    return members


def _unique(owner: Node, kind: str, named: Iterable[tuple[str, N]]) -> dict[str, N]:
    found: dict[str, N] = {}
    for name, node in named:
        if found.setdefault(name, node) is not node:
            text = f"{owner.full_name}: the {kind} {found[name].name} and {node.name} both become {name}; rename one"
            raise CompileError(mistake(node, text))
    return found


def _prefix(enum: Enum) -> str:
    """Return the prefix of all values that spells the name of the enum in any case, or an empty text."""
    first, wanted = enum.values[0].name if enum.values else "", _letters(enum.name)
    prefix = next((f"{first[:end]}_" for end in range(1, len(first) + 1) if _letters(first[:end]) == wanted), "")
    return prefix if all(one.name.startswith(prefix) for one in enum.values) else ""


def _letters(name: str) -> str:
    return name.replace("_", "").lower()


def _is_member(enum: str, name: str) -> bool:
    """Return whether a name in the body of an enum class becomes a member."""

    def body(namespace: dict[str, Any]) -> None:
        namespace[name] = 0

    if name[0].isupper():
        return True
    if name.startswith("__"):
        return False  # it would be mangled
    try:
        # The reserved names (mro, _sunder_, methods) differ between versions of Python, so try it.
        made: Any = types.new_class(enum, (betterproto2.Enum,), exec_body=body)
    except Exception:  # noqa: BLE001 - the type of the error differs too
        return False
    return list(made.__members__) == [name]
