"""The JSON encoding of transaction log records."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit_net._base.strict_json import read_json, write_json
from orbit_net._transports.transactions.core.records import (
    REMOVED,
    Applied,
    Decided,
    Failed,
    Finished,
    Kept,
    Known,
    Opened,
    Pruned,
    Undone,
    Voted,
)
from orbit_net._transports.transactions.transaction_id import TransactionId
from orbit_net.model import AddressableReference, Int32Key, Int64Key, NodeId, NoKey, StringKey

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._transports.transactions.core.records import DecisionRecord, KeptRecord


AnyRecord: TypeAlias = "DecisionRecord | KeptRecord"

_KEYS: Final[Mapping[str, Callable[[Any], StringKey | Int32Key | Int64Key | NoKey]]] = {
    "s": StringKey,
    "i": Int32Key,
    "l": Int64Key,
    "n": lambda _: NoKey(),
}
_KINDS: Final = {StringKey: "s", Int32Key: "i", Int64Key: "l"}

_RECORDS: Final[Mapping[str, Callable[..., AnyRecord]]] = {
    "decided": lambda identity, *actors: Decided(
        _identity(identity), tuple(actor_from_json(*actor) for actor in actors)
    ),
    "finished": lambda identity: Finished(_identity(identity)),
    "failed": lambda identity, reason: Failed(_identity(identity), reason),
    "opened": Opened,
    "voted": lambda actor, identity, state: Voted(actor_from_json(*actor), _identity(identity), state),
    "removing-1": lambda actor, identity: Voted(actor_from_json(*actor), _identity(identity), REMOVED),
    "applied": lambda actor, identity: Applied(actor_from_json(*actor), _identity(identity)),
    "undone": lambda actor, identity: Undone(actor_from_json(*actor), _identity(identity)),
    "pruned": lambda coordinator, log_id, horizon: Pruned(NodeId.parse(coordinator), log_id, horizon),
    "kept": lambda actor, state: Kept(actor_from_json(*actor), state),
    "removed-1": lambda actor: Kept(actor_from_json(*actor), REMOVED),
    "known": lambda actor, identity: Known(actor_from_json(*actor), _identity(identity)),
}


def encode_record(record: AnyRecord) -> bytes:
    """Encode a record as one line of JSON."""
    if type(record) is Voted and record.state == REMOVED:  # 0.12.0 refuses this kind, but would store an empty state
        return write_json(["removing-1", *_fields(record)[:-1]]).encode()
    if type(record) is Kept and record.state == REMOVED:
        return write_json(["removed-1", *_fields(record)[:-1]]).encode()
    return write_json([type(record).__name__.lower(), *_fields(record)], may_be_deep=False).encode()


def _fields(record: AnyRecord) -> tuple[Any, ...]:
    match record:
        case Decided(identity, participants):
            return _identity_to_json(identity), *map(_actor_to_json, participants)
        case Finished(identity):
            return (_identity_to_json(identity),)
        case Failed(identity, reason):
            return _identity_to_json(identity), reason
        case Voted(actor, identity, state):
            return _actor_to_json(actor), _identity_to_json(identity), state
        case Applied(actor, identity) | Undone(actor, identity) | Known(actor, identity):
            return _actor_to_json(actor), _identity_to_json(identity)
        case Pruned(coordinator, log_id, horizon):
            return str(coordinator), log_id, horizon
        case Opened(times):
            return (times,)
        case Kept(actor, state):
            return _actor_to_json(actor), state


def decode_record(data: bytes) -> AnyRecord:
    """Decode the output of :func:`encode_record`."""
    kind, *fields = read_json(data)
    return _RECORDS[kind](*fields)


def _identity_to_json(identity: TransactionId) -> list[Any]:
    return [
        identity.id,
        str(identity.coordinator),
        identity.created_at,
        identity.log_id,
        identity.number,
        identity.previous_attempts,
        *([identity.context] if identity.context else []),
    ]


def _identity(fields: list[Any]) -> TransactionId:
    id_, coordinator, created_at, log_id, number, previous_attempts, *context = fields
    said = tuple(map(tuple, context[0])) if context else ()
    return TransactionId(id_, NodeId.parse(coordinator), created_at, log_id, number, previous_attempts, said)


def _actor_to_json(reference: AddressableReference) -> list[Any]:
    """Encode an actor reference with the type of its key, on which placement may depend."""
    key = reference.key
    if isinstance(key, NoKey):
        return [reference.addressable_type, "n", None]
    return [reference.addressable_type, _KINDS[type(key)], key.key]


def actor_from_json(addressable_type: str, kind: str, value: Any) -> AddressableReference:
    """Return the actor of a record: its type, the letter for the kind of its key, and the key."""
    return AddressableReference(addressable_type, _KEYS[kind](value))
