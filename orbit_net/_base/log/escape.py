"""Cutting and escaping of untrusted text, for logs, errors, terminals and generated comments.

A peer's text may be as long as a message. Escaping all of it would multiply its size and take seconds, so the text is
cut first.

Code that writes an error or a log line can normally include a peer's text as it is. The library cuts and escapes the
text later: in the log filter, in a call's trailers, in a span's description and in ``str()`` of an ``OrbitError``.

There are two exceptions:

- ``str()`` of an ``RpcError`` escapes the status message, but does not cut it.
- Formatting a peer's value with ``repr`` escapes the whole value before anything is cut, even with ``{value!r:.80}``.
  Use :func:`quoted` or ``validation.shown`` instead.
"""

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
LONGEST_RECORD: Final = 8 * _LONGEST
"""Characters of a whole log message or error. A peer's text fits, also after it was cut and escaped."""


def shortened(text: str, longest: int = _LONGEST) -> str:
    """Return as much of ``text`` as a log record or a span should hold. Call this before you escape it."""
    if len(text) <= longest:
        return text
    # A URL that is cut before its "@" may end in a password, which the log filter would not recognize.
    kept = re.sub(r"://[^\s/?#]*\Z", "://", text[:longest])
    return f"{kept}… ({len(text) - len(kept)} more characters)"


def quoted(value: object, longest: int = 80) -> str:
    """Return the first ``longest`` characters of ``repr(value)``. Text and bytes are cut before they are escaped."""
    if type(value) is str or type(value) is bytes:
        value = value[:longest]
    return repr(value)[:longest]


def printable(text: str, keep: str = "") -> str:
    """Return ``text`` with control and invisible characters as Python escapes, except those in ``keep``. Idempotent."""
    if text.isprintable():
        return text
    # Python code runs for each distinct character, and not for each occurrence.
    controls = re.findall(_CONTROL, "".join(set(text).difference(keep)))
    return text.translate({ord(one): _escape(one) for one in controls}) if controls else text


def _escape(character: str) -> str:
    return character.encode("unicode_escape").decode("ascii")


def without_keys(text: str) -> str:
    """Return ``text`` with ``***`` for each PEM private key, also for one whose end is cut off."""
    return re.sub(r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)", "***", text)
