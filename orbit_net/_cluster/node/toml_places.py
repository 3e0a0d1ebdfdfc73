"""Finds the line number of each key in a TOML file, which tomllib does not report."""

from __future__ import annotations

import tomllib
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterator


_DEPTH: Final = 3
"""Names in the longest path that an error points at: section, key, and name in a table."""
_CLOSERS: Final = ("]", "}", '"""', "'''")


def lines_of(text: str) -> dict[tuple[str, ...], int]:
    """Return the line number of each table and key of a valid TOML file, by path.

    A TOML statement ends at a line end unless a bracket or string is open, and can be parsed alone. So lines are
    collected until tomllib accepts them.
    """
    found: dict[tuple[str, ...], int] = {}
    table: tuple[str, ...] = ()
    statement, begin = "", 0
    for number, line in enumerate(text.split("\n"), 1):
        begin = begin if statement else number
        statement += f"{line}\n"
        if begin != number and not any(closer in line for closer in _CLOSERS):
            continue
        try:
            read = tomllib.loads(statement)
        except tomllib.TOMLDecodeError:
            continue
        paths = list(_paths(read))
        if statement.lstrip().startswith("[") and paths:
            table = paths[-1]
            paths = [table]
        else:
            paths = [(*table, *path) for path in paths]
        for path in paths:
            found.setdefault(path, begin)
        statement = ""
    return found


def _paths(value: Any, depth: int = _DEPTH) -> Iterator[tuple[str, ...]]:
    """Yield the path of each value, each table before its entries."""
    if depth and isinstance(value, dict):
        for name, inner in value.items():
            yield (name,)
            for path in _paths(inner, depth - 1):
                yield (name, *path)
