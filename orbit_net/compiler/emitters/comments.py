"""Converts the comments of a ``.proto`` file to docstrings of the generated code."""

from __future__ import annotations

import textwrap
from typing import TYPE_CHECKING

from orbit_net._base.log.escape import printable
from orbit_net.compiler.frontend.locations import comments_of
from orbit_net.compiler.frontend.tree import Enum, Field, Message, Method, Service

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net.compiler.frontend.tree import File, Node

__all__ = ["comments_by_name", "docstring", "full_comment", "main_comment"]

_GOOGLE = ("google/api/", "google/protobuf/", "google/rpc/", "google/type/")


def main_comment(node: Node) -> str:
    """Return the comment before a declaration, else the one after it, else an empty text."""
    _, leading, trailing = comments_of(node)
    return _stripped(leading) or _stripped(trailing)


def comments_by_name(files: Iterable[File]) -> dict[str, str]:
    """Return the comments that an OpenAPI document shows, by full name. Those in Google's own files are left out."""
    nodes = (node for file in files if not file.name.startswith(_GOOGLE) for node in file.walk())
    kinds = (Service, Method, Message, Field, Enum)
    return {node.full_name: text for node in nodes if isinstance(node, kinds) and (text := main_comment(node))}


def full_comment(node: Node) -> str:
    """Return all comments of a declaration as paragraphs. The long ones of Google's own types are left out."""
    detached, leading, trailing = comments_of(node)
    if not (detached or leading or trailing) or node.full_name.startswith("google.protobuf."):
        return ""
    paragraphs = [_stripped(comment) for comment in (*detached, leading, trailing) if comment]
    return "\n\n".join(filter(None, paragraphs))


def _stripped(comment: str) -> str:
    """Return a comment without its margin, and with escapes for the characters that source text cannot hold."""
    if (line := comment.strip(" \n")).isprintable():
        return line
    lines = [line.rstrip() for line in printable(comment.replace("\r\n", "\n"), "\n\t").splitlines()]
    return textwrap.dedent("\n".join(lines)).strip()


def docstring(text: str, indent: str) -> str:
    """Return a docstring literal that says exactly ``text``, each line of it indented."""
    quote = '"' if text.endswith('"') else ""  # one that must not join the closing ones
    # A comment may hold what would end the docstring, and go on as code in whatever imports the module.
    escaped = printable(text.removesuffix(quote).replace("\\", r"\\"), "\n\t").replace('"""', r"\"\"\"")
    if quote:
        escaped += r"\""
    lines = escaped.split("\n")
    if len(lines) == 1:
        return f'{indent}"""{escaped}"""'
    body = "\n".join(f"{indent}{line}" if line else "" for line in lines)
    return f'{indent}"""{body.removeprefix(indent)}\n{indent}"""'
