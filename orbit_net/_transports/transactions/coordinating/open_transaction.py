"""The operations of a transaction as a program gives them: one by one in a block, or as a list."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import anyio

from orbit_net._base.public import set_module
from orbit_net._base.validation import invalid_argument
from orbit_net._transports.transactions.core.messages import TransactionOperation, TransactionState
from orbit_net._transports.transactions.transaction_id import random_uuid
from orbit_net.errors import OrbitError, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Coroutine, Mapping

    from orbit_net._transports.common.idempotency import IdempotencyKey
    from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
    from orbit_net._transports.transactions.sending.outages import Obstacle
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference

OperationLike: TypeAlias = (
    "tuple[AddressableReference, str, Any] | tuple[AddressableReference, str] | TransactionOperation"
)

_MIN_WAIT: Final = 1.0
"""Seconds for which even the last attempt waits for a read or a Raft group: enough in a healthy cluster."""


def operations_of(given: Iterable[OperationLike], limit: int) -> list[TransactionOperation]:
    """Return the operations of ``transact()``, with copies of their data.

    Raises :class:`ConfigurationError`, or :class:`TransactionRefused` as soon as there are more than ``limit``.
    """
    expected = "a list of tuples (actor, type, data), or an async function"
    if not isinstance(given, Iterable):
        raise invalid_argument("operations", given, expected, secret=True)
    operations = []
    for index, item in enumerate(given):
        if index == limit:
            raise TransactionRefused(f"the transaction has more than max_operations ({limit}) operations")
        match item:
            case (actor, operation_type, data):
                operations.append(TransactionOperation(random_uuid(), actor, operation_type, data))
            case (actor, operation_type):
                operations.append(TransactionOperation(random_uuid(), actor, operation_type))
            case TransactionOperation():
                operations.append(item)
            case _:
                raise invalid_argument(f"operations[{index}]", item, "a tuple (actor, type, data)", secret=True)
    return operations


@dataclass(slots=True)
class Attempt:
    """What the retry loop and one of its transactions tell each other.

    Args:
        is_function: Whether a program's function adds the operations.
        skippable_until: Until when an outage may abort it before any Prepare.
        skipped_for: The outage that has done so.
        failed_reads: The errors of its reads. No other error of a program's function is retried.
        unadded: The calls of ``add_operation`` that have not run to their end.
        is_committing: Whether an abort is the transaction's own, and not an exception of the program's function.
        deadline: When the last attempt of the call may start.
        is_for_group: Whether a Raft group decides it, or None if that depends on operations that are yet to come.
        key: Its idempotency key, and ``result`` the JSON for that key's receipt.
    """

    is_function: bool = False
    skippable_until: float | None = None
    skipped_for: Obstacle | None = None
    failed_reads: tuple[OrbitError, ...] = ()
    unadded: int = 0
    is_committing: bool = False
    deadline: float = inf
    is_for_group: bool | None = None
    key: IdempotencyKey | None = None
    result: str | None = None

    @property
    def may_be_empty(self) -> bool:
        """Whether it ends without a commit if it has no operations. A key needs its receipt even then."""
        return self.is_function and self.key is None

    def wait_limit(self, timeout: float) -> float:
        """Return the seconds for which it may wait for a read, or for a Raft group before it has sent anything."""
        return min(timeout, max(_MIN_WAIT, self.deadline - anyio.current_time()))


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
