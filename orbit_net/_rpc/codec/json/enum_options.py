"""Reads the JSON name that edition 2026 lets an enum value have, for code that has only descriptors."""

from __future__ import annotations

from orbit_net._rpc.codec.descriptor import EnumValueOptions, Named
from orbit_net._rpc.codec.functions import parse


def enum_json_name(options: bytes) -> str | None:
    """Return the JSON name in the serialized options of an enum value, if any. Raises :class:`DecodeError`."""
    found: Named | None = parse(EnumValueOptions, options).json
    return None if found is None else found.name
