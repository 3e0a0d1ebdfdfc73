"""The application of ``tests/orbit_node/node/test_processes.py``: ``orbit-net serve support.bank_node:new_node``."""

from orbit_net.errors import TransactionRefused
from orbit_net.model import AddressableReference, key_of
from orbit_net.node import OrbitNode

INITIAL = 100


class Counter:
    def __init__(self, reference):
        self.count = 0

    async def add(self, number: int) -> int:
        self.count += number
        return self.count


class Purse:
    """Money that takes part in transactions."""

    def initial(self, actor):
        return INITIAL

    def apply(self, state, operation):
        if state + operation.operation_data < 0:
            raise TransactionRefused("there is not so much")
        return state + operation.operation_data


class Teller:
    """Moves money between purses, wherever they are."""

    def __init__(self, node):
        self._coordinator = node.transactions.coordinator

    async def transfer(self, giver: str, taker: str, amount: int) -> str:
        """Move an amount, in as many attempts as it takes."""
        await self._coordinator.transact([(purse(giver), "change", -amount), (purse(taker), "change", amount)])
        return "done"

    async def balances(self, names: list[str]) -> dict[str, int]:
        """Return a consistent snapshot of the balances."""
        found = await self._coordinator.snapshot([purse(name) for name in names])
        return {str(reference.key): balance for reference, balance in found.items()}


def purse(name):
    """Return the name of a purse."""
    return AddressableReference("Purse", key_of(name))


def new_node(config):
    node = OrbitNode(config)
    node.register(Counter)
    node.register(Teller, factory=lambda reference: Teller(node))
    node.register_participant("Purse", Purse())
    return node
