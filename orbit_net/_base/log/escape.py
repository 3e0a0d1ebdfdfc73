"""Escaping of control and invisible characters in untrusted text, for logs, terminals and generated comments."""

from __future__ import annotations

import re
from typing import Final

_CONTROL: Final = (
    "["
    "\x00-\x1f\x7f-\x9f"  # C0, DEL and C1: line breaks and terminal escape sequences (ECMA-48)
    "\u2028\u2029"  # line and paragraph separators
    "\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069"  # bidirectional controls (UAX 9): CVE-2021-42574
    "\xad\u180e\u200b\u2060-\u2065\u206a-\u206f\ufeff\ufff9-\ufffb\U000e0000-\U000e007f"  # invisible characters
    "\ud800-\udfff"  # lone surrogates, which cannot be encoded
    "]"
)
"""Narrower than :meth:`str.isprintable`: joiners and wide spaces are ordinary text in many languages.

Not compiled at import, since most programs never need it.
"""
_LONGEST: Final = 16_384
"""Characters of a peer's text that are recorded: all that fit into the trailers of a call, by default."""


def shortened(text: str) -> str:
    """Return as much of ``text`` as a log record or a span should hold. Call this before you escape it."""
    if len(text) <= _LONGEST:
        return text
    return f"{text[:_LONGEST]}… ({len(text) - _LONGEST} more characters)"


def printable(text: str, keep: str = "") -> str:
    """Return ``text`` with control and invisible characters as Python escapes, except those in ``keep``. Idempotent."""
    if text.isprintable():
        return text
    return re.sub(_CONTROL, lambda found: found[0] if found[0] in keep else _escape(found[0]), text)


def _escape(character: str) -> str:
    return character.encode("unicode_escape").decode("ascii")


def without_keys(text: str) -> str:
    """Return ``text`` with ``***`` for each PEM private key, also for one whose end is cut off."""
    return re.sub(r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)", "***", text)
