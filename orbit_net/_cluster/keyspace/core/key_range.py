"""What a key and a ``range_end`` of etcd mean."""

from __future__ import annotations


def bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """Return the first key of a range, and the first one behind it; None if all keys from the first on are in it.

    Without a ``range_end`` it is one key, and a single zero byte is the end of all keys.
    """
    if not range_end:
        return key, key + b"\0"
    return key, None if range_end == b"\0" else range_end
