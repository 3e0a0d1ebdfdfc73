"""A node of the demo: ``python bank.py NAME LOOP``, with the nodes' addresses in ``peers.json``."""

import json
import sys
from dataclasses import dataclass

import anyio

from orbit_net.actors import Actor, transactional
from orbit_net.errors import InvocationFailed
from orbit_net.node import EmbeddedNode

INITIAL = 10_000
"""The opening balance of each account. The load cannot use it up."""


@dataclass
class Funds:
    """The state of an account."""

    balance: int = INITIAL


class Account(Actor[Funds]):
    """A customer's account."""

    async def deposit(self, amount: int) -> None:
        """Add an amount."""
        self.state.balance += amount

    @transactional
    async def pay(self, payment: str, payee: str, amount: int) -> None:
        """Move an amount to another account, and count that in the receipt with the ID ``payment``."""
        if amount > self.state.balance:
            raise InvocationFailed("insufficient funds")
        self.state.balance -= amount
        await self.actor(Account, payee).deposit(amount)
        await self.actor(Receipt, payment).count()


@dataclass
class Applied:
    """The state of a receipt."""

    times: int = 0


class Receipt(Actor[Applied]):
    """How often a payment was applied, for the audit. It does not prevent a repetition: the idempotency key does."""

    async def count(self) -> None:
        """Count the payment once more."""
        self.state.times += 1


async def main(name: str) -> None:
    """Run a node until SIGTERM."""
    peers = json.loads(await anyio.Path("peers.json").read_text("utf-8"))
    async with EmbeddedNode(name, peers, data=name, actors=[Account, Receipt]) as node:
        await node.run()


if __name__ == "__main__":
    anyio.run(main, sys.argv[1], backend=sys.argv[2])
