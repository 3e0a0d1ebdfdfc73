"""The nodes' program in the wallet scenarios: durable wallets that list the operations applied to them."""

import os
import time
from dataclasses import dataclass, field
from decimal import Decimal
from typing import NamedTuple
from zlib import crc32

from orbit_net.actors import Actor, transactional
from orbit_net.errors import InvocationFailed

INSUFFICIENT = "insufficient funds"


class Entry(NamedTuple):
    """One change of a wallet, by the operation ``number``."""

    number: int
    kind: str
    amount: Decimal


@dataclass
class Purse:
    """The state of a wallet."""

    balance: Decimal = Decimal(0)
    entries: list[Entry] = field(default_factory=list)


class Statement(NamedTuple):
    """A short summary of a wallet: its balance, the count of its entries, and a checksum of their operations."""

    balance: Decimal
    entries: int
    checksum: int

    @classmethod
    def of(cls, entries: list[Entry]) -> "Statement":
        """Summarize some entries."""
        balance = sum((entry.amount for entry in entries), Decimal(0))
        return cls(balance, len(entries), crc32(repr([entry.number for entry in entries]).encode()))


class Wallet(Actor[Purse]):
    """Each operation returns the index of its entry. None detects a repetition: that is the runtime's job."""

    async def deposit(self, number: int, amount: Decimal) -> int:
        """Add money from outside."""
        return await self.enter(number, "deposit", amount)

    async def deposit_slowly(self, number: int, amount: Decimal, seconds: float) -> int:
        """Deposit after holding the event loop, as a computation does."""
        time.sleep(seconds)
        return await self.deposit(number, amount)

    @transactional
    async def pay(self, number: int, to: int, amount: Decimal) -> int:
        """Move money. The credit comes first, so that an overdraft has something to roll back."""
        await self.actor(Wallet, to).enter(number, "credit", amount)
        return await self.enter(number, "debit", -amount)

    async def schedule(self, number: int, to: int, amount: Decimal, delay: float) -> int:
        """Move money from a reminder."""
        self.set_reminder(str(number), self._pay_scheduled, number, to, amount, after=delay)
        return await self.enter(number, "scheduled", Decimal(0))

    @transactional
    async def _pay_scheduled(self, number: int, to: int, amount: Decimal) -> None:
        if amount > self.state.balance:
            await self.enter(number, "declined", Decimal(0))
        else:
            await self.pay(number, to, amount)

    async def enter(self, number: int, kind: str, amount: Decimal) -> int:
        """Change the balance, and fail afterwards if it is negative."""
        self.state.balance += amount
        self.state.entries.append(Entry(number, kind, amount))
        if self.state.balance < 0:
            raise InvocationFailed(INSUFFICIENT)
        return len(self.state.entries) - 1

    async def process(self) -> int:
        """Return the ID of the process that hosts the wallet."""
        return os.getpid()

    async def statement(self) -> Statement:
        """Read the wallet. Unlike the whole state, the result is small enough for a batch."""
        return Statement.of(self.state.entries)

    async def read(self) -> Purse:
        return self.state
