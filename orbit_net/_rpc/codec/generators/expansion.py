"""Estimates the most memory that a small message can take once it is decoded, as a multiple of its encoded size.

The decoder does not measure what it allocates for a small message, so the estimate is an upper bound that is derived
from the classes in use. The bound can be high: an empty message in a list takes two bytes on the wire, but kilobytes
in memory if its class has many fields.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._rpc.codec.meter import UNIT_BYTES

if TYPE_CHECKING:
    from orbit_net._rpc.codec.fields import Field

USUAL: Final = 64
"""The most by which a message of narrow classes expands."""
_SHORTEST_ROW: Final = 2
"""Bytes of an empty message in a list."""


class _Widest:
    """The highest expansion of any class that this process has decoded."""

    expansion = USUAL


widest: Final = _Widest()


def blocks_of(fields: list[Field]) -> int:
    """Estimate the memory of an empty message, in blocks of 64 bytes."""
    # From 30 attributes on, CPython gives each instance a dictionary with its own keys.
    size = 80 + len(fields) * (8 if len(fields) < 29 else 36)
    return max(2, size // 64 + sum(bool(field.repeated or field.key) for field in fields))


def note_class(fields: list[Field]) -> None:
    """Note that a class with these fields is in use."""
    widest.expansion = max(widest.expansion, _of_rows(fields))


def _of_rows(fields: list[Field]) -> int:
    return blocks_of(fields) * UNIT_BYTES // _SHORTEST_ROW
