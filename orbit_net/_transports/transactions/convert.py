"""Conversion between transaction messages and the ``orbit.transactions`` protobuf messages.

Each converter has ``to_proto`` and its inverse ``from_proto``. For an invalid field, ``from_proto`` raises
:class:`~orbit_net.errors.DecodeError`, whose message starts with the field's path.

Converting a message to protobuf and back changes only these things:

- An actor's key loses its type, so the integer key 42 becomes ``"42"``.
- The timeout of a Prepare is rounded up to whole milliseconds.
- An invalid trace context is dropped.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json
from orbit_net._transports.common.model.convert import built, number_of, required
from orbit_net._transports.common.model.message import context_of
from orbit_net._transports.transactions.core.messages import (
    Abort,
    Acknowledge,
    ActorState,
    Commit,
    Prepare,
    QueryStatus,
    Read,
    StateKind,
    StatusResponse,
    TransactionMessage,
    TransactionOperation,
    TransactionState,
    TransactionVote,
    Vote,
    VoteKind,
    abort_of_all,
    is_abort_of_all,
    new_operation,
)
from orbit_net._transports.transactions.core.refusals import is_outage, outage_vote
from orbit_net._transports.transactions.core.texts import encodable, sendable
from orbit_net._transports.transactions.transaction_id import TransactionId, name_of, reference_of
from orbit_net.errors import ConfigurationError, DecodeError
from orbit_net.model import AddressableReference, NodeId
from orbit_net.proto.orbit.transactions import (
    AbortMessage,
    AckMessage,
    ActorStateMessage,
    CommitMessage,
    PrepareMessage,
    QueryStatusMessage,
    ReadMessage,
    StatusResponseMessage,
    Target,
    TransactionIdProto,
    TransactionMessageProto,
    TransactionOperationProto,
    TransactionStateProto,
    TransactionStateProtoStateType,
    TransactionVoteProto,
    TransactionVoteProtoVoteType,
    VoteMessage,
)

if TYPE_CHECKING:
    from collections.abc import Callable


Part = TypeVar("Part")

_MAX_NAME: Final = 1_000
"""Maximum length of a node name. Names are cached, and appear in errors and logs."""


def node_of(field: str, name: str) -> NodeId:
    """Parse a node name in any of Orbit's forms. Raises :class:`DecodeError`."""
    if len(name) > _MAX_NAME:
        raise DecodeError(f"{field}: a node name of {len(name)} characters exceeds the limit of {_MAX_NAME}")
    try:
        return _parsed(name)
    except ConfigurationError as error:
        raise DecodeError(f"{field}: {error}") from error


_parsed: Final = lru_cache(1_024)(NodeId.parse)
"""Cached, because all messages repeat the same few node names."""


def _actor(field: str, actor_type: str, key: str) -> AddressableReference:
    try:
        return reference_of(actor_type, key)
    except ConfigurationError as error:
        raise DecodeError(f"{field}: {error}") from error


@set_module("orbit_net.transactions")
class TargetConverter:
    """Converts an actor reference to and from the protobuf message ``Target``."""

    @staticmethod
    def to_proto(reference: AddressableReference) -> Target:
        """Encode an actor reference."""
        return Target(*name_of(reference))

    @staticmethod
    def from_proto(message: Target) -> AddressableReference:
        """Decode an actor reference. Its key is a string key or no key."""
        return _actor("Target.actor_type", message.actor_type, message.actor_key)


@set_module("orbit_net.transactions")
class TransactionIdConverter:
    """Converts :class:`TransactionId` to and from ``TransactionIdProto``."""

    @staticmethod
    def to_proto(transaction_id: TransactionId) -> TransactionIdProto:
        """Encode a transaction ID."""
        return TransactionIdProto(
            id=transaction_id.id,
            coordinator_node=str(transaction_id.coordinator),
            created_at=transaction_id.created_at,
            log_id=transaction_id.log_id,
            number=transaction_id.number,
            previous_attempts=transaction_id.previous_attempts,
            context=dict(transaction_id.context),
        )

    @staticmethod
    def from_proto(message: TransactionIdProto) -> TransactionId:
        """Decode a transaction ID. Its coordinator may be written in any form that :meth:`NodeId.parse` accepts."""
        node = node_of("TransactionIdProto.coordinator_node", message.coordinator_node)
        # Name the invalid field in the error.
        field = "TransactionIdProto.created_at" if message.created_at < 0 else "TransactionIdProto.id"
        context = context_of(message.context.items()) if message.context else ()
        own = (message.log_id, message.number, message.previous_attempts, context)
        return built(field, lambda: TransactionId(message.id, node, message.created_at, *own))


