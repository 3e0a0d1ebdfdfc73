"""Strict JSON: no NaN or infinities (RFC 8259 §6), and a fixed nesting limit.

The nesting limit is fixed, because Python's recursion limit depends on the Python version and on the depth of the call
stack. With Python's limit, Raft nodes that apply the same command could disagree on whether its JSON is valid.
"""

from __future__ import annotations

import json
import re
from math import isfinite
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable


DEPTH: Final = 127
"""The maximum nesting of arrays and objects. Orbit-RS's serde_json has the same limit."""

TOO_DEEP: Final = f"arrays and objects are nested more than {DEPTH} levels deep"
_SHALLOW: Final = 2 * DEPTH
"""The length up to which valid JSON cannot be too deep, since each level has two brackets."""
_SPACE: Final = " \t\n\r"
_CONVERTED_KEY: Final = re.compile(r'"[-0-9tfn](?:(?<=[-0-9])[0-9.e+-]*|rue|alse|ull)":')
"""Matches the JSON form of each key that is not a string. A value without such text needs no search.

Such a key is a quoted number, ``true``, ``false`` or ``null``. The pattern has their first characters in one class,
and then the rest of each, because that rejects most strings twice as fast as four whole alternatives do.
"""
_SURROGATE_PAIR: Final = re.compile(r"[\ud800-\udbff][\udc00-\udfff]")
_BRACES_TO_BRACKETS: Final = bytes.maketrans(b"{}", b"[]")
_NO_STRUCTURE: Final = bytes(byte for byte in range(256) if byte not in b'[]{}"')


class TooDeepError(ValueError):
    """A JSON value is nested more than :data:`DEPTH` levels deep."""


class LongNumber(float):
    """A JSON number whose ``text`` differs from the shortest form of its nearest float, for a ``Decimal``."""

    __slots__ = ("text",)

    text: str


def read_json(text: str | bytes, *, allow_nan: bool = False, keep_digits: bool = False) -> Any:
    """Return the value of a text, which is UTF-8 if it is bytes. Raises :class:`ValueError`, and nothing else.

    ``allow_nan`` accepts ``NaN`` and the infinities, which Raft logs and snapshots of format 1 may contain. With
    ``keep_digits``, a number that a float would round is a :class:`LongNumber`.
    """
    if type(text) is str and len(text) <= _SHALLOW and not (allow_nan or keep_digits):  # hot path
        try:
            value, end = _scan(text, 0)
            if end == len(text):
                return value
        except (StopIteration, RecursionError):
            pass
    text = text if isinstance(text, str) else str(text, "utf-8")
    decoder = _LENIENT if allow_nan else _DECODER
    if keep_digits:
        decoder = _KEEPING_DIGITS
    try:
        # decode() skips whitespace with two regular expressions, which takes as long as parsing a short text.
        try:
            value, end = decoder.scan_once(text, 0)
        except StopIteration:  # leading whitespace, or invalid
            value, end = None, 0
        if end == 0 or (end < len(text) and text[end:].strip(_SPACE)):
            value = decoder.decode(text)
    except RecursionError:
        raise TooDeepError(TOO_DEEP) from None
    if len(text) > _SHALLOW:
        _check_depth(text)
    return value


def write_json(value: Any, *, may_be_deep: bool = True) -> str:
    """Return compact JSON. Raises :class:`TypeError` or :class:`ValueError` if JSON cannot represent the value.

    ``may_be_deep=False`` skips the check of the depth, for a value of a fixed shape.
    """
    # Common results, for which setting up the encoder is all the work.
    if value is None:
        return "null"
    if type(value) is int:
        return f"{value}"
    try:
        text = "".join(_encode(value, 0))
    except RecursionError:  # also for circular references
        raise TooDeepError(TOO_DEEP) from None
    if may_be_deep and len(text) > _SHALLOW:
        _check_depth(text)
    return text


def write_exact_keys(value: Any, write: Callable[[Any], str] = write_json) -> str:
    """Return JSON like ``write``, but raise :class:`TypeError` for a key that it would turn into a string."""
    text = write(value)
    pending = [value] if "{" in text and _CONVERTED_KEY.search(text) else []
    while pending:
        inner = pending.pop()
        for key in inner if isinstance(inner, dict) else ():
            if not isinstance(key, str):
                raise TypeError(f"a key is of type {type(key).__name__}, and would be read back as a str")
        pending.extend(_inside(inner))
    return text


def read_own_json(text: str) -> Any:
    """Return the value of a text that this module has written, and which therefore needs no checks."""
    return _LENIENT.scan_once(text, 0)[0]


def write_unicode_json(value: Any, *, may_be_deep: bool = True) -> str:
    """Return JSON like :func:`write_json`, but without escapes for the characters that UTF-8 can encode."""
    try:
        text = "".join(_encode_unicode(value, 0))
    except RecursionError:
        raise TooDeepError(TOO_DEEP) from None
    if may_be_deep and len(text) > _SHALLOW:
        _check_depth(text)
    return text if text.isascii() else text.encode(errors="backslashreplace").decode()  # lone surrogates


