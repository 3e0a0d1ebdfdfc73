"""Those who use the shop all the time, and what becomes of their calls."""

from __future__ import annotations

import random
from typing import Final

import anyio

from orbit_net.actors import ClusterClient
from orbit_net.errors import InvocationFailed, OrbitError

from .shop import INITIAL, Account, Cart

CARTS: Final = 30
ACCOUNTS: Final = ("ann", "ben", "cat", "dan", "eve", "fay")
_PAUSE: Final = 0.4
"""Seconds from an answer to the next call of a customer."""
_LONG: Final = 60.0
"""Seconds that a customer waits at most."""


class Customers:
    """One for each cart, and some who pay each other; :meth:`run` and :meth:`pay` are their day."""

    def __init__(self, shop: ClusterClient) -> None:
        self.answered = 0
        """Things that are in a cart, as far as their customers know."""
        self.lost: list[str] = []
        """Why calls had no answer."""
        self.longest = 0.0
        """Seconds of the slowest call; whoever asks may set it back."""
        self.hosts: dict[int, str] = {}
        """The node that has answered for a cart last."""
        self.paid = self.refused = 0
        """Payments that were made, and that were rejected."""
        self.balances = dict.fromkeys(ACCOUNTS, INITIAL)
        """The balance of each account according to the acknowledged payments."""
        self._shop = shop
        self._over = anyio.Event()

    async def run(self) -> None:
        """Call until :meth:`end`."""
        async with anyio.create_task_group() as tasks:
            for cart in range(CARTS):
                tasks.start_soon(self._fill, cart)

    async def _fill(self, cart: int) -> None:
        proxy = self._shop.actor(Cart, cart, timeout=_LONG)
        while not self._over.is_set():
            began = anyio.current_time()
            try:
                self.hosts[cart] = await proxy.add()
                self.answered += 1
            except OrbitError as error:
                self.lost.append(str(error))
            self.longest = max(self.longest, anyio.current_time() - began)
            await self._rest()

    async def pay(self) -> None:
        """Move money between any two accounts, until :meth:`end`."""
        while not self._over.is_set():
            giver, taker = random.sample(ACCOUNTS, 2)
            try:
                await self.transfer(giver, taker, random.randrange(1, 40))
            except OrbitError as error:
                self.lost.append(str(error))
            await self._rest()

    async def transfer(self, giver: str, taker: str, amount: int) -> str:
        """Move an amount between two accounts; return why not, or nothing."""
        try:
            await self._shop.actor(Account, giver, timeout=_LONG).pay(taker, amount)
        except InvocationFailed as error:
            self.refused += 1
            return str(error)
        self.paid += 1
        self.balances[giver] -= amount
        self.balances[taker] += amount
        return ""

    async def accounts(self) -> dict[str, tuple[int, str]]:
        """Return the balance and the node of each account."""
        return {name: await self._shop.actor(Account, name, timeout=_LONG).statement() for name in ACCOUNTS}

    async def items(self) -> int:
        """Return the number of items in all carts."""
        return sum([await self._shop.actor(Cart, cart, timeout=_LONG).count() for cart in range(CARTS)])

    async def _rest(self) -> None:
        with anyio.move_on_after(random.uniform(0.5, 1.5) * _PAUSE):
            await self._over.wait()

    def end(self) -> None:
        """Have them make no further calls."""
        self._over.set()
