"""How much memory an invocation takes: its arguments, once they are read, far more than their text."""

from __future__ import annotations

import re
from sys import getsizeof
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from orbit_net.model import Invocation


_QUESTION: Final = 4_096
"""Bytes of a question beside its text: it takes 850, and small arguments up to 2,900."""
_CALLER: Final = 256
"""Bytes of an actor that waits for it, beside its name; a pair of observers takes less, beside its text."""
_SMALL: Final = 64
"""Characters of small arguments."""

# Measured with CPython: ``[[0],[0],`` takes 24 bytes for each of its characters, ``{"":[]},`` 31, ``[[[[]]]],`` 36,
# numbers 3 to 9, long texts 2. What is counted here is never less, and for records of everyday twice as much. On PyPy
# most take less; integers of many digits, and objects of which each has names of its own, up to three times as much.
_VALUE: Final = 36
"""Bytes of a number and of its place in a list."""
_LIST: Final = 88
_OBJECT: Final = 144
_MEMBER: Final = 40
"""Bytes of a place in an object, while that grows."""
_QUOTE: Final = 28
"""Half of what a text takes beside its characters."""

_STRING: Final = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"?', re.DOTALL)
"""A string of JSON. One that does not end goes on to the end of the text, or each quote in it would be tried anew."""
_LONG: Final = 64
"""Characters between two quotes, on average."""


def footprint(invocation: Invocation, size: int, *, precise: bool = False) -> int:
    """Return how many bytes an unanswered invocation takes at most, which came in a message of ``size`` bytes.

    That is so while its method runs; before, its arguments are text. A million characters take 2 ms. ``precise`` looks
    through long strings for what only seems to be values there, and takes two or three times as long.
    """
    text = invocation.arguments
    size += _QUESTION
    if invocation.callers:
        size += _CALLER * len(invocation.callers)
    if invocation.context:
        size += _CALLER * len(invocation.context)
    if len(text) <= _SMALL:
        return size
    # One wide character makes all of them wide, and only Python knows without a look at each (PEP 393).
    characters = len(text)
    width = getsizeof(text, 0) // characters or _utf8_width(text)
    values = _values(text)
    # Many short strings would take ten times as long, and hide little; and where little was counted, none do.
    if precise and values > characters // _LONG and text.count('"') * _LONG < characters:
        values = _values(_STRING.sub('""', text))
    # The text is there twice, as such and in its strings; once with a byte for each character is in the message.
    return size + (2 * width - 1) * characters + values


def _utf8_width(text: str) -> int:
    """Return the bytes of a character, rounded up, where Python tells no sizes: PyPy keeps texts in UTF-8."""
    return -(-len(text.encode(errors="surrogatepass")) // len(text))


def _values(text: str) -> int:
    """Return what the values take beside their characters."""
    count = text.count
    size = _VALUE * count(",") + _LIST * count("[") + _QUOTE * count('"')
    return size + _OBJECT * count("{") + _MEMBER * count(":")
