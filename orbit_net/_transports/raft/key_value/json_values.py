"""Copying and comparing the JSON values of a key-value store."""

from __future__ import annotations

import marshal
from collections import Counter, OrderedDict, defaultdict, deque
from typing import Any, Final

_FLAT: Final = (set, bytearray)
"""Mutable containers whose items are immutable."""
CONTAINERS: Final = frozenset((dict, list, OrderedDict, defaultdict, Counter, deque, *_FLAT))


def detached(value: Any) -> Any:
    """Return a copy of the containers in a value. Editing the replica's own would make it differ from the others.

    It needs no recursion for JSON, which may be nested deeply. A subclass of the store may also keep other types,
    which can be immutable. Only the standard mutable containers are copied.
    """
    if type(value) not in CONTAINERS:
        return value
    holder = [value]
    copies: list[Any] = [holder]
    seen: dict[int, Any] = {}
    while copies:
        container = copies.pop()
        for key, item in container.items() if isinstance(container, dict) else enumerate(container):
            if type(item) in CONTAINERS:
                copy = seen.get(id(item))
                if copy is None:
                    copy = seen[id(item)] = item.copy()
                    if not isinstance(copy, _FLAT):
                        copies.append(copy)
                container[key] = copy
    return holder[0]


def detached_json(value: Any) -> Any:
    """Return :func:`detached` of a value that was parsed from JSON, in less than half the time.

    It is not for other values: ``marshal`` turns any object with a buffer into bytes.
    """
    if type(value) not in CONTAINERS:
        return value
    try:
        return marshal.loads(marshal.dumps(value))
    except ValueError:  # a subclass of dict or str, from the store's initial values
        return detached(value)


def is_same_json(one: Any, other: Any) -> bool:
    """Return whether two values are equal as JSON, in which a boolean equals no number."""
    return bool(one == other) and not _swaps_booleans(one, other)


def _swaps_booleans(stored: Any, expected: Any) -> bool:
    """Return whether of two values that are equal in Python, one has a boolean where the other has a number."""
    pending = [(stored, expected)]
    while pending:
        one, other = pending.pop()
        if isinstance(one, dict):
            pending += [(item, other[key]) for key, item in one.items()]
        elif isinstance(one, list):
            pending += zip(one, other, strict=True)
        elif isinstance(one, bool) is not isinstance(other, bool):
            return True
    return False
