"""The program of the nodes: accounts that list the operations applied to them. It also runs on the last release."""

from orbit_net.errors import TransactionAborted
from orbit_net.model import AddressableReference, key_of
from orbit_net.node import OrbitNode

WITHIN = 2.0
"""Seconds for the attempts of one transaction."""


class Book:
    def initial(self, actor):
        return []

    def apply(self, state, operation):
        return [*state, operation.operation_data]


class Clerk:
    def __init__(self, node):
        self._coordinator = node.transactions.coordinator

    async def enter(self, accounts: list, number: int) -> str:
        """Append a number to all accounts atomically; return the reason if that fails."""
        try:
            await self._coordinator.transact([(book(account), "enter", number) for account in accounts], within=WITHIN)
        except TransactionAborted as error:
            return str(error)
        return ""

    async def read(self, account: str | int) -> list | str:
        """Return the numbers in an account, or why it is refused."""
        try:
            return (await self._coordinator.snapshot([book(account)], within=WITHIN))[book(account)]
        except TransactionAborted as error:
            return str(error)


def book(account):
    return AddressableReference("Book", key_of(account))


def equip(node):
    node.register(Clerk, factory=lambda reference: Clerk(node))
    node.register_participant("Book", Book())
    return node


def new_node(config):
    return equip(OrbitNode(config))
