"""Handles the JSON keys that a class from betterproto's or betterproto2's plugin does not know.

Such a class has only the Python name of each field. The proto's ``userID`` becomes ``user_id``, whose JSON name would
be ``userId``. A key like ``userID`` can be matched on reading, but an explicit ``json_name`` cannot, and neither can be
written. An unknown key is the only evidence of this, so the first one of each class is logged.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

from orbit_net._base.log.escape import quoted

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._rpc.codec.fields import Field

_log: Final = logging.getLogger("orbit_net.net")

_reported: Final = WeakSet[type]()


def report_key(cls: type, key: str) -> None:
    """Log the first unknown key of a class."""
    if cls not in _reported:
        _reported.add(cls)
        text = (
            "%s has no field with the JSON name %s: a class from betterproto's plugins lacks the names of its proto, "
            "so this side or the peer may drop the field; generate it with 'orbit-net gen', or use the binary format"
        )
        _log.warning(text, cls.__name__, quoted(key))


def key_matcher(cls: type, fields: Sequence[Field]) -> Callable[[Any], Field | None]:
    """Return a function that finds the only field which an unknown key names, apart from case and underscores."""
    matches: dict[str, Field | None] = {}
    for field in fields:
        folded = _folded(field.name)
        matches[folded] = None if folded in matches else field

    def match(key: Any) -> Field | None:
        report_key(cls, key)
        return matches.get(_folded(str(key)))

    return match


def _folded(name: str) -> str:
    return name.replace("_", "").lower()