def write_value_json(value: Any, *, may_be_deep: bool = True) -> str:
    """Return JSON like :func:`write_unicode_json`, for an actor's argument, result or state.

    Also raises :class:`ValueError` for a string that would be read as another.
    """
    # The commonest results of actors, for which setting up the encoder is all the work.
    if value is None:
        return "null"
    if type(value) is int:
        return f"{value}"
    try:
        text = "".join(_encode_unicode(value, 0))
    except RecursionError:
        raise TooDeepError(TOO_DEEP) from None
    if may_be_deep and len(text) > _SHALLOW:
        _check_depth(text)
    if text.isascii():
        return text
    escaped = text.encode(errors="backslashreplace").decode()
    if len(escaped) != len(text) and _SURROGATE_PAIR.search(text):
        raise ValueError("two surrogate code points would be read as one character")
    return escaped


def write_sorted_json(value: Any) -> str:
    """Return ``json.dumps(value, sort_keys=True)``, for a stored digest. A cycle raises :class:`RecursionError`."""
    return "".join(_encode_sorted(value, 0))


def unique_fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """An ``object_pairs_hook`` for files that are edited or merged. Raises :class:`ValueError` for a repeated field."""
    fields: dict[str, Any] = {}
    for name, value in pairs:
        if name in fields:
            raise ValueError(f"an object has the field {name[:200]!r} twice")
        fields[name] = value
    return fields


def read_edited_json(text: str) -> Any:
    """Return the value of a text in which no object repeats a field. Raises :class:`ValueError`."""
    try:
        return _UNIQUE.decode(text)
    except RecursionError:
        raise TooDeepError(TOO_DEEP) from None


def _reject_constant(name: str) -> None:
    raise ValueError(f"{name} is not a valid JSON number")


def _finite(text: str) -> float:
    number = float(text)
    if not isfinite(number):  # 1e999 is valid syntax, but parses as infinity
        raise ValueError(f"the number {text[:20]} is out of range")
    return number


def number_of(text: str) -> float:
    """Parse a JSON number with a fraction or an exponent. Raises :class:`ValueError` if it is out of range."""
    number = _finite(text)
    if _digits(repr(number)) == _digits(text):
        return number
    long = LongNumber(number)
    long.text = text
    return long


def _digits(number: str) -> str:
    """Return the significant digits of a number."""
    return number.lower().partition("e")[0].replace(".", "").strip("-0")


_DECODER: Final[Any] = json.JSONDecoder(parse_constant=_reject_constant, parse_float=_finite)
_scan: Final = _DECODER.scan_once
_LENIENT: Final[Any] = json.JSONDecoder()
_UNIQUE: Final = json.JSONDecoder(parse_constant=_reject_constant, object_pairs_hook=unique_fields)
_KEEPING_DIGITS: Final[Any] = json.JSONDecoder(parse_constant=_reject_constant, parse_float=number_of)


def _encoder(**options: Any) -> Callable[[Any, int], Iterable[str]]:
    """Return a reusable C encoder. The standard library creates one per call, which dominates for short texts."""
    usual = json.JSONEncoder(check_circular=False, **options)
    strings = json.encoder.encode_basestring_ascii if usual.ensure_ascii else json.encoder.encode_basestring
    separators = usual.key_separator, usual.item_separator
    try:
        make: Any = json.encoder.c_make_encoder  # type: ignore[attr-defined]
        made: Callable[[Any, int], Iterable[str]] = make(
            None, usual.default, strings, None, *separators, usual.sort_keys, False, usual.allow_nan
        )
    except (AttributeError, TypeError):  # undocumented, and missing on PyPy
        return lambda value, _: usual.encode(value)
    return made


_encode: Final = _encoder(separators=(",", ":"), allow_nan=False)
"""Called with a value and 0; returns the parts of its text."""
_encode_unicode: Final = _encoder(separators=(",", ":"), allow_nan=False, ensure_ascii=False)
_encode_sorted: Final = _encoder(sort_keys=True)


def _check_depth(text: str) -> None:
    """Raise :class:`TooDeepError` for valid JSON that nests too deeply. This is faster than a walk of its value."""
    # Fast path: most texts have fewer brackets than the limit.
    if text.count("[") + text.count("{") <= DEPTH:
        return
    brackets = _brackets(text)
    remaining = DEPTH
    while len(brackets) > 2 * remaining:
        if not remaining:
            raise TooDeepError(TOO_DEEP)
        brackets = brackets.replace(b"[]", b"")  # the innermost level
        remaining -= 1


def _brackets(text: str) -> bytes:
    """Return the brackets of valid JSON that are outside its strings, with braces as square brackets."""
    data = text.encode(errors="replace")
    if b"\\" in data:
        data = data.replace(b"\\\\", b"").replace(b'\\"', b"")
    data = data.translate(_BRACES_TO_BRACKETS, _NO_STRUCTURE)
    # Dropping two adjacent quotes leaves each bracket inside or outside a string, and few quotes to split at.
    return b"".join(data.replace(b'""', b"").split(b'"')[::2])


def _inside(value: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return value.values()
    return value if isinstance(value, (list, tuple)) else ()
