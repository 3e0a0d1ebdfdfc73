"""Detects the encoding of text files that users write."""

from __future__ import annotations

from codecs import BOM_UTF16_BE, BOM_UTF16_LE


def encoding_of(start: bytes) -> str:
    """Return the codec for a file, given at least its first two bytes. The codec removes a byte order mark."""
    # Editors on Windows write a byte order mark, and PowerShell 5 redirects in UTF-16.
    return "utf-16" if start.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) else "utf-8-sig"
