"""JSON from others and for others: what every reader of JSON takes, and nothing that only Python does.

Python has NaN and infinities, which RFC 8259 §6 has not. And how deep it can read depends on its version and on who
calls: nodes that apply the same commands would disagree, and what one node has read another one could not.
"""

from __future__ import annotations

import json
from math import isfinite
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable


DEPTH: Final = 127
"""Arrays and objects within each other at most: as many as Orbit-RS reads, whose serde_json has the same limit."""

TOO_DEEP: Final = f"arrays and objects are more than {DEPTH} deep in each other"
_SPACE: Final = " \t\n\r"
_LEAVES: Final = frozenset({str, int, float, bool, type(None)})


def read_json(text: str | bytes, *, allow_nan: bool = False) -> Any:
    """Return the value of a text, which is UTF-8 if it is bytes. Raises :class:`ValueError`, and nothing else.

    ``allow_nan`` accepts ``NaN`` and the infinities, which Raft logs and snapshots of format 1 may contain.
    """
    text = text if isinstance(text, str) else str(text, "utf-8")
    try:
        value = _scanned(text, _LENIENT if allow_nan else _DECODER)
    except RecursionError:
        raise ValueError(TOO_DEEP) from None
    if len(text) > DEPTH:
        _check_depth(text, value)
    return value


def _scanned(text: str, decoder: Any) -> Any:
    # The decoder passes over white space by two regular expressions, which takes as long as a short text itself.
    try:
        value, end = decoder.scan_once(text, 0)
    except StopIteration:  # it begins with white space, or with nothing that is a value
        return decoder.decode(text)
    return value if end == len(text) or not text[end:].strip(_SPACE) else decoder.decode(text)


def write_json(value: Any) -> str:
    """Return compact text. Raises :class:`TypeError` or :class:`ValueError` for a value that JSON has no form for."""
    try:
        text = "".join(_encode(value, 0))
    except RecursionError:  # so ends what contains itself, too
        raise ValueError(TOO_DEEP) from None
    if len(text) > DEPTH:
        _check_depth(text, value)
    return text


def _refuse(name: str) -> None:
    raise ValueError(f"{name} is no number of JSON")


def _finite(text: str) -> float:
    number = float(text)
    if not isfinite(number):  # 1e999 is good JSON, and an infinity to whoever reads it
        raise ValueError(f"{text[:20]} is beyond what a number can be")
    return number


_DECODER: Final[Any] = json.JSONDecoder(parse_constant=_refuse, parse_float=_finite)
_LENIENT: Final[Any] = json.JSONDecoder()


def _encoder() -> Callable[[Any, int], Iterable[str]]:
    """Return the function that the standard library makes anew for each text, which takes longer than a short one."""
    usual = json.JSONEncoder(separators=(",", ":"), allow_nan=False, check_circular=False)
    try:
        make: Any = json.encoder.c_make_encoder  # type: ignore[attr-defined]
        made: Callable[[Any, int], Iterable[str]] = make(
            None, usual.default, json.encoder.encode_basestring_ascii, None, ":", ",", False, False, False
        )
    except (AttributeError, TypeError):  # PyPy has none, and it is nobody's promise
        return lambda value, _: usual.encode(value)
    return made


_encode: Final = _encoder()
"""Called with a value and 0; returns the parts of its text."""


def _check_depth(text: str, value: Any) -> None:
    # Most texts have not even so many brackets, and counting them costs next to nothing.
    if text.count("[") + text.count("{") <= DEPTH:
        return
    level = [value]
    for _ in range(DEPTH):
        level = [inner for outer in level for inner in _inside(outer) if type(inner) not in _LEAVES]
        if not level:
            return
    if any(isinstance(inner, (dict, list, tuple)) for inner in level):
        raise ValueError(TOO_DEEP)


def _inside(value: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return value.values()
    return value if isinstance(value, (list, tuple)) else ()
