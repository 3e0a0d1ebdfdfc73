"""Finds the stored values that ``orbit-net state put`` resets because its document omits them. No I/O.

The node rejects such an omission at the top level. Below that it may be deliberate: ProtoJSON omits defaults, and
omitting a key is how to remove it from a dictionary. So the command only warns. It does not know the class's
defaults, so it prints the values at risk before the write, and names those that have changed after it.
"""

import json
from collections.abc import Iterator
from typing import Any

from orbit_net._rpc.codec.fields import camel_case


def values_at_risk(stored: Any, given: Any, path: str = "state") -> Iterator[tuple[str, Any]]:
    """Yield the path and the stored value of each field that the ``given`` state lacks.

    A list whose items lack fields is yielded whole, because they may have moved.
    """
    if isinstance(stored, dict) and isinstance(given, dict):
        if stored.get("$type") != given.get("$type", stored.get("$type")):
            return
        json_names = set(map(camel_case, given))
        for name, old in stored.items():
            if name in given:
                yield from values_at_risk(old, given[name], f"{path}.{name}")
            elif camel_case(name) not in json_names:
                yield f"{path}.{name}", old
    elif isinstance(stored, list) and isinstance(given, list):
        changed = zip(_missing_from(stored, given), _missing_from(given, stored), strict=False)
        if any(any(values_at_risk(stored[old], given[new])) for old, new in changed):
            yield path, stored


def lost_fields(before: Any, given: Any, after: Any, path: str = "state") -> Iterator[str]:
    """Yield the paths that the ``given`` state lacks, and whose values differ ``before`` and ``after`` the put."""
    if isinstance(before, dict) and isinstance(given, dict) and isinstance(after, dict):
        if before.get("$type") != after.get("$type"):
            return
        json_names = set(map(camel_case, given))  # ProtoJSON accepts two names for a field
        for name, old in before.items():
            if name in given:
                yield from lost_fields(old, given[name], after.get(name), f"{path}.{name}")
            elif after.get(name) != old and camel_case(name) not in json_names:
                yield f"{path}.{name}"
    elif isinstance(before, list) and isinstance(given, list) and isinstance(after, list):
        # Items may have moved, so the changed ones are paired in their order.
        for old_index, index in zip(_missing_from(before, after), _missing_from(after, before), strict=False):
            if index < len(given):
                yield from lost_fields(before[old_index], given[index], after[index], f"{path}[{index}]")


def _missing_from(items: list[Any], others: list[Any]) -> list[int]:
    """Return the indexes of the ``items`` that are not among the ``others``."""
    texts = {json.dumps(one, sort_keys=True) for one in others}
    return [index for index, one in enumerate(items) if json.dumps(one, sort_keys=True) not in texts]
