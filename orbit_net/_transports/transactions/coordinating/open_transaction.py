"""The operations of a transaction as a program gives them: one by one in a block, or as a list."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeAlias
from uuid import uuid4

from orbit_net._base.public import set_module
from orbit_net._base.validation import invalid_argument
from orbit_net._transports.transactions.core.messages import TransactionOperation, TransactionState
from orbit_net.errors import OrbitError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
    from orbit_net._transports.transactions.sending.outages import Obstacle
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference

OperationLike: TypeAlias = (
    "tuple[AddressableReference, str, Any] | tuple[AddressableReference, str] | TransactionOperation"
)


def operations_of(given: Iterable[OperationLike]) -> list[TransactionOperation]:
    """Return the operations of ``transact()``, with copies of their data. Raises :class:`ConfigurationError`."""
    if not isinstance(given, Iterable):
        raise invalid_argument("operations", given, "a list of tuples (actor, type, data)", secret=True)
    operations = []
    for index, item in enumerate(given):
        match item:
            case (actor, operation_type, data):
                operations.append(TransactionOperation(str(uuid4()), actor, operation_type, data))
            case (actor, operation_type):
                operations.append(TransactionOperation(str(uuid4()), actor, operation_type))
            case TransactionOperation():
                operations.append(item)
            case _:
                raise invalid_argument(f"operations[{index}]", item, "a tuple (actor, type, data)", secret=True)
    return operations


@dataclass(slots=True)
class RetryState:
    """What ``attempts()`` and the engine share about one open transaction.

    Args:
        failed_read: The error of a read. ``attempts()`` must not retry other errors of the block.
        on_state_read: Called when the program looks at the outcome.
        skippable_until: Until when an outage may abort the transaction before any Prepare, because it is repeated.
        skipped_for: The outage that has done so.
    """

    failed_read: OrbitError | None = None
    on_state_read: Callable[[], object] | None = None
    skippable_until: float | None = None
    skipped_for: Obstacle | None = None


@set_module("orbit_net.transactions")
class OpenTransaction:
    """A transaction in progress, which collects operations until its ``async with`` block ends.

    After a commit, ``states`` maps actors to the JSON text that they have sent with their votes: the result of a
    :class:`PostgresParticipant`'s ``apply``, or the state that an operation has asked to read.
    """

    def __init__(self, engine: CoordinatorEngine, identity: TransactionId) -> None:
        self.id = identity
        self._state: TransactionState | None = None
        self.states: Mapping[AddressableReference, str] = {}
        self._engine = engine
        self._retry = RetryState()

    @property
    def state(self) -> TransactionState | None:
        """The outcome once the transaction has committed, and otherwise None."""
        if self._retry.on_state_read is not None:
            self._retry.on_state_read()
        return self._state

    @state.setter
    def state(self, state: TransactionState | None) -> None:
        self._state = state

    async def add_operation(
        self,
        target_actor: AddressableReference,
        operation_type: str,
        operation_data: Any = None,
        *,
        compensation_data: Any = None,
    ) -> TransactionOperation:
        """Add an operation under a new ID, and return it. Raises like :meth:`TransactionCoordinator.add_operation`.

        Args:
            target_actor: The participant.
            operation_type: The name of the operation, as the actor's type defines it.
            operation_data: Its argument, a JSON value.
            compensation_data: A JSON description of how to undo it after a commit.
        """
        operation = TransactionOperation(str(uuid4()), target_actor, operation_type, operation_data, compensation_data)
        await self._engine.add_operation(self.id, operation)
        return operation

    async def read(self, actor: AddressableReference) -> Any:
        """Return an actor's committed state. The transaction commits only if that state is still current.

        The result excludes this transaction's own operations. Raises like :meth:`TransactionCoordinator.read`.
        """
        try:
            return await self._engine.read(self.id, actor)
        except OrbitError as error:
            self._retry.failed_read = error
            raise

    def __repr__(self) -> str:
        return f"<OpenTransaction {self.id}>"


def retry_state_of(transaction: OpenTransaction) -> RetryState:
    """Return what ``attempts()`` knows of a transaction."""
    return transaction._retry  # noqa: SLF001 - of this module
