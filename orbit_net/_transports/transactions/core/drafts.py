"""The operations of a list, between ``transact()`` and the node that applies them. Sans-IO.

Hot path: a draft is a plain tuple with the data as JSON. Only the code that needs a :class:`TransactionOperation`
builds one, which for replicated actors is the leader.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, TypeAlias

from orbit_net._base.strict_json import read_own_json, write_exact_keys
from orbit_net._base.validation import invalid_argument
from orbit_net._transports.transactions.core.messages import TransactionOperation, check_target, json_of, new_operation
from orbit_net._transports.transactions.core.read import READ
from orbit_net._transports.transactions.core.transaction import check_operations
from orbit_net._transports.transactions.transaction_id import name_of, random_uuid
from orbit_net.errors import TransactionRefused
from orbit_net.model import AddressableReference, StringKey

if TYPE_CHECKING:
    from collections.abc import Sequence

OperationLike: TypeAlias = (
    "tuple[AddressableReference, str, Any] | tuple[AddressableReference, str] | TransactionOperation"
)
Draft: TypeAlias = tuple[AddressableReference, str, str, str, str | None]
"""An operation's actor, type and ID, and the JSON of its data and of its compensation."""


def drafts_of(given: object, limit: int) -> list[Draft]:
    """Return the drafts of a program's operations.

    Raises :class:`ConfigurationError`, or :class:`TransactionRefused` as soon as there are more than ``limit``.
    """
    if not isinstance(given, (list, Iterable)):  # the first is much cheaper to check
        expected = "a list of tuples (actor, type, data), or an async function"
        raise invalid_argument("operations", given, expected, secret=True)
    drafts: list[Draft] = []
    prefix = random_uuid()[:-4]  # the operations' IDs differ in the last digits, which spares a system call for each
    for index, item in enumerate(given):
        if index == limit:
            raise TransactionRefused(f"the transaction has more than max_operations ({limit}) operations")
        match item:
            case (actor, kind, data):
                text = json_of("TransactionOperation.operation_data", data, write_exact_keys)
            case (actor, kind):
                text = "null"
            case TransactionOperation():
                drafts.append(draft_of(item))
                continue
            case _:
                raise invalid_argument(f"operations[{index}]", item, "a tuple (actor, type, data)", secret=True)
        check_target(actor, kind)
        drafts.append((actor, kind, f"{prefix}{index:04x}", text, None))
    return drafts


def draft_of(operation: TransactionOperation) -> Draft:
    """Return the draft of an operation."""
    texts = operation.data_text, operation.compensation_text
    return operation.target_actor, operation.operation_type, operation.operation_id, *texts


def reading_draft(actor: AddressableReference) -> Draft:
    """Return the draft that asks for an actor's state."""
    return actor, READ, random_uuid(), "null", None


def operations_of(drafts: Iterable[Draft]) -> list[TransactionOperation]:
    """Return operations, each with a copy of its data."""
    return [
        new_operation(identity, actor, kind, read_own_json(data), undo and read_own_json(undo), data, undo)
        for actor, kind, identity, data, undo in drafts
    ]


def check_drafts(drafts: Sequence[Draft]) -> None:
    """Raise :class:`TransactionRefused` unless one transaction could add all of them."""
    plain = {draft[2] for draft in drafts if type(draft[0].key) is StringKey}
    if len(plain) < len(drafts):  # only keys of different types can have the same text
        check_operations(operations_of(drafts))


def asks_for_states(drafts: Iterable[Draft]) -> bool:
    """Return whether each only asks for its actor's state."""
    return all(kind == READ and data == "null" for _, kind, _, data, _ in drafts)


def described(drafts: Iterable[Draft]) -> list[Any]:
    """Return what two lists must have in common to be the same request. Their IDs are random."""
    return [
        (name_of(actor), kind, read_own_json(data), undo and read_own_json(undo))
        for actor, kind, _, data, undo in drafts
    ]
