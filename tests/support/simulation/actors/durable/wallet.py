"""The durable actor of the simulation."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field

import anyio

from orbit_net.actors import Actor, reentrant, transactional
from orbit_net.errors import InvocationFailed

__all__ = ["DECLINED", "Wallet"]

DECLINED = "declined"


@dataclass
class Entries:
    """Pairs of an operation's number and an amount. A reminder's entry has the negated number."""

    entries: list[tuple[int, int]] = field(default_factory=list)


class Wallet(Actor[Entries]):
    """Each method gets the ``number`` of a client's operation. None checks for duplicates: the runtime must."""

    async def deposit(self, number: int, seconds: float, amount: int = 0) -> int:
        """Append an entry, and return its position."""
        self.state.entries.append((number, amount))
        await anyio.sleep(seconds)
        return len(self.state.entries)

    async def decline(self, number: int, seconds: float) -> None:
        """Append an entry, and fail."""
        await self.deposit(number, seconds)
        raise InvocationFailed(DECLINED)

    async def read(self) -> list[int]:
        """Return the numbers of all entries."""
        return [number for number, _ in self.state.entries]

    @reentrant
    async def peek(self) -> list[int]:
        """Read without waiting."""
        return await self.read()

    @transactional
    async def pay(self, number: int, seconds: float, payees: list[str], declined: bool = False) -> int:
        """Pay 1 to each payee. With ``declined``, a last call fails and its error is ignored."""
        for payee in payees:
            await self.actor(Wallet, payee).deposit(number, 0, 1)
        if declined:
            with suppress(InvocationFailed):
                await self.actor(Wallet, payees[0]).decline(number, 0)
        return await self.deposit(number, seconds, -len(payees))

    async def relay(self, number: int, seconds: float, payee: str) -> int:
        """Append an entry here and in another wallet, without a transaction."""
        await self.actor(Wallet, payee).deposit(number, 0)
        return await self.deposit(number, seconds)

    async def plan(self, number: int, seconds: float) -> int:
        """Append an entry, and another one from a reminder."""
        self.set_reminder(str(number), self.deposit, -number, 0, after=1 + seconds)
        return await self.deposit(number, 0)
