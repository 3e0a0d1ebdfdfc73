"""Transactional read operations, which lock an actor's state and check that it has not changed since it was read.

An *unwritten* actor has no stored state. Its ``initial()`` may return another value each time, or on each node. So the
read of such an actor is valid for as long as it stays unwritten, and the transaction's changes start from the state
that the read has seen. The read's ID marks it, and its compensation carries that state.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final

from orbit_net._transports.transactions.core.messages import TransactionOperation
from orbit_net.errors import TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net.model import AddressableReference


READ: Final = "orbit.read"
"""The type of a read operation. Its data is None to return the state with the vote, or a digest to validate."""
_UNWRITTEN: Final = "unwritten/"
"""The start of the ID of a read that has found no stored state."""


class InitialText(str):
    """The state of an unwritten actor, as JSON."""

    __slots__ = ()


def reading(operation_id: str, actor: AddressableReference, text: str | None = None) -> TransactionOperation:
    """Return an operation that reads the state, or that checks that it still equals ``text``."""
    if isinstance(text, InitialText):
        operation_id = _UNWRITTEN + operation_id
    return TransactionOperation(operation_id, actor, READ, None if text is None else _digest(text))


def with_initial_state(read: TransactionOperation, text: InitialText) -> TransactionOperation:
    """Return the read of an unwritten actor together with the state that it has seen."""
    return TransactionOperation.from_json(read.operation_id, read.target_actor, READ, read.data_text, str(text))


def initial_state_in(operations: Iterable[TransactionOperation]) -> str | None:
    """Return the state that one actor's operations carry, for the case that it is still unwritten."""
    for operation in operations:
        if _is_of_unwritten(operation) and operation.compensation_text is not None:
            return operation.compensation_text
    return None


def _is_of_unwritten(operation: TransactionOperation) -> bool:
    return operation.operation_type == READ and operation.operation_id.startswith(_UNWRITTEN)


def is_read(operation: TransactionOperation) -> bool:
    """Return whether an operation only reads."""
    return operation.operation_type == READ


def asks_for_state(operations: Iterable[TransactionOperation]) -> bool:
    """Return whether the vote must include the actor's state."""
    return any(each.operation_type == READ and each.operation_data is None for each in operations)


class StaleRead(TransactionRefused):
    """An actor's state has changed since the transaction read it."""

    retryable = True


def check_unchanged(
    actor: AddressableReference, text: str, operations: Iterable[TransactionOperation], *, is_unwritten: bool
) -> None:
    """Raise :class:`StaleRead` if an operation expects a state other than ``text``."""
    for operation in operations:
        if is_unwritten and _is_of_unwritten(operation):
            continue
        if is_read(operation) and operation.operation_data not in (None, _digest(text)):
            raise StaleRead(f"{actor} has changed since it was read")


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
