"""The operations of a transaction as a program gives them: one by one, in a block or a function."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._base.public import set_module
from orbit_net._transports.transactions.core.messages import TransactionOperation, TransactionState
from orbit_net._transports.transactions.transaction_id import random_uuid
from orbit_net.errors import OrbitError

if TYPE_CHECKING:
    from collections.abc import Coroutine, Mapping

    from orbit_net._transports.transactions.attempt import Attempt
    from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference


@set_module("orbit_net.transactions")
class OpenTransaction:
    """A transaction in progress, which collects operations until its function or its ``async with`` block ends.

    After a commit, ``states`` maps actors to the JSON text that they have sent with their votes: the result of a
    :class:`PostgresParticipant`'s ``apply``, or the state that an operation has asked to read.
    """

    def __init__(self, engine: CoordinatorEngine, identity: TransactionId, attempt: Attempt) -> None:
        self.id = identity
        self.state: TransactionState | None = None
        """The outcome once the transaction has committed, and otherwise None."""
        self.states: Mapping[AddressableReference, str] = {}
        self._engine = engine
        self._attempt = attempt

    def add_operation(
        self,
        target_actor: AddressableReference,
        operation_type: str,
        operation_data: Any = None,
        *,
        compensation_data: Any = None,
    ) -> Coroutine[Any, Any, TransactionOperation]:
        """Add an operation under a new ID, and return it. Raises like :meth:`TransactionCoordinator.add_operation`.

        Await the call. If it is still pending at the commit, the transaction aborts with :class:`ConfigurationError`.

        Args:
            target_actor: The participant.
            operation_type: The name of the operation, as the actor's type defines it.
            operation_data: Its argument, a JSON value.
            compensation_data: A JSON description of how to undo it after a commit.
        """
        operation = TransactionOperation(random_uuid(), target_actor, operation_type, operation_data, compensation_data)
        self._attempt.unadded += 1
        return self._add(operation)

    async def _add(self, operation: TransactionOperation) -> TransactionOperation:
        try:
            await self._engine.add_operation(self.id, operation)
        finally:
            self._attempt.unadded -= 1
        return operation

    async def read(self, actor: AddressableReference) -> Any:
        """Return an actor's committed state. The transaction commits only if that state is still current.

        Read an actor before you change it. Raises like :meth:`TransactionCoordinator.read`.
        """
        try:
            return await self._engine.read(self.id, actor, self._attempt)
        except OrbitError as error:
            self._attempt.failed_reads += (error,)
            raise

    def __repr__(self) -> str:
        return f"<OpenTransaction {self.id}>"
