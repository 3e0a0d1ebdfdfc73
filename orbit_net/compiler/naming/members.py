"""Chooses the Python names of protobuf message fields, rpcs and enum values."""

from __future__ import annotations

import types
from typing import TYPE_CHECKING, Any, TypeVar

import betterproto2

from orbit_net.compiler.naming.casing import snake_case
from orbit_net.compiler.naming.fallback import assign_names
from orbit_net.compiler.naming.reserved_names import FIELDS, METHODS

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net.compiler.frontend.tree import Enum, EnumValue, Field, Message, Method, Node, Service

__all__ = ["field_names", "method_names", "usual_value_names", "value_names"]

N = TypeVar("N", bound="Node")


def field_names(message: Message) -> dict[str, Field]:
    """Return the fields by their attribute names."""
    return _attributes(message.fields, FIELDS)


def method_names(service: Service) -> dict[str, Method]:
    """Return the rpcs by the names of their methods."""
    return _attributes(service.methods, METHODS)


def value_names(enum: Enum, class_name: str) -> dict[str, EnumValue]:
    """Return the values by their member names."""
    names = assign_names(usual_value_names(enum), lambda name: not _is_member(class_name, name))
    return {names[value.name]: value for value in enum.values}


def usual_value_names(enum: Enum) -> dict[str, str]:
    """Return each value's name before the fallback rule: without the name of the enum, if all start with it."""
    prefix = _prefix(enum)
    return {value.name: value.name.removeprefix(prefix) for value in enum.values}


def _attributes(nodes: Sequence[N], inherited: frozenset[str]) -> dict[str, N]:
    names = assign_names({node.name: snake_case(node.name) for node in nodes}, inherited.__contains__)
    return {names[node.name]: node for node in nodes}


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

    if name[0].isupper() or name.endswith("___"):  # the latter ends every search for a fallback
        return True
    try:
        # The reserved names (mro, _sunder_, methods) differ between versions of Python, so try it.
        made: Any = types.new_class(enum, (betterproto2.Enum,), exec_body=body)
    except Exception:  # noqa: BLE001 - the type of the error differs too
        return False
    return list(made.__members__) == [name]
