"""Arguments as the client of Orbit-RS sends them: each one with a type that says nothing."""

from __future__ import annotations

from typing import Any, Final

_WRAPPED: Final = {"value", "type_name"}


def unwrap(given: Any) -> Any:
    """Return the values of a list in which each is ``{"value": …, "type_name": "dynamic"}``.

    Anything that is not of this very shape stays: what is wrong with it, its actor says.
    """
    wrapped = isinstance(given, list) and all(map(_is_wrapped, given))
    return [one["value"] for one in given] if wrapped else given


def _is_wrapped(argument: Any) -> bool:
    return isinstance(argument, dict) and argument.keys() == _WRAPPED and argument["type_name"] == "dynamic"
