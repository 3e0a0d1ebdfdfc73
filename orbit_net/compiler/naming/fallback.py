"""The fallback rule, which names the protobuf declarations whose usual Python name is invalid or taken."""

from __future__ import annotations

import keyword
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

__all__ = ["assign_names"]


def assign_names(usual: Mapping[str, str], is_reserved: Callable[[str], bool] = lambda _: False) -> dict[str, str]:
    """Return a distinct, valid Python name for each proto name of one scope, whatever their order.

    Args:
        usual: The name that the casing rules give to each proto name, which has dots if it is nested.
        is_reserved: Whether the scope cannot have a name.
    """
    owners: dict[str, str] = {}

    def free(name: str) -> str:
        while name in owners or keyword.iskeyword(name) or is_reserved(name):
            name += "0" if name == "_" else "_"  # no name may start with two underscores
        return name

    wanted = {proto: free(_valid_start(name)) for proto, name in usual.items()}
    ranked = sorted(usual, key=lambda one: (wanted[one] != one, wanted[one] != usual[one], one.count("."), one))
    # Two rounds, so that the loser of a collision never takes the name of a third declaration.
    losers = [proto for proto in ranked if owners.setdefault(wanted[proto], proto) != proto]
    for proto in losers:
        wanted[proto] = free(wanted[proto])
        owners[wanted[proto]] = proto
    return wanted


def _valid_start(name: str) -> str:
    # In a class, Python mangles ``__x`` and gives ``__x__`` a meaning of its own.
    return name if name[:1].isalpha() else f"_{name.lstrip('_')}"
