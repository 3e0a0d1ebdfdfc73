"""Formats line breaks and literals in the protobuf compiler's Python output, as common Python formatters would."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = ["LINE_LENGTH", "call", "collection", "literal"]

LINE_LENGTH = 120


def call(head: str, items: Sequence[str], tail: str) -> str:
    """Return arguments or parameters between an indented ``head`` and a ``tail``, which have the brackets.

    They are on one line if that fits, else together on a line of their own, else each on its own line.
    """
    joined, indent = ", ".join(items), _indent(head)
    if len(head) + len(joined) + len(tail) > LINE_LENGTH >= len(indent) + 4 + len(joined):
        return f"{head}\n{indent}    {joined}\n{indent}{tail}"
    return collection(head, items, tail)


def collection(head: str, items: Sequence[str], tail: str) -> str:
    """Return items between an indented ``head`` and a ``tail``: on one line if that fits, else each on its own."""
    line, indent = f"{head}{', '.join(items)}{tail}", _indent(head)
    if len(line) <= LINE_LENGTH or not items:
        return line
    return "\n".join([head, *(f"{indent}    {item}," for item in items), f"{indent}{tail}"])


def literal(value: str | bytes) -> str:
    """Return an ASCII literal, in double quotes unless it contains some."""
    text = ascii(value)
    return text if '"' in text else text.replace("'", '"')


def _indent(line: str) -> str:
    return line[: len(line) - len(line.lstrip(" "))]
