"""Handles the JSON keys that a class from betterproto's or betterproto2's plugin does not know.

Such a class has only the Python name of each field. The proto's ``userID`` becomes ``user_id``, whose JSON name would
be ``userId``. A key like ``userID`` can be matched on reading, but an explicit ``json_name`` cannot, and neither can be
written. So the first matched key of each class is logged. Any other key may be a newer peer's field, and is ignored.
"""

from __future__ import annotations

import logging
import re
from keyword import iskeyword
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

from orbit_net._base.log.escape import quoted

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._rpc.codec.fields import Field

_log: Final = logging.getLogger("orbit_net.net")

_WORD_START: Final = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])|(?<=[a-zA-Z])(?=[0-9])")

_reported: Final = WeakSet[type]()


def report_key(cls: type, key: str) -> None:
    """Log the first key that a class reads but cannot write."""
    if cls not in _reported:
        _reported.add(cls)
        text = (
            "%s has read the JSON key %s, but writes that field under another name, which the peer may ignore; "
            "generate the class with 'orbit-net gen', or use the binary format"
        )
        _log.warning(text, cls.__name__, quoted(key))


def key_matcher(cls: type, fields: Sequence[Field]) -> Callable[[Any], Field | None]:
    """Return a function that finds the field which the plugin would have generated for an unknown key."""
    by_name = {field.name: field for field in fields}
    longest = max(map(len, by_name), default=0)

    def match(key: Any) -> Field | None:
        if not isinstance(key, str) or len(key) > longest:  # the conversion never shortens a name
            return None
        field = by_name.get(python_name(key))
        if field is not None:
            report_key(cls, key)
        return field

    return match


def python_name(name: str) -> str:
    """Convert a field's name as betterproto2's plugin does. Its runtime's ``safe_snake_case`` has other rules."""
    if "_" not in name and not name.islower():
        name = _WORD_START.sub("_", name).lower()
    return f"{name}_" if iskeyword(name) else name
