"""Estimates the memory of a decoded message by visiting its objects.

Its encoded size says little: 32 kB take 32 kB as one ``bytes`` field, and megabytes as empty rows.

An estimate that is too high ends healthy calls. So it covers only what the message alone keeps alive: a custom codec's
result may refer to a table of the application, or to one buffer from each of its rows. So on CPython, a measurement
skips objects with several references.
"""

from __future__ import annotations

import gc
import sys
from collections import defaultdict
from dataclasses import is_dataclass
from itertools import chain, islice, repeat
from random import Random
from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.codec.meter import UNIT_BYTES

if TYPE_CHECKING:
    from collections.abc import Iterable

_POINTER: Final = 8
_MAX_REFERENCES: Final = 200_000
"""References after which a visit ends, so that a large message takes only tens of milliseconds."""
_MAX_DEPTH: Final = 300
"""Messages nest 100 deep, each with a dictionary and a list. Only a cycle is deeper."""
_SAMPLES: Final = 8
"""Elements that stand for a repeated field of google.protobuf. Visiting all would take far longer than its C parser."""


def footprint(message: object) -> int:
    """Return the approximate bytes of a message. The contents of an object of an unknown kind are not counted."""
    if hasattr(type(message), "ListFields"):
        return _of_pb2(message, _SAMPLES)
    family = type(message).__mro__[-2:][0]  # the base class of its library's messages
    total = visited = 0
    level = [message]
    for _ in range(_MAX_DEPTH):
        if not level:
            break
        size, level = _open_level(level, family, _MAX_REFERENCES - visited)
        total += size
        visited += len(level)
        level = _unshared(level)
    return total + visited * _POINTER


def _open_level(level: list[object], family: type, most: int) -> tuple[int, list[object]]:
    """Return the bytes of the objects at one depth, and at ``most`` so many of those that they refer to."""
    # Objects of one type are handled together, which keeps the visit cheaper than the decoding.
    by_type = defaultdict(list)
    for value in level:
        by_type[type(value)].append(value)
    total = 0
    below: list[object] = []
    for kind, values in by_type.items():
        size, parts = _open(kind, values, family)
        total += size
        below.extend(islice(parts, most - len(below)))
    return total, below


def _unshared(values: list[object]) -> list[object]:
    """Return the values that have one reference besides this list. On PyPy, which counts none, return all."""
    if not hasattr(sys, "getrefcount"):
        return values
    [unowned] = map(sys.getrefcount, [object()])
    counts = list(map(sys.getrefcount, values))
    return [value for value, count in zip(values, counts, strict=True) if count <= unowned + 1]


def _open(kind: type, values: list[Any], family: type) -> tuple[int, Iterable[object]]:
    """Return the bytes of ``values``, which are all of one type, and the objects that they refer to."""
    if kind in (bytes, str):
        # The shortest strings are shared, like a default of 0. PyPy reports no sizes.
        return sum(sys.getsizeof(value, len(value)) for value in values if len(value) > 1), ()
    if kind in (int, float):
        return (len(values) - values.count(0)) * UNIT_BYTES // 2, ()
    size = len(values) * UNIT_BYTES
    if kind in (list, tuple):
        return size, chain.from_iterable(values)
    if kind is dict:
        return sum(map(sys.getsizeof, values, repeat(UNIT_BYTES))), chain.from_iterable(map(dict.values, values))
    if issubclass(kind, family) or is_dataclass(kind):
        # Unlike vars(), this sees slots, and does not make CPython allocate dictionaries.
        return size, gc.get_referents(*values)
    return 0, ()


def _of_pb2(value: Any, samples: int) -> int:
    """Return the bytes of a google.protobuf message or field, as its C parser stores it."""
    if isinstance(value, (int, float)):
        return _POINTER
    if isinstance(value, (bytes, str)):
        return _POINTER + len(value)
    if hasattr(value, "ListFields"):
        own = UNIT_BYTES // 2 + len(value.DESCRIPTOR.fields) * _POINTER
        return own + sum(_of_pb2(part, samples) for _, part in value.ListFields())
    if hasattr(value, "values"):
        chosen = list(islice(value.values(), samples))
    elif len(value) <= samples:
        chosen = list(value)
    else:
        # The first element is often special. So is every n-th, such as a key frame, which even steps could all hit.
        indexes = Random(len(value)).sample(range(1, len(value)), samples)
        chosen = [value[index] for index in indexes]
    samples_each = max(1, samples // len(chosen))
    sizes = sorted(_of_pb2(part, samples_each) for part in chosen)
    median = sizes[(len(sizes) - 1) // 2]  # with the mean, one large element would stand for many
    return sum(sizes) + median * (len(value) - len(sizes))
