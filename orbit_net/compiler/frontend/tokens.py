"""Splits a ``.proto`` file into tokens with their positions, and evaluates literals."""

from __future__ import annotations

import re
from bisect import bisect_right
from functools import cached_property
from typing import Final

__all__ = ["Tokens", "integer_value", "is_identifier", "is_number", "is_string", "string_value"]

_ESCAPE: Final = (
    r"""\\(?:[abfnrtv\\?'"]|[0-7]{1,3}|[xX][0-9a-fA-F]{1,2}|u[0-9a-fA-F]{4}|U00(?:0[0-9a-fA-F]|10)[0-9a-fA-F]{4})"""
)
_NUMBER: Final = r"(?>0[xX][0-9a-fA-F]+|0[0-7]+|(?:(?:0|[1-9][0-9]*)(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)"
# Every alternative either matches or leaves the text to a later one that does, so the scan is linear.
# A repeated group has no possessive character set inside: PyPy would stop repeating after it.
# Each ends with an alternative that fails at once: CPython before 3.11.5 keeps the position of the last failed one.
_TOKEN: Final = re.compile(
    rf"""(?:[ \t\n\r\v\f]+|//[^\n\0]*|/\*(?:[^*/\0]+|\*(?!/)|/(?!\*)|(?!))*+\*/|(?!))*+
    (?:(?P<valid>[A-Za-z_]\w*+(?!\.[0-9])|{_NUMBER}(?![\w.])
        |"(?:[^"\\\n\0]+|{_ESCAPE}|(?!))*+"|'(?:[^'\\\n\0]+|{_ESCAPE}|(?!))*+'
        |/(?!\*)|\.(?![0-9])|[!#-&(-\-:-@\[-^`{{-\x7f]|\Z)
    |(?P<comment>/\*(?s:.*?)(?:\*/|\Z))
    |(?P<string>"(?:[^"\\\n]|\\.|(?!))*+"?|'(?:[^'\\\n]|\\.|(?!))*+'?)
    |(?P<number>[\w.]+)
    |(?P<character>[^ -~\n]+))""",
    re.VERBOSE | re.ASCII,
)
_PROBLEMS: Final = {
    "comment": "the block comment is not closed, or contains /* or a NUL character",
    "string": "the string is not closed on its line, or contains an invalid escape sequence",
    "number": "{text:.40} is not a valid number or name",
    "character": "the character {text[0]!r} is allowed only in strings and comments",
}
_ESCAPES: Final = re.compile(rf"\\u[dD][89abAB]..\\u[dD][c-fC-F]..|{_ESCAPE}".encode())
_SIMPLE: Final = dict(zip(b"abfnrtv", b"\a\b\f\n\r\t\v", strict=True))
_MAX_DIGITS: Final = 400
"""More than any double needs. Python's conversion of longer integers is slow."""


class Tokens:
    """A file as a list of tokens; the last one is empty. Everything else refers to a token by its index.

    ``errors`` has the index and the reason of each invalid token.
    """

    def __init__(self, source: str) -> None:
        self.source = source
        self.texts: list[str] = []
        self.offsets: list[int] = []
        self.errors: list[tuple[int, str]] = []
        for match in _TOKEN.finditer(source):
            kind = match.lastgroup or ""
            text = match[kind]
            if kind != "valid":
                self.errors.append((len(self.texts), _PROBLEMS[kind].format(text=text)))
            self.texts.append(text)
            self.offsets.append(match.start(kind))
            if not text:
                break

    @cached_property
    def _line_starts(self) -> list[int]:
        return [0, *(match.end() for match in re.finditer("\n", self.source))]

    def position(self, index: int, *, end: bool = False) -> tuple[int, int]:
        """Return the line and the column, both from 0, at which a token starts or ends."""
        offset = self.offsets[index] + (len(self.texts[index]) if end else 0)
        line = bisect_right(self._line_starts, offset) - 1
        return line, offset - self._line_starts[line]

    def gap_before(self, index: int) -> str:
        """Return the white space and the comments before a token."""
        start = self.offsets[index - 1] + len(self.texts[index - 1]) if index else 0
        return self.source[start : self.offsets[index]]


def is_identifier(token: str) -> bool:
    """Return whether a valid token is a name or a keyword."""
    return token[:1].isalpha() or token[:1] == "_"


def is_number(token: str) -> bool:
    """Return whether a valid token is an integer or a floating-point literal."""
    return token[:1].isdigit() or (token[:1] == "." and len(token) > 1)


def is_string(token: str) -> bool:
    """Return whether a valid token is a string literal."""
    return token[:1] in ('"', "'")


def integer_value(token: str) -> int | None:
    """Return the value of a decimal, octal or hexadecimal literal; None for any other valid token."""
    if token[:2] in ("0x", "0X"):
        return int(token, 16)
    if not token.isdigit() or len(token) > _MAX_DIGITS:
        return None
    return int(token, 8 if token[0] == "0" else 10)


def string_value(token: str) -> bytes:
    """Return the bytes of a string literal."""
    return _ESCAPES.sub(_unescaped, token[1:-1].encode("utf-8", "surrogateescape"))


def _unescaped(match: re.Match[bytes]) -> bytes:
    kind, digits = match[0][1:2], match[0][2:]
    if kind in b"uU":
        units = "".join(chr(int(part, 16)) for part in digits.split(b"\\u"))
        joined = units.encode("utf-16", "surrogatepass").decode("utf-16", "surrogatepass")
        return joined.encode("utf-8", "surrogatepass")
    if kind in b"xX":
        return bytes([int(digits, 16)])
    return bytes([int(kind + digits, 8) & 0xFF if kind.isdigit() else _SIMPLE.get(kind[0], kind[0])])
