"""Reads the cookies of a request (RFC 6265 §5.4). Each is read by itself, so a malformed one hides no other."""

from __future__ import annotations

from string import punctuation
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.http2.header_block import Field


def escape(text: str | bytes) -> str:
    """Percent-encode what is not printable ASCII."""
    return quote(text.encode(errors="replace") if isinstance(text, str) else text, f"{punctuation} ")


def cookie_header(fields: Sequence[Field]) -> str:
    """Return all cookies as one value that is valid metadata. HTTP/2 has a field for each (RFC 9113 §8.2.3)."""
    return escape(b"; ".join([value for name, value in fields if name == b"cookie" and value]).replace(b"\t", b" "))


def parse_cookies(fields: Sequence[Field]) -> dict[str, str]:
    """Return the decoded cookies. Of two with one name the first counts, which has the more specific path."""
    found: dict[str, str] = {}
    for pair in cookie_header(fields).split(";"):
        name, equals, value = map(str.strip, pair.partition("="))
        if name and equals:
            # Names are not decoded, or %5F_Host-id could pass for __Host-id.
            found.setdefault(name, unquote(value[1:-1] if len(value) > 1 and value[0] == value[-1] == '"' else value))
    return found
