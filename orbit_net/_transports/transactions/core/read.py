"""Transactional read operations, which lock an actor's state and check that it has not changed since it was read."""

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


def reading(operation_id: str, actor: AddressableReference, text: str | None = None) -> TransactionOperation:
    """Return an operation that reads the state, or that checks that it still equals ``text``."""
    return TransactionOperation(operation_id, actor, READ, None if text is None else _digest(text))


def is_read(operation: TransactionOperation) -> bool:
    """Return whether an operation only reads."""
    return operation.operation_type == READ


def asks_for_state(operations: Iterable[TransactionOperation]) -> bool:
    """Return whether the vote must include the actor's state."""
    return any(map(_asks_for_state, operations))


def is_snapshot(operations: Iterable[TransactionOperation]) -> bool:
    """Return whether every operation only asks for its actor's state."""
    return all(map(_asks_for_state, operations))


def _asks_for_state(operation: TransactionOperation) -> bool:
    return operation.operation_type == READ and operation.operation_data is None


class StaleRead(TransactionRefused):
    """An actor's state has changed since the transaction read it."""

    retryable = True


def check_unchanged(actor: AddressableReference, text: str, operations: Iterable[TransactionOperation]) -> None:
    """Raise :class:`StaleRead` if an operation expects a state other than ``text``."""
    for operation in operations:
        if is_read(operation) and operation.operation_data not in (None, _digest(text)):
            raise StaleRead(f"{actor} has changed since it was read")


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
