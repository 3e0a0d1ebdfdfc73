"""Encoding of etcd requests as Raft commands: a type name and the protobuf message in base64."""

from __future__ import annotations

from base64 import b64decode, b64encode
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit_net._transports.raft.commands import UserCommand
from orbit_net.codec import Codec
from orbit_net.proto.etcdserverpb import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    TxnRequest,
)

if TYPE_CHECKING:
    from orbit_net._transports.raft.commands import RaftCommand


KeyspaceRequest: TypeAlias = (
    PutRequest | DeleteRangeRequest | TxnRequest | CompactionRequest | LeaseGrantRequest | LeaseRevokeRequest
)

# A string, not a JSON object, because it decodes in half the time.
_TYPES: Final[dict[str, type[Any]]] = {
    "etcd.put": PutRequest,
    "etcd.delete": DeleteRangeRequest,
    "etcd.txn": TxnRequest,
    "etcd.compact": CompactionRequest,
    "etcd.grant": LeaseGrantRequest,
    "etcd.revoke": LeaseRevokeRequest,
}
_NAMES: Final = {kind: name for name, kind in _TYPES.items()}
_codec: Final = Codec()


def encode_request(request: KeyspaceRequest) -> UserCommand:
    """Return the command that carries a request."""
    kind = type(request)
    return UserCommand(f"{_NAMES[kind]}:{b64encode(_codec.encode(request, kind)).decode()}")


def is_request(command: UserCommand) -> bool:
    """Return whether a command has the name of a key space request, without decoding it."""
    return type(command.value) is str and command.value[: command.value.find(":")] in _TYPES


def decode_request(command: RaftCommand) -> KeyspaceRequest | None:
    """Return the request in a command, or None if it is not a key space command.

    Raises :class:`DecodeError` or :class:`ValueError` if it is malformed.
    """
    if not isinstance(command, UserCommand) or type(command.value) is not str:
        return None
    name, _, data = command.value.partition(":")
    kind = _TYPES.get(name)
    if kind is None:
        return None
    request: KeyspaceRequest = _codec.decode(b64decode(data, validate=True), kind)
    return request
