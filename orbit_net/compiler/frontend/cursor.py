"""The token cursor of the ``.proto`` parser, which also parses names and literals."""

from __future__ import annotations

from math import copysign
from typing import TYPE_CHECKING, Final, NoReturn

from orbit_net.compiler.frontend.tokens import integer_value, is_identifier, is_number, is_string, string_value
from orbit_net.compiler.frontend.tree import Reference

if TYPE_CHECKING:
    from orbit_net.compiler.frontend.tokens import Tokens

__all__ = ["Cursor", "ParseError"]

_MAX_NAME: Final = 1024
"""Characters of a dotted name. Full names repeat those of their scopes, so they need a bound."""


class ParseError(Exception):
    """An error at the token ``at``."""

    def __init__(self, text: str, at: int) -> None:
        super().__init__(text)
        self.at = at


class Cursor:
    """Reads tokens from ``index`` on. Methods that expect something raise :class:`ParseError` without advancing."""

    def __init__(self, tokens: Tokens, index: int = 0) -> None:
        self._texts = tokens.texts
        self.index = index
        self.token = self._texts[index]

    def advance(self) -> str:
        """Return the current token and move on, except at the end."""
        token = self.token
        if token:
            self.index += 1
            self.token = self._texts[self.index]
        return token

    def peek(self, distance: int = 1) -> str:
        """Return a later token."""
        return self._texts[min(self.index + distance, len(self._texts) - 1)]

    def accept(self, token: str) -> bool:
        """Consume a token if it is the current one."""
        return self.token == token and bool(self.advance())

    def expect(self, token: str) -> None:
        """Consume a token that must be the current one."""
        if not self.accept(token):
            self.expected(f'"{token}"')

    def expected(self, what: str) -> NoReturn:
        """Raise an error that says what should be here."""
        found = self.token[:40] if is_string(self.token) else f'"{self.token[:40]}"'
        raise ParseError(f"expected {what}, found {found if self.token else 'the end of the file'}", self.index)

    def identifier(self, what: str) -> str:
        """Consume a name without dots."""
        if not is_identifier(self.token):
            self.expected(what)
        if len(self.token) > _MAX_NAME:
            raise ParseError(f"the name is longer than {_MAX_NAME} characters", self.index)
        return self.advance()

    def dotted(self, what: str, *, absolute: bool = True) -> Reference:
        """Consume a name with dots; if ``absolute``, it may start with one."""
        at = self.index
        parts = [""] if absolute and self.accept(".") else []
        parts.append(self.identifier(what))
        while self.accept("."):
            parts.append(self.identifier(what))
        name = ".".join(parts)
        if len(name) > _MAX_NAME:
            raise ParseError(f"the name is longer than {_MAX_NAME} characters", at)
        return Reference(name, at)

    def integer(self, what: str, allowed: range) -> int:
        """Consume an integer, with a minus sign if ``allowed`` has negative ones."""
        at = self.index
        sign = -1 if allowed.start < 0 and self.accept("-") else 1
        value = integer_value(self.token)
        if value is None:
            self.expected(what)
        self.advance()
        if sign * value not in allowed:
            raise ParseError(f"{what} must be from {allowed.start} to {allowed.stop - 1}", at)
        return sign * value

    def floating(self, what: str, *, text_format: bool = False) -> float:
        """Consume a number, ``inf`` or ``nan``. The text format has more spellings of those, and no other bases."""
        sign = -1.0 if self.accept("-") else 1.0
        token = self.token.lower() if text_format else self.token
        if token[:1] == "0" and token[1:2].isalnum() and token[1] not in "eE":
            value = integer_value(token)
            if text_format or value is None or value >= 2**64:
                self.expected(what)
            token = str(value)
        elif not is_number(token) and token not in ("inf", "nan") and not (text_format and token == "infinity"):
            self.expected(what)
        self.advance()
        return copysign(float(token), sign) if text_format else sign * float(token)

    def string(self, what: str) -> bytes:
        """Consume adjacent string literals."""
        if not is_string(self.token):
            self.expected(what)
        parts = []
        while is_string(self.token):
            parts.append(string_value(self.advance()))
        return b"".join(parts)

    def text(self, what: str) -> str:
        """Consume adjacent string literals that are valid UTF-8."""
        at = self.index
        try:
            return self.string(what).decode()
        except UnicodeDecodeError:
            raise ParseError(f"{what} is not valid UTF-8", at) from None

    def skip_block(self) -> None:
        """Consume everything up to the ``}`` that matches the current ``{``."""
        depth = 0
        while True:
            token = self.advance()
            depth += (token == "{") - (token == "}")
            if not token:
                self.expected('"}"')
            if not depth:
                return
