"""The demo's client load, and the results of its calls."""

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
"""Mean seconds between a response and the client's next call."""
_TIMEOUT: Final = 60.0
"""Timeout of a call, in seconds."""


class Workload:
    """Clients that add items to carts (:meth:`fill_carts`) and transfer money (:meth:`pay`)."""

    def __init__(self, shop: ClusterClient) -> None:
        self.acknowledged = 0
        """The number of acknowledged additions to carts."""
        self.errors: list[str] = []
        """The error of each failed call."""
        self.max_latency = 0.0
        """The latency of the slowest call, in seconds. Callers may reset it."""
        self.hosts: dict[int, str] = {}
        """The node that last responded for each cart."""
        self.paid = self.rejected = 0
        """The numbers of committed and rejected payments."""
        self.balances = dict.fromkeys(ACCOUNTS, INITIAL)
        """The balance of each account according to the acknowledged payments."""
        self._shop = shop
        self._stopped = anyio.Event()

    async def fill_carts(self) -> None:
        """Run one client for each cart, until :meth:`stop`."""
        async with anyio.create_task_group() as tasks:
            for cart in range(CARTS):
                tasks.start_soon(self._fill, cart)

    async def _fill(self, cart: int) -> None:
        proxy = self._shop.actor(Cart, cart, timeout=_TIMEOUT)
        while not self._stopped.is_set():
            started = anyio.current_time()
            try:
                self.hosts[cart] = await proxy.add()
                self.acknowledged += 1
            except OrbitError as error:
                self.errors.append(str(error))
            self.max_latency = max(self.max_latency, anyio.current_time() - started)
            await self._pause()

    async def pay(self) -> None:
        """Transfer money between random accounts, until :meth:`stop`."""
        while not self._stopped.is_set():
            payer, payee = random.sample(ACCOUNTS, 2)
            try:
                await self.transfer(payer, payee, random.randrange(1, 40))
            except OrbitError as error:
                self.errors.append(str(error))
            await self._pause()

    async def transfer(self, payer: str, payee: str, amount: int) -> str:
        """Transfer an amount. Return the reason if it is rejected, and otherwise an empty string."""
        try:
            await self._shop.actor(Account, payer, timeout=_TIMEOUT).pay(payee, amount)
        except InvocationFailed as error:
            self.rejected += 1
            return str(error)
        self.paid += 1
        self.balances[payer] -= amount
        self.balances[payee] += amount
        return ""

    async def accounts(self) -> dict[str, tuple[int, str]]:
        """Return the balance and the node of each account."""
        return {name: await self._shop.actor(Account, name, timeout=_TIMEOUT).statement() for name in ACCOUNTS}

    async def items(self) -> int:
        """Return the number of items in all carts."""
        return sum([await self._shop.actor(Cart, cart, timeout=_TIMEOUT).count() for cart in range(CARTS)])

    async def _pause(self) -> None:
        with anyio.move_on_after(random.uniform(0.5, 1.5) * _PAUSE):
            await self._stopped.wait()

    def stop(self) -> None:
        """Stop each client after its current call."""
        self._stopped.set()
