"""What a method of an actor takes: found out once, from its signature, and then compared with each call."""

from __future__ import annotations

import inspect
from contextlib import suppress
from inspect import Parameter
from math import inf
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping


_KEPT: Final = "__orbit_parameters__"

_NAMED: Final = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
_PLACED: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)


class MethodParameters:
    """An ``async def`` of an actor's class; its ``signature`` has self."""

    __slots__ = ("_known", "_least", "_most", "_needed", "function", "signature")

    def __init__(self, function: Callable[..., Any]) -> None:
        self.signature = inspect.signature(function)
        self.function = function
        parameters = list(self.signature.parameters.values())[1:]
        placed = [one for one in parameters if one.kind in _PLACED]
        named = [one for one in parameters if one.kind in _NAMED]
        kinds = {one.kind for one in self.signature.parameters.values()}
        self._least = sum(one.default is one.empty for one in placed)
        self._most = inf if Parameter.VAR_POSITIONAL in kinds else len(placed)
        if any(one.kind is Parameter.KEYWORD_ONLY and one.default is one.empty for one in parameters):
            self._most = -1  # nothing fits by position alone
        self._needed = {one.name for one in (*placed, *named) if one.default is one.empty}
        self._known = {one.name for one in named}

    @classmethod
    def of(cls, function: Any) -> MethodParameters | None:
        """Return that of a function, which keeps it; None for what is no ``async def``."""
        # The function itself: a table would keep the classes of all that it has seen. A decorator copies what a
        # function has to the one that it makes of it, so whose it is has to be looked at.
        kept: MethodParameters | None = getattr(function, _KEPT, None)
        if kept is not None and kept.function is function:
            return kept
        if not inspect.iscoroutinefunction(function):
            return None
        made = cls(function)
        with suppress(AttributeError, TypeError):  # an object that is called like a function, and takes no attributes
            setattr(function, _KEPT, made)
        return made

    def has(self, named: Mapping[str, Any]) -> bool:
        """Whether arguments by name are all that a call needs, each for a parameter of its name."""
        return self._needed <= named.keys() <= self._known

    def check(self, positional: Collection[Any], named: Mapping[str, Any]) -> None:
        """Raise :class:`TypeError` for arguments that do not fit; those of a call are all of one kind."""
        if named:
            if self.has(named):
                return
        elif self._least <= len(positional) <= self._most:
            return
        # It may still fit, by ``**named`` for instance. Otherwise this knows what is wrong.
        self.signature.bind(None, *positional, **named)

    def __repr__(self) -> str:
        return f"<MethodParameters of {self.function.__qualname__}{self.signature}>"