@set_module("orbit_net.transactions")
class TransactionOperationConverter:
    """Converts :class:`TransactionOperation` to and from ``TransactionOperationProto``."""

    @staticmethod
    def to_proto(operation: TransactionOperation) -> TransactionOperationProto:
        """Encode one operation of a transaction."""
        actor_type, key = name_of(operation.target_actor)
        # Hot path: keywords would double the cost of the constructor.
        return TransactionOperationProto(
            operation.operation_id,
            actor_type,
            key,
            operation.operation_type,
            operation.data_text,
            operation.compensation_text,
        )

    @staticmethod
    def from_proto(message: TransactionOperationProto) -> TransactionOperation:
        """Decode one operation of a transaction. Its data must be valid JSON."""
        return _operations("TransactionOperationProto", [message])[0]


def _json(field: str, text: str) -> Any:
    try:
        return read_json(text)
    except ValueError as error:
        raise DecodeError(f"{field}: invalid JSON: {error}") from None


@set_module("orbit_net.transactions")
class TransactionVoteConverter:
    """Converts :class:`TransactionVote` to and from ``TransactionVoteProto``."""

    @staticmethod
    def to_proto(vote: TransactionVote) -> TransactionVoteProto:
        """Encode a participant's two-phase commit vote."""
        return TransactionVoteProto(
            vote_type=TransactionVoteProtoVoteType(int(vote.kind)),
            reason=sendable(vote.reason),
            retryable=vote.retryable,
            state=encodable(vote.state),
            unavailable=is_outage(vote),
        )

    @staticmethod
    def from_proto(message: TransactionVoteProto) -> TransactionVote:
        """Decode a two-phase commit vote. An unknown vote type is an error, so that it is never taken for a yes."""
        kind = number_of(VoteKind, "TransactionVoteProto.vote_type", message.vote_type)
        if message.state is not None:
            _json("TransactionVoteProto.state", message.state)
        if message.unavailable and message.retryable and kind is VoteKind.NO:
            return outage_vote(message.reason)
        return TransactionVote(kind, message.reason, message.retryable, message.state)


@set_module("orbit_net.transactions")
class TransactionStateConverter:
    """Converts :class:`TransactionState` to and from ``TransactionStateProto``."""

    @staticmethod
    def to_proto(state: TransactionState) -> TransactionStateProto:
        """Encode a transaction state."""
        return TransactionStateProto(
            state_type=TransactionStateProtoStateType(int(state.kind)),
            details=sendable(state.details),
            abort_sent_to_all=is_abort_of_all(state),
        )

    @staticmethod
    def from_proto(message: TransactionStateProto) -> TransactionState:
        """Decode a transaction state. An unknown state type is an error, because an outcome must not be guessed."""
        kind = number_of(StateKind, "TransactionStateProto.state_type", message.state_type)
        if kind is StateKind.ABORTING and message.abort_sent_to_all:
            return abort_of_all(message.details)
        return TransactionState(kind, message.details)


def _milliseconds(seconds: float) -> int:
    """Convert seconds to milliseconds, rounding up. Whole milliseconds survive a round trip."""
    nearest = round(seconds * 1_000)
    return nearest if nearest / 1_000 >= seconds else nearest + 1


@set_module("orbit_net.transactions")
class TransactionMessageConverter:
    """Converts :data:`TransactionMessage` to and from ``TransactionMessageProto``."""

    @staticmethod
    def to_proto(message: TransactionMessage) -> TransactionMessageProto:
        """Encode a transaction message."""
        of = TransactionIdConverter.to_proto(message.transaction_id)
        match message:
            case Prepare():
                operations = [TransactionOperationConverter.to_proto(each) for each in message.operations]
                timeout = _milliseconds(message.timeout)
                prepare = PrepareMessage(transaction_id=of, operations=operations, timeout_ms=timeout)
                return TransactionMessageProto(prepare=prepare)
            case Vote(participant=participant):
                actor_type, key = participant.addressable_type, str(participant.key)
                vote = TransactionVoteConverter.to_proto(message.vote)
                return TransactionMessageProto(
                    vote=VoteMessage(transaction_id=of, participant_type=actor_type, participant_key=key, vote=vote)
                )
            case Commit():
                return TransactionMessageProto(commit=CommitMessage(transaction_id=of))
            case Abort():
                return TransactionMessageProto(abort=AbortMessage(transaction_id=of, reason=sendable(message.reason)))
            case Acknowledge(participant=participant):
                return TransactionMessageProto(
                    acknowledge=AckMessage(
                        transaction_id=of,
                        participant_type=participant.addressable_type,
                        participant_key=str(participant.key),
                        success=message.success,
                        error=sendable(message.error),
                    )
                )
            case QueryStatus():
                return TransactionMessageProto(query_status=QueryStatusMessage(transaction_id=of))
            case StatusResponse():
                state = TransactionStateConverter.to_proto(message.state)
                return TransactionMessageProto(status_response=StatusResponseMessage(transaction_id=of, state=state))
            case Read():
                return TransactionMessageProto(read=ReadMessage(transaction_id=of))
            case ActorState():
                return TransactionMessageProto(
                    actor_state=ActorStateMessage(
                        transaction_id=of, state=encodable(message.state), is_initial=message.is_initial
                    )
                )

    @staticmethod
    def from_proto(message: TransactionMessageProto) -> TransactionMessage:
        """Decode a transaction message. All fields that its type requires must be set."""
        for field, convert in _KINDS.items():
            part = getattr(message, field)
            if part is not None:
                return convert(f"TransactionMessageProto.{field}", part)
        raise DecodeError("TransactionMessageProto.message_type: no field of the oneof is set")


