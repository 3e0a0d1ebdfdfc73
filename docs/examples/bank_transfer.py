"""A bank on two nodes: money moves between accounts on both, or not at all.

Both nodes run in this process here, and talk over loopback. Their votes and decisions are on disk, in a folder.
"""

import tempfile
from contextlib import AsyncExitStack
from typing import Any

import anyio

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import TransactionAborted, TransactionRefused
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.server import Server
from orbit_net.transactions import TransactionNode, TransactionOperation


class Account:
    """A transaction participant: a pure function from one state to the next."""

    def initial(self, actor: AddressableReference) -> dict[str, int]:
        """Return the state of a new account."""
        return {"balance": 100}

    def apply(self, state: dict[str, int], operation: TransactionOperation) -> dict[str, int]:
        """Return the state after an operation, or raise to abort the transaction."""
        if operation.operation_type not in ("credit", "debit"):
            raise TransactionRefused(f"unknown operation {operation.operation_type}")
        amount = operation.operation_data["amount"]
        balance = state["balance"] + (amount if operation.operation_type == "credit" else -amount)
        if balance < 0:
            raise TransactionRefused("not enough money")
        return {"balance": balance}


ALICE = AddressableReference("Savings", StringKey("alice"))
BOB = AddressableReference("Current", StringKey("bob"))


async def transfer(node: TransactionNode, source: Any, target: Any, amount: int) -> None:
    """Move money, or raise."""
    await node.coordinator.transact([(source, "debit", {"amount": amount}), (target, "credit", {"amount": amount})])


async def main() -> None:
    """Start a node for each type of account, and transfer."""
    resolver = StaticNodeResolver([])
    nodes: dict[str, TransactionNode] = {}
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        for name, actor_type in (("north", "Savings"), ("south", "Current")):
            node = TransactionNode(NodeId(name), resolver, directory=f"{folder}/{name}")
            node.register(actor_type, Account())
            nodes[name] = await stack.enter_async_context(node)
            server = await stack.enter_async_context(Server([node.service]))
            [target] = await server.listen("127.0.0.1:0")
            host, _, port = target.rpartition(":")
            resolver.add(NodeInfo(NodeId(name), host, int(port), NodeCapabilities((actor_type,))))

        await transfer(nodes["north"], ALICE, BOB, 30)
        try:
            await transfer(nodes["south"], ALICE, BOB, 1_000)
        except TransactionAborted as error:
            print("aborted:", error)
        print("alice has", nodes["north"].state(ALICE)["balance"])
        print("bob has", nodes["south"].state(BOB)["balance"])


anyio.run(main)
