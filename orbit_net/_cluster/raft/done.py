"""The result of what is done at once, for those who await it."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Generator


class Done:
    """Awaiting it returns None at once: it never yields to other tasks and cannot be cancelled. Nobody has to."""

    __slots__ = ()

    def __await__(self) -> Generator[None, None, None]:
        yield from ()

    def __repr__(self) -> str:
        return "<Done>"
