"""A transaction as its owner has it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol
from uuid import uuid4

from orbit_net._base.deprecation import renamed_keywords
from orbit_net._base.public import set_module
from orbit_net._cluster.transactions.core.messages import TransactionOperation
from orbit_net.errors import OrbitError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._cluster.transactions.core.messages import TransactionState
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference


class _Coordinator(Protocol):
    async def add_operation(self, transaction_id: TransactionId, operation: TransactionOperation) -> None: ...

    async def read(self, transaction_id: TransactionId, actor: AddressableReference) -> Any: ...


@set_module("orbit_net.transactions")
class OpenTransaction:
    """A transaction that collects operations.

    Once its block was left well ``state`` is how it ended, and ``states`` what participants were asked for, as JSON.
    """

    def __init__(self, coordinator: _Coordinator, identity: TransactionId) -> None:
        self.id = identity
        self.state: TransactionState | None = None
        self.states: Mapping[AddressableReference, str] = {}
        self._coordinator = coordinator
        self._failed_read: OrbitError | None = None

    @renamed_keywords(target="target_actor", data="operation_data", compensation="compensation_data")
    async def add_operation(
        self,
        target_actor: AddressableReference,
        operation_type: str,
        operation_data: Any = None,
        *,
        compensation_data: Any = None,
    ) -> TransactionOperation:
        """Add an operation with an id of its own, and return it. Raises as the coordinator's method does."""
        operation = TransactionOperation(str(uuid4()), target_actor, operation_type, operation_data, compensation_data)
        await self._coordinator.add_operation(self.id, operation)
        return operation

    async def read(self, actor: AddressableReference) -> Any:
        """Return the state of an actor, which is still the same when the transaction commits; or it does not commit.

        What this transaction is going to do is not in it. Raises as the coordinator's method does.
        """
        try:
            return await self._coordinator.read(self.id, actor)
        except OrbitError as error:
            self._failed_read = error  # for attempts(), which must not retry other errors of the block
            raise

    def __repr__(self) -> str:
        return f"<OpenTransaction {self.id}>"
