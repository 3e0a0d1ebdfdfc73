"""The actor classes of the benchmarks, and their calls. A node and a client make them alike."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from uuid import uuid4

from benchmarks.workloads import check
from orbit_net.actors import Actor, transactional
from orbit_net.errors import InvocationFailed

from .store import ACCOUNTS, BALANCE, OPENING

STORED = len(ACCOUNTS)
"""The number of actors that a scan reads."""
_BATCH = 100
Call = Callable[[int], Awaitable[object]]
"""Gets the number of its caller."""


@dataclass
class Purse:
    balance: int = BALANCE


class Wallet(Actor[Purse]):
    async def balance(self) -> int:
        return self.state.balance

    async def deposit(self, amount: int) -> int:
        self.state.balance += amount
        return self.state.balance

    async def deposit_later(self, amount: int) -> None:
        self.set_reminder("deposit", self._deposit, amount, after=0)

    @transactional
    async def _deposit(self, amount: int) -> None:
        self.state.balance += amount

    @transactional
    async def pay(self, payees: list[str], amount: int) -> None:
        if amount * len(payees) > self.state.balance:
            raise InvocationFailed("not enough money")
        for payee in payees:
            self.state.balance -= amount
            await self.actor(Wallet, payee).deposit(amount)


@dataclass
class Item:
    id: int
    name: str
    price: float
    tags: list[str]
    is_open: bool


_ITEMS = [Item(n, f"item {n}", n * 1.5, ["x", "y"], n % 2 == 0) for n in range(1_000)]


@dataclass
class Listing:
    items: list[Item] = field(default_factory=list)
    changes: int = 0


class Catalog(Actor[Listing]):
    async def fill(self, items: list[Item]) -> None:
        self.state.items = items

    async def change(self) -> None:
        self.state.changes += 1

    async def items(self) -> list[Item]:
        return self.state.items


ACTORS = [Wallet, Catalog]


async def fill(cluster: Any) -> None:
    """Store the states that the calls read."""
    await cluster.actor(Catalog, "one").fill(_ITEMS)
    await open_accounts(cluster)


async def open_accounts(cluster: Any) -> None:
    """Store a wallet for each account."""
    for first in range(0, STORED, _BATCH):
        await cluster.actor(Wallet, "bank").pay(ACCOUNTS[first : first + _BATCH], OPENING - BALANCE)


def calls_through(cluster: Any) -> dict[str, Call]:
    """Return the calls through a node or an async client."""

    def pay(caller: int, payees: list[str] | None = None, **options: Any) -> Awaitable[object]:
        return cluster.actor(Wallet, f"payer-{caller}", **options).pay(payees or [f"payee-{caller}"], 1)

    async def read(caller: int) -> None:
        check(await cluster.actor(Wallet, f"stored-{caller}").balance(), BALANCE + 1)

    async def read_items(_: int) -> None:
        check(len(await cluster.actor(Catalog, "one").items()), len(_ITEMS))

    async def scan(_: int) -> None:
        total = sum([purse.balance async for _, purse in cluster.scan(Wallet, prefix="stored-")])
        check(total, STORED * (BALANCE + 1))

    async def remind_and_watch(caller: int) -> None:
        wallet = cluster.actor(Wallet, key := f"reminded-{caller}.")
        expected = await wallet.balance() + 1
        await wallet.deposit_later(1)
        async for _, purse in cluster.watch(Wallet, prefix=key):
            if purse.balance == expected:
                return

    return {
        "pay": pay,
        "keyed": lambda caller: pay(caller, idempotency_key=uuid4().hex),
        "hot": partial(pay, payees=["hot"]),
        "hundred": partial(pay, payees=[f"payee-{n}" for n in range(100)]),
        "read": read,
        "change items": lambda _: cluster.actor(Catalog, "one").change(),
        "read items": read_items,
        "scan": scan,
        "remind": remind_and_watch,
    }


def blocking_calls_through(cluster: Any) -> dict[str, Callable[[int], object]]:
    """Return the calls through a blocking client."""

    def scan(_: int) -> None:
        check(sum(purse.balance for _, purse in cluster.scan(Wallet, prefix="stored-")), STORED * (BALANCE + 1))

    return {
        "pay": lambda caller: cluster.actor(Wallet, f"payer-{caller}").pay([f"payee-{caller}"], 1),
        "read items": lambda _: check(len(cluster.actor(Catalog, "one").items()), len(_ITEMS)),
        "scan": scan,
    }
