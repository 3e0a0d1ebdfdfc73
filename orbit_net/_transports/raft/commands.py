"""Raft log commands, encoded as JSON in serde's enum format for compatibility with Orbit-RS."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeAlias

from orbit_net._base.log.escape import quoted
from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json, write_exact_keys, write_unicode_json
from orbit_net._transports.common.model.frozen import builder
from orbit_net.errors import CodecError, ConfigurationError, DecodeError, EncodeError
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Callable


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class HeartBeat:
    """A no-op Raft command, encoded as ``"HeartBeat"``."""


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class ElectLeader:
    """A Raft log command that records ``node_id`` as the leader, for compatibility with Orbit-RS.

    It does not start or affect an election. Like any command, it is replicated and passed to the state machine.
    """

    node_id: NodeId


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class CoordinatorAssignment:
    """A Raft log command that records which node coordinates a distributed transaction."""

    transaction_id: str
    coordinator: NodeId


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class NodeJoin:
    """A Raft command that adds a member, with its address."""

    node_id: NodeId
    address: str = ""


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class NodeLeave:
    """A Raft command that removes a member."""

    node_id: NodeId


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class UserCommand:
    """An application-defined Raft command: any other JSON value."""

    value: Any


RaftCommand: TypeAlias = HeartBeat | ElectLeader | CoordinatorAssignment | NodeJoin | NodeLeave | UserCommand


def encode_command(command: RaftCommand) -> bytes:
    """Return the JSON text of a Raft command; raises :class:`EncodeError` for a value that JSON cannot hold."""
    match command:
        case UserCommand(value):  # the common case first
            pass
        case HeartBeat():
            value = "HeartBeat"
        case ElectLeader(node_id):
            value = {"ElectLeader": _node(node_id)}
        case CoordinatorAssignment(transaction_id, coordinator):
            value = {"CoordinatorAssignment": {"transaction_id": transaction_id, "coordinator": _node(coordinator)}}
        case NodeJoin(node_id, address):
            value = {"NodeJoin": {**_node(node_id), **({"address": address} if address else {})}}
        case NodeLeave(node_id):
            value = {"NodeLeave": _node(node_id)}
        case _:
            raise EncodeError(f"{command!r} is not a RaftCommand; propose UserCommand(value) with a JSON value")
    try:
        return write_exact_keys(value, write_unicode_json).encode()
    except (TypeError, ValueError) as error:
        raise EncodeError(f"the command cannot be written as JSON: {error}") from error


def check_user_command(command: UserCommand) -> None:
    """Raise :class:`EncodeError` if ``command`` has the encoding of one of Raft's own commands."""
    value = command.value
    if isinstance(value, dict):
        is_reserved = len(value) == 1 and next(iter(value)) in _KNOWN
    else:
        is_reserved = isinstance(value, str) and value == "HeartBeat"
    if is_reserved:
        raise EncodeError(
            f"cannot propose this UserCommand: the text HeartBeat, and an object whose only key is one of "
            f"{', '.join(_KNOWN)}, would arrive as Raft's own commands. Wrap the value, as in {{'text': value}}"
        )


def decode_command(data: bytes) -> RaftCommand:
    """Decode a Raft command. Raises :class:`DecodeError` for invalid JSON, or a known command with wrong fields."""
    try:
        value = read_json(data, allow_nan=True)
    except ValueError as error:
        raise DecodeError(f"invalid Raft command {data[:100]!r}: {error}") from error
    if value == "HeartBeat":
        return HeartBeat()
    if isinstance(value, dict) and len(value) == 1:
        [kind] = value
        if kind in _KNOWN:
            try:
                return _KNOWN[kind](value[kind])
            except (KeyError, TypeError, AttributeError, ConfigurationError, CodecError) as error:
                raise DecodeError(f"invalid {kind} command {data[:100]!r}: {error!r}") from error
    # An unknown kind belongs to the application or to a later version. It must not block the log.
    return _new_user_command(value)


_new_user_command = builder(UserCommand)


def _node(node_id: NodeId) -> dict[str, str]:
    return {"key": node_id.key, "namespace": node_id.namespace}


def _node_of(fields: dict[str, Any]) -> NodeId:
    return NodeId(_text(fields["key"]), _text(fields.get("namespace") or "default"))


def _text(value: Any) -> str:
    if not isinstance(value, str):
        raise TypeError(f"expected a string, got {quoted(value)}")
    return value


_KNOWN: dict[str, Callable[[Any], RaftCommand]] = {
    "ElectLeader": lambda fields: ElectLeader(_node_of(fields)),
    "CoordinatorAssignment": lambda fields: CoordinatorAssignment(
        _text(fields["transaction_id"]), _node_of(fields["coordinator"])
    ),
    "NodeJoin": lambda fields: NodeJoin(_node_of(fields), _text(fields.get("address", ""))),
    "NodeLeave": lambda fields: NodeLeave(_node_of(fields)),
}
