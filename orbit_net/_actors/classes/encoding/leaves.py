"""Flattens a JSON state into its *leaves*, the values without parts, so that two states can be compared. No I/O."""

from __future__ import annotations

from typing import Any, TypeAlias

Leaves: TypeAlias = dict[str, list[Any]]
"""For each path, such as ``state.items.price``: its values, each with whether it is a float, since ``1 == 1.0``."""


def leaves_of(state: Any) -> Leaves:
    """Return the values without parts by their paths. The items of an array share its path."""
    found: Leaves = {}
    left = [("state", state)]
    while left:
        path, value = left.pop()
        if isinstance(value, dict):
            left += [(f"{path}.{name}", one) for name, one in value.items()]
        elif isinstance(value, list):
            left += [(path, one) for one in value]
        else:
            found.setdefault(path, []).append((isinstance(value, float), value))
    return found


def differences(before: Leaves, after: Leaves) -> set[str]:
    """Return the paths whose values are changed, added or removed."""
    return {path for path in before.keys() | after.keys() if before.get(path) != after.get(path)}
