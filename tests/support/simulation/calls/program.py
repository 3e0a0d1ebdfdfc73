"""The simulated program's actor. Its state lists the tokens of the calls and reminders that have changed it."""

from dataclasses import dataclass, field
from datetime import UTC, datetime

import anyio

from orbit_net.actors import Actor, index, transactional
from orbit_net.errors import InvocationFailed

__all__ = ["Book", "Ledger", "Refused"]


@dataclass
class Book:
    tokens: list[str] = field(default_factory=list)
    size: int = 0
    """The number of tokens, for queries."""
    is_odd: bool = False

    def add(self, token: str) -> None:
        self.tokens.append(token)
        self.size = len(self.tokens)
        self.is_odd = self.size % 2 == 1


class Refused(InvocationFailed):
    """Its reason lists the tokens that the method has seen."""


@index("size")
@index("is_odd", "size")
class Ledger(Actor[Book]):
    """Each method returns what it has seen, by key. ``on_turn`` is called with that in each turn."""

    def __init__(self, on_turn):
        self._on_turn = on_turn

    async def read(self) -> dict[str, list[str]]:
        self._on_turn(None)
        return {self.key: list(self.state.tokens)}

    async def append(self, token: str) -> dict[str, list[str]]:
        seen = await self.read()
        self.state.add(token)
        return seen

    async def refuse(self, token: str) -> None:
        raise Refused(" ".join((await self.append(token))[self.key]))

    @transactional
    async def append_both(self, token: str, other: str) -> dict[str, list[str]]:
        return await self.append(token) | await self.actor(Ledger, other).append(token)

    async def plan(self, token: str, at: float, other: str, seconds: float) -> dict[str, list[str]]:
        """Have a reminder append a further token: after ``seconds``, or else together with ``other``."""
        method, argument = (self._wait, seconds) if seconds else (self._append_both, other)
        self.set_reminder(token, method, f"after-{token}", argument, at=datetime.fromtimestamp(at, UTC))
        return await self.append(token)

    async def _wait(self, token: str, seconds: float) -> None:
        self._on_turn((self.key, list(self.state.tokens)))
        await anyio.sleep(seconds)
        self.state.add(token)

    @transactional
    async def _append_both(self, token: str, other: str) -> None:
        await self.append_both(token, other)
