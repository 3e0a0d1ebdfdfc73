"""Writes the tags of a result as whitespace after its JSON, and reads them. No I/O.

A response has no header, and one text serves all its readers: the result of an idempotency key is stored once, and any
node returns it unchanged to any caller that repeats the key. A proxy of 0.14.0 expects nothing but the value there,
such as the string of a ``datetime``. Whitespace is the only addition that every JSON parser ignores (RFC 8259 §2).

The *trailer* is the JSON of the tree of tags, compressed with zlib, as digits in base 4. Space, tab, line feed and
carriage return stand for 0 to 3. A tree repeats a few names, so a trailer stays short: about 100 characters for one
time zone, and 400 for a list of 1,000 times. Receipts store it, so later releases must read this form.
"""

from __future__ import annotations

import zlib
from typing import Any, Final

from orbit_net._base.strict_json import read_json, write_json

SPACES: Final = " \t\n\r"
_FROM_HEX: Final = {ord(f"{digit:x}"): SPACES[digit // 4] + SPACES[digit % 4] for digit in range(16)}
_TO_DIGITS: Final = str.maketrans(SPACES, "0123")
_MAX_TREE: Final = 64 << 20
"""Bytes to which a trailer may expand."""


def trailer_of(tree: Any) -> str:
    """Return the whitespace for a tree of tags, which is empty for None."""
    if tree is None:
        return ""
    return zlib.compress(write_json(tree).encode()).hex().translate(_FROM_HEX)


def tags_after(text: str) -> Any:
    """Return the tree of tags at the end of a JSON text, or None if that has none or only ordinary whitespace."""
    digits = text[len(text.rstrip(SPACES)) :].translate(_TO_DIGITS)
    try:
        data = int(digits, 4).to_bytes(len(digits) // 4)
        return read_json(zlib.decompressobj().decompress(data, _MAX_TREE))
    except (ValueError, OverflowError, zlib.error):
        return None
