"""Looks up the source positions and comments of protobuf declarations, in parsed files and in descriptors."""

from __future__ import annotations

from orbit_net.compiler.errors import Mistake
from orbit_net.compiler.frontend.comments import comments_before
from orbit_net.compiler.frontend.tree import Location, Node

__all__ = ["comments_of", "mistake"]


def mistake(node: Node, text: str) -> Mistake:
    """Return an error at the name of a declaration; for a file, at its package statement."""
    file = node.file
    if node.span is None:
        return Mistake(text, file.name, *file.locations.get(node, Location())[:2])
    line, column = file.tokens.position(node.span[0] if node is file else node.at)
    return Mistake(text, file.name, line + 1, column + 1)


def comments_of(node: Node) -> tuple[tuple[str, ...], str, str]:
    """Return the detached comments, the leading comment and the trailing comment of a declaration."""
    file = node.file
    if node.span is None or node.span[1] < 0:
        return file.locations.get(node, Location())[2:]
    _, detached, leading = comments_before(file.tokens, node.span[0])
    return detached, leading, comments_before(file.tokens, node.span[1] + 1).trailing
