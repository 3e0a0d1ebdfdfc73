"""Conversion of etcd's ``key`` and ``range_end`` to a half-open key range."""

from __future__ import annotations


def bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """Return the range's start and its exclusive end, or None for no upper bound.

    An empty ``range_end`` selects one key, and a single zero byte selects all keys from ``key`` on.
    """
    if not range_end:
        return key, key + b"\0"
    return key, None if range_end == b"\0" else range_end


def overlaps(prefix: bytes, key: bytes, range_end: bytes) -> bool:
    """Return whether a range reaches into the keys that start with ``prefix``."""
    start, end = bounds(key, range_end)
    return start.startswith(prefix) or (start < prefix and (end is None or end > prefix))
