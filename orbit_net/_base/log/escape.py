"""Text of others, made fit for a log, a terminal and a comment: what acts there instead of being read is escaped."""

from __future__ import annotations

import re
from typing import Final

_ACTING: Final = (
    "["
    "\x00-\x1f\x7f-\x9f"  # C0, DEL and C1: ends of lines, and whatever a terminal obeys (ECMA-48)
    "\u2028\u2029"  # ends of lines and paragraphs to some readers
    "\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069"  # the order of letters (UAX 9): CVE-2021-42574
    "\xad\u180e\u200b\u2060-\u2065\u206a-\u206f\ufeff\ufff9-\ufffb\U000e0000-\U000e007f"  # seen by nobody
    "\ud800-\udfff"  # half a character: no stream takes it
    "]"
)
"""Not all that :meth:`str.isprintable` denies: joiners belong to words and emoji, and wide blanks to many languages.

A text, for :mod:`re` compiles it once it is needed, and most programs never do.
"""


def printable(text: str, keep: str = "") -> str:
    """Return ``text`` with escapes as Python writes them for characters that act, but for those in ``keep``.

    What is printable is returned as it is, so doing it twice does nothing more.
    """
    if text.isprintable():
        return text
    return re.sub(_ACTING, lambda found: found[0] if found[0] in keep else _escape(found[0]), text)


def _escape(character: str) -> str:
    return character.encode("unicode_escape").decode("ascii")


def without_keys(text: str) -> str:
    """Return ``text`` with ``***`` for each PEM private key, also for one whose end is cut off."""
    return re.sub(r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)", "***", text)
