"""A node of the demo: ``python bank.py NAME LOOP``, with the nodes' addresses in ``peers.json``."""

import json
import sys

import anyio

from orbit_net.errors import TransactionAborted, TransactionRefused
from orbit_net.model import AddressableReference
from orbit_net.node import EmbeddedNode
from orbit_net.proto.orbit.shared import InvocationRequestProto
from orbit_net.transactions import TransactionOperation

INITIAL = 10_000
"""The opening balance of each account. The load cannot use it up."""


class Account:
    """A balance."""

    def initial(self, actor: AddressableReference) -> int:
        """Return the opening balance."""
        return INITIAL

    def apply(self, state: int, operation: TransactionOperation) -> int:
        """Return the balance after a change."""
        balance = state + int(operation.operation_data)
        if balance < 0:
            raise TransactionRefused("insufficient funds")
        return balance


class Payment:
    """How often a payment was applied, for the audit. It does not prevent a repetition: the idempotency key does."""

    def initial(self, actor: AddressableReference) -> int:
        """Return the count of a payment that was never applied."""
        return 0

    def apply(self, state: int, operation: TransactionOperation) -> int:
        """Count the payment once more."""
        return state + 1


class Bank:
    """A node whose participants have no ``hosts``, so that Raft replicates them, and the methods for its clients."""

    def __init__(self, name: str, peers: dict[str, str]) -> None:
        self.node = EmbeddedNode(
            name, peers, data=name, participants={"Account": Account(), "Payment": Payment()}, invoke=self._invoke
        )

    async def _invoke(self, request: InvocationRequestProto) -> str:
        arguments = json.loads(request.arguments)
        if request.method == "pay":
            return json.dumps(await self._pay(*arguments))
        return json.dumps(await self._read(*arguments))

    async def _pay(self, payment: str, payer: str, payee: str, amount: int) -> str | None:
        """Move an amount, once for each ID ``payment``. Return the reason if it is rejected."""
        operations = [
            (AddressableReference.of("Account", payer), "change", -amount),
            (AddressableReference.of("Account", payee), "change", amount),
            (AddressableReference.of("Payment", payment), "count", None),
        ]
        try:
            await self.node.transactions.coordinator.transact(operations, idempotency_key=payment)
        except TransactionAborted as error:
            if error.refusal is None:
                raise
            return error.refusal
        return None

    async def _read(self, actor_type: str, keys: list[str]) -> dict[str, int]:
        """Return the states of actors, from this node's replica."""
        actors = {key: AddressableReference.of(actor_type, key) for key in keys}
        states = await self.node.transactions.coordinator.snapshot(actors.values())
        return {key: states[actor] for key, actor in actors.items()}


async def main(name: str) -> None:
    """Run a node until SIGTERM."""
    peers = json.loads(await anyio.Path("peers.json").read_text("utf-8"))
    async with Bank(name, peers).node as node:
        await node.run()


if __name__ == "__main__":
    anyio.run(main, sys.argv[1], backend=sys.argv[2])
