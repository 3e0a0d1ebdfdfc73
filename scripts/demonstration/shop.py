"""The application of the demo's nodes: ``orbit-net serve shop:application --config a.toml``.

Carts and accounts are durable actors. Each is hosted on one node at a time, and its state outlives that node.
"""

from dataclasses import dataclass

from orbit_net.actors import Actor, transactional
from orbit_net.errors import InvocationFailed
from orbit_net.node import NodeConfig

INITIAL = 100
"""The opening balance of each account."""


@dataclass
class Contents:
    """The state of a cart."""

    items: int = 0


@dataclass
class Funds:
    """The state of an account."""

    money: int = INITIAL


class Cart(Actor[Contents]):
    """A shopping cart."""

    host = ""

    async def add(self) -> str:
        """Add an item, and return the name of the node."""
        self.state.items += 1
        return self.host

    async def count(self) -> int:
        """Return the number of items."""
        return self.state.items


class Account(Actor[Funds]):
    """A bank account."""

    host = ""

    async def deposit(self, amount: int) -> None:
        """Add an amount."""
        self.state.money += amount

    @transactional
    async def pay(self, to: str, amount: int) -> None:
        """Move an amount to another account, atomically."""
        if amount > self.state.money:
            raise InvocationFailed("insufficient funds")
        self.state.money -= amount
        await self.actor(Account, to).deposit(amount)

    async def statement(self) -> tuple[int, str]:
        """Return the balance, and the name of the node."""
        return self.state.money, self.host


def application(config: NodeConfig) -> list[type]:
    """Return the actor classes. They know their node only so that the demo can show where they run."""
    Cart.host = Account.host = config.node.name
    return [Cart, Account]
