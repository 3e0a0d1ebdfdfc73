"""Bank accounts with a transfer history, and the bank's gRPC service and stub."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from grpclib.const import Cardinality, Handler

from orbit_net.client import Stub
from orbit_net.errors import TransactionAborted, TransactionRefused
from orbit_net.model import AddressableReference, StringKey
from orbit_net.server import Service
from orbit_net.transactions import OpenTransaction, TransactionNode, TransactionOperation

INITIAL = 1_000
_TRANSFER, _INSIST, _STATES, _ARM, _OPEN = (
    f"/orbit.example.Bank/{name}" for name in ("Transfer", "Insist", "States", "Arm", "Open")
)


def account(node: str, number: int) -> AddressableReference:
    """Return a reference to an account. Its actor type determines its node."""
    return AddressableReference(f"Account-{node}", StringKey(str(number)))


class BankAccount:
    """A non-negative balance with the history of its transfers."""

    def initial(self, actor: AddressableReference) -> dict[str, Any]:
        return {"balance": INITIAL, "transfers": []}

    def apply(self, state: dict[str, Any], operation: TransactionOperation) -> dict[str, Any]:
        """Credit or debit."""
        data = operation.operation_data
        amount = data["amount"] * (1 if operation.operation_type == "credit" else -1)
        if state["balance"] + amount < 0:
            raise TransactionRefused("not enough money")
        transfers = [*state["transfers"], data["transfer"]]
        return {"balance": state["balance"] + amount, "transfers": transfers}


async def move(node: TransactionNode, transfer: str, moves: list[tuple[AddressableReference, int]]) -> str:
    """Change several accounts by one transaction; return COMMITTED, COMMITTING or ABORTED."""
    try:
        async with node.coordinator.transaction() as transaction:
            await _add(transaction, transfer, moves)
    except TransactionAborted:
        return "ABORTED"
    assert transaction.state is not None
    return transaction.state.kind.name


async def insist(node: TransactionNode, transfer: str, moves: list[tuple[AddressableReference, int]]) -> int:
    """Retry :func:`move` on conflicts; return the number of attempts, or 0 if it is rejected."""
    attempts: list[OpenTransaction] = []

    async def work(transaction: OpenTransaction) -> None:
        attempts.append(transaction)
        await _add(transaction, transfer, moves)

    try:
        await node.coordinator.transact(work)
    except TransactionAborted:
        return 0
    return len(attempts)


async def _add(transaction: OpenTransaction, transfer: str, moves: list[tuple[AddressableReference, int]]) -> None:
    for target, amount in moves:
        kind = "credit" if amount > 0 else "debit"
        await transaction.add_operation(target, kind, {"amount": abs(amount), "transfer": transfer})


class BankService(Service):
    """A node's client-facing service. ``arm`` sets its crash point."""

    def __init__(self, name: str, node: TransactionNode, accounts: int, arm: Callable[[str], None]) -> None:
        self._name, self._node, self._accounts, self._arm = name, node, accounts, arm

    async def transfer(self, request: dict[str, Any]) -> str:
        moves = [(account(*name), amount) for name, amount in request["moves"]]
        return await move(self._node, request["transfer"], moves)

    async def insist(self, request: dict[str, Any]) -> int:
        """Transfer money, retrying on conflicts."""
        moves = [(account(*name), amount) for name, amount in request["moves"]]
        return await insist(self._node, request["transfer"], moves)

    async def states(self, request: Any) -> dict[str, Any]:
        """Return the state of each account of this node."""
        return {
            f"{self._name}/{number}": self._node.state(account(self._name, number)) for number in range(self._accounts)
        }

    async def arm(self, request: str) -> str:
        """Set the node's crash point."""
        self._arm(request)
        return request

    async def open(self, request: Any) -> int:
        """Return the number of unfinished transactions on the node."""
        return self._node.participants.in_doubt + self._node.coordinator.under_way

    def __mapping__(self) -> dict[str, Handler]:
        methods = {
            _TRANSFER: self.transfer,
            _INSIST: self.insist,
            _STATES: self.states,
            _ARM: self.arm,
            _OPEN: self.open,
        }
        return {
            path: Handler(self._unary_unary(method), Cardinality.UNARY_UNARY, dict, dict)
            for path, method in methods.items()
        }


class BankStub(Stub):
    """Calls a :class:`BankService`."""

    async def transfer(self, transfer: str, moves: list[tuple[tuple[str, int], int]], *, timeout: float) -> str:
        return await self._unary_unary(_TRANSFER, {"transfer": transfer, "moves": moves}, dict, timeout=timeout)  # type: ignore[return-value]

    async def insist(self, transfer: str, moves: list[tuple[tuple[str, int], int]], *, timeout: float) -> int:
        """Transfer money, retrying on conflicts."""
        return await self._unary_unary(_INSIST, {"transfer": transfer, "moves": moves}, dict, timeout=timeout)  # type: ignore[return-value]

    async def states(self, *, timeout: float) -> dict[str, Any]:
        return await self._unary_unary(_STATES, None, dict, timeout=timeout)

    async def arm(self, moment: str, *, timeout: float) -> None:
        """Set the node's crash point."""
        await self._unary_unary(_ARM, moment, dict, timeout=timeout)

    async def open(self, *, timeout: float) -> int:
        """Return the number of unfinished transactions on the node."""
        return await self._unary_unary(_OPEN, None, dict, timeout=timeout)  # type: ignore[return-value]