convert_message_to_proto: Final = TransactionMessageConverter.to_proto
"""Convert a transaction message to its protobuf form."""


def _id(field: str, part: Any) -> TransactionId:
    return required(f"{field}.transaction_id", TransactionIdConverter.from_proto, part.transaction_id)


def _operations(path: str, rows: list[TransactionOperationProto]) -> list[TransactionOperation]:
    """Decode operations. An error starts with ``path``, in which ``{}`` stands for the operation's index."""
    operations: list[TransactionOperation] = []
    actor = actor_type = key = None
    field = ""
    try:
        for row in rows:
            # Consecutive operations of one actor share its reference.
            if actor is None or row.target_actor_key != key or row.target_actor_type != actor_type:
                field = "target_actor_type"
                actor_type = row.target_actor_type
                key = row.target_actor_key
                actor = reference_of(actor_type, key)
            name = row.operation_id
            kind = row.operation_type
            if not (name and kind and type(name) is str and type(kind) is str):
                field = "operation_type" if name else "operation_id"
                TransactionOperation(name, actor, kind)  # raises if they are invalid
            field = "operation_data"
            data = read_json(row.operation_data)
            field = "compensation_data"
            undo_text = row.compensation_data
            undo = None if undo_text is None else read_json(undo_text)
            operations.append(new_operation(name, actor, kind, data, undo, row.operation_data, undo_text))
    except ConfigurationError as error:
        raise DecodeError(f"{path.format(len(operations))}.{field}: {error}") from error
    except ValueError as error:
        raise DecodeError(f"{path.format(len(operations))}.{field}: invalid JSON: {error}") from None
    return operations


def _prepare(field: str, part: PrepareMessage) -> Prepare:
    operations = _operations(field + ".operations[{}]", part.operations)
    identity = _id(field, part)
    return built(f"{field}.timeout_ms", lambda: Prepare(identity, tuple(operations), part.timeout_ms / 1_000))


def _vote(field: str, part: VoteMessage) -> Vote:
    vote = required(f"{field}.vote", TransactionVoteConverter.from_proto, part.vote)
    participant = _actor(f"{field}.participant_type", part.participant_type, part.participant_key)
    return Vote(_id(field, part), participant, vote)


def _acknowledge(field: str, part: AckMessage) -> Acknowledge:
    participant = _actor(f"{field}.participant_type", part.participant_type, part.participant_key)
    return Acknowledge(_id(field, part), participant, part.success, part.error)


def _status_response(field: str, part: StatusResponseMessage) -> StatusResponse:
    state = required(f"{field}.state", TransactionStateConverter.from_proto, part.state)
    return StatusResponse(_id(field, part), state)


def _actor_state(field: str, part: ActorStateMessage) -> ActorState:
    _json(f"{field}.state", part.state)
    return ActorState(_id(field, part), part.state, part.is_initial)


_KINDS: dict[str, Callable[[str, Any], TransactionMessage]] = {
    "prepare": _prepare,
    "vote": _vote,
    "commit": lambda field, part: Commit(_id(field, part)),
    "abort": lambda field, part: Abort(_id(field, part), part.reason),
    "acknowledge": _acknowledge,
    "query_status": lambda field, part: QueryStatus(_id(field, part)),
    "status_response": _status_response,
    "read": lambda field, part: Read(_id(field, part)),
    "actor_state": _actor_state,
}
"""The decoder for each field of the oneof."""
