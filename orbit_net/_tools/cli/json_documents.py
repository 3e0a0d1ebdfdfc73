"""Splits a stream of text chunks into consecutive JSON documents."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator


_BLANK: Final = re.compile(r"[ \t\r\n]*")
_MARK: Final = re.compile(r'["\[\]{}]')
_IN_TEXT: Final = re.compile(r'["\\]')
_WORD: Final = re.compile(r'[^ \t\r\n"\[\]{}]+')


@dataclass(frozen=True, slots=True)
class Document:
    """The text of one document, and the line and column (from 1) at which it starts in the input."""

    text: str
    line: int = 1
    column: int = 1

    def place(self, at: int) -> tuple[int, int]:
        """Return the input line and column of the character at index ``at``."""
        before = self.text[:at]
        lines = before.count("\n")
        return self.line + lines, (len(before) - before.rfind("\n") if lines else self.column + at)


class JsonDocuments:
    """Finds the boundaries of JSON documents. Invalid JSON is kept in one piece, so that the parser reports it."""

    def __init__(self) -> None:
        self._text = ""
        self._at = 0  # the text before this index has been scanned
        self._depth = 0
        self._is_in_text = False
        self._line = self._column = 1

    def feed(self, text: str, *, is_last: bool = False) -> Iterator[Document]:
        """Yield the documents that end in ``text``; with ``is_last``, also any incomplete remainder."""
        self._text += text
        while self._find_end(is_last=is_last):
            yield self._cut()
        if is_last and self._text:
            self._at = len(self._text)
            yield self._cut()

    def _find_end(self, *, is_last: bool) -> bool:
        """Advance ``_at`` to the end of a document or of the text, and return whether a document ended."""
        if not self._at:
            self._drop(_BLANK.match(self._text).end())  # type: ignore[union-attr]  # it always matches
            if not self._text:
                return False
            word = _WORD.match(self._text)
            if word is not None:  # a number, or a name such as true, which may go on in the next piece
                self._at = word.end() if is_last or word.end() < len(self._text) else 0
                return bool(self._at)
        while found := (_IN_TEXT if self._is_in_text else _MARK).search(self._text, self._at):
            mark = found[0]
            if mark == "\\":
                if found.end() == len(self._text):  # what it escapes is in the next piece
                    self._at = found.start()
                    return False
                self._at = found.end() + 1
                continue
            self._at = found.end()
            if mark == '"':
                self._is_in_text = not self._is_in_text
            else:
                self._depth += 1 if mark in "[{" else -1
            if self._depth <= 0 and not self._is_in_text:
                return True
        self._at = len(self._text)
        return False

    def _cut(self) -> Document:
        document = Document(self._text[: self._at], self._line, self._column)
        self._drop(self._at)
        self._at = self._depth = 0
        self._is_in_text = False
        return document

    def _drop(self, end: int) -> None:
        self._line, self._column = Document(self._text[:end], self._line, self._column).place(end)
        self._text = self._text[end:]
