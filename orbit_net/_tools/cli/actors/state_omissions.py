"""Finds the stored values that ``orbit-net state put`` has reset because its document omits them. No I/O.

The node rejects such an omission at the top level. Below that it may be deliberate: ProtoJSON omits defaults, and
omitting a key is how to remove it from a dictionary. So the command only warns.
"""

import json
from collections.abc import Iterator
from typing import Any

from orbit_net._rpc.codec.fields import camel_case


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
