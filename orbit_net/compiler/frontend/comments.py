"""Attaches the comments of a ``.proto`` file to declarations, by the rules of protobuf's ``SourceCodeInfo``."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from orbit_net.compiler.frontend.tokens import Tokens

__all__ = ["Comments", "comments_before", "decode_comment"]

_PIECE: Final = re.compile(r"//(?P<line>.*\n?)|/\*(?P<block>(?s:.*?))\*/[^\S\n]*\n?|\n")
_MARGIN: Final = re.compile(r"\n[^\S\n]*\*?")


class Comments(NamedTuple):
    """The comments in a gap: that of the previous token, those of neither, and that of the next token."""

    trailing: str = ""
    detached: tuple[str, ...] = ()
    leading: str = ""


_NONE: Final = Comments()


def comments_before(tokens: Tokens, index: int) -> Comments:
    """Return the comments between a token and the one before it."""
    gap = tokens.gap_before(index)
    if "/" not in gap:
        return _NONE
    pieces = list(_PIECE.finditer(gap))
    trailing = None if index else ""  # None: a comment can still become the trailing one
    if index:
        rest_of_line = pieces.pop(0)
        if not pieces and not rest_of_line[0].endswith("\n") and tokens.texts[index]:
            return Comments(detached=(_text(rest_of_line),))  # between two tokens on one line: it could be either's
        trailing = None if rest_of_line.lastgroup is None else _text(rest_of_line)
    groups: list[list[str]] = []  # consecutive line comments form one group
    previous = None
    for piece in pieces:
        if piece.lastgroup is None and not groups and trailing is None:
            trailing = ""
        elif piece.lastgroup == previous == "line":
            groups[-1].append(_text(piece))
        elif piece.lastgroup is not None:
            groups.append([_text(piece)])
        previous = piece.lastgroup
    texts = list(map("".join, groups))
    has_leading = previous is not None and tokens.texts[index] not in ("", "}", "]", ")")
    leading = texts.pop() if has_leading else ""
    if trailing is None:
        trailing = texts.pop(0) if texts else ""
    return Comments(trailing, tuple(texts), leading)


def _text(piece: re.Match[str]) -> str:
    text = piece["line"] if piece["block"] is None else _MARGIN.sub("\n", piece["block"])
    return decode_comment(text.encode("utf-8", "surrogateescape"))


def decode_comment(data: bytes) -> str:
    """Return the text of a comment, with U+FFFD for bytes that are not UTF-8."""
    return data.decode(errors="replace")
