"""The protobuf compiler's ``CompileError``, and the diagnostics with source locations that it carries."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_net._base.log.escape import printable
from orbit_net._base.public import set_module
from orbit_net.errors import OrbitError

__all__ = ["CompileError", "Mistake"]


@dataclass(frozen=True, slots=True)
class Mistake:
    """What is wrong, and where; its text is one line: ``file:line:column: what``, as far as that is known."""

    text: str
    file: str = ""
    line: int = 0  # from 1; 0 where nobody knows
    column: int = 0  # likewise

    def __str__(self) -> str:
        place = ":".join([self.file, *(str(number) for number in (self.line, self.column) if number)])
        return printable(": ".join(filter(None, [place, " ".join(self.text.splitlines())])))


@set_module("orbit_net.compiler")
class CompileError(OrbitError):
    """Code generation failed because of an invalid ``.proto`` file or option. Nothing was written.

    ``mistakes`` holds the diagnostics; the message has one line for each.
    """

    def __init__(self, *mistakes: Mistake | str) -> None:
        self.mistakes = tuple(mistake if isinstance(mistake, Mistake) else Mistake(mistake) for mistake in mistakes)
        super().__init__("\n".join(map(str, self.mistakes)))

    def __str__(self) -> str:
        return "\n".join(map(str, self.mistakes))
