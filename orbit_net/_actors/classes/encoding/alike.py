"""Compares two readings of a value whose constructor normalises it.

Such a constructor need not reproduce its own result exactly. A division by the sum of weights changes their last
digits, and ``list(set(items))`` may change the order.
"""

from __future__ import annotations

from dataclasses import fields, is_dataclass
from decimal import Decimal
from math import isclose
from typing import Any, Final

_ROUNDING: Final = 1e-14
"""The relative difference that rounding explains: about 50 units in the last place of a ``float``."""


def is_alike(one: Any, other: Any) -> bool:
    """Return whether two values differ at most in rounding, and in the order of a sequence."""
    if one == other:
        return True
    if type(one) is not type(other):
        return False
    if isinstance(one, float):
        return isclose(one, other, rel_tol=_ROUNDING)
    if isinstance(one, Decimal):
        return _is_rounded(one, other)
    if isinstance(one, (list, tuple)):
        if len(one) != len(other):
            return False
        return all(map(is_alike, one, other)) or sorted(map(repr, one)) == sorted(map(repr, other))
    if isinstance(one, dict):
        return one.keys() == other.keys() and all(is_alike(value, other[key]) for key, value in one.items())
    if is_dataclass(one):
        return all(is_alike(getattr(one, field.name), getattr(other, field.name)) for field in fields(one))
    return False


def _is_rounded(one: Decimal, other: Decimal) -> bool:
    """Return whether two numbers differ only in the last two digits of the context's precision."""
    if not (one.is_finite() and other.is_finite()):
        return False
    return (one - other).adjusted() <= (one.next_plus() - one).adjusted() + 1
