"""Compiles ``==`` for a protobuf message class.

The comparison goes field by field. A repeated field may hold an array, such as an ``array.array`` or a NumPy array,
instead of a list. Such an array equals a list of the same elements. A field that is NaN in both messages counts as
equal.
"""

from __future__ import annotations

from array import array
from contextlib import suppress
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.codec.fields import fields_of
from orbit_net._rpc.codec.generators.compilation import compile_function
from orbit_net._rpc.codec.runtime import Broken, sequence
from orbit_net._rpc.codec.source import Source

if TYPE_CHECKING:
    from collections.abc import Callable

_SIMPLE: Final = frozenset({type(None), bool, int, str, bytes, list, dict, datetime, timedelta})
"""Types whose values are neither arrays nor NaN."""


def make_equal(cls: Any, _: None) -> Callable[[Any, Any], bool]:
    """Return a function that compares two messages of ``cls``."""
    source, fields = Source(), fields_of(cls)
    source.constants.update(same=_same, SIMPLE=_SIMPLE | {field.kind.cls for field in fields})
    with source.block("def equal(message, other):"):
        for field in fields:
            source.lines(f"mine = message.{field.name}", f"theirs = other.{field.name}")
            with source.block(
                "if not (mine == theirs if type(mine) is type(theirs) in SIMPLE else same(mine, theirs)):"
            ):
                source.line("return False")
        source.line("return True")
    return compile_function(cls, source, "equal")


def listed(value: Any) -> Any:
    """Return an array as a list, and any other value unchanged."""
    if isinstance(value, array) or (isinstance(value, memoryview) and value.itemsize > 1):
        with suppress(Broken):
            return sequence(value)
    return value.tolist() if hasattr(value, "__array__") and hasattr(value, "tolist") else value


def _same(mine: Any, theirs: Any) -> Any:
    mine, theirs = listed(mine), listed(theirs)
    return mine == theirs or (mine != mine and theirs != theirs)
