"""Encodes and decodes each addressed actor's result in the responses of the gRPC transaction service.

A participant's deliberate refusal of a Prepare (see :mod:`..core.refusals`) is a result that has both a ``reply`` and
an ``error_message``. One of the two only marks it as deliberate:

- For a no vote, that is the ``error_message`` of a success.
- For an exception, it is the reply, a status of ABORTED. A no vote in its place would spare the participant its Abort.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import repeat
from typing import TYPE_CHECKING

from orbit_net._transports.common.model.frozen import LONG_LIST
from orbit_net._transports.transactions.convert import TransactionMessageConverter
from orbit_net._transports.transactions.core.messages import (
    PLAIN_YES,
    Abort,
    Acknowledge,
    Commit,
    Prepare,
    StateKind,
    StatusResponse,
    TransactionState,
    Vote,
    VoteKind,
    new_acknowledges,
    new_votes,
)
from orbit_net._transports.transactions.core.refusals import as_refusal, mark_refusal, refusal_in
from orbit_net._transports.transactions.core.texts import sendable
from orbit_net._transports.transactions.sending.causes import NoParticipant, mark_cause
from orbit_net._transports.transactions.transaction_id import all_as_text, as_text
from orbit_net._transports.transactions.transport import Delivery, new_deliveries
from orbit_net.errors import DecodeError, TransactionRefused
from orbit_net.proto.orbit.transactions import TransactionMessageResponse
from orbit_net.proto.orbit.transactions import TransactionMessageResponseCause as Cause

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._transports.transactions.core.messages import TransactionMessage
    from orbit_net._transports.transactions.core.refusals import OwnRefusal
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.errors import OrbitError
    from orbit_net.model import AddressableReference
    from orbit_net.proto.orbit.transactions import BroadcastMessageResponse, TransactionMessageProto


def result_of(reply: TransactionMessage | None, *, is_inline: bool = True) -> TransactionMessageResponse:
    """Return the result for a target that has processed a message. It contains ``reply`` if ``is_inline``."""
    part = TransactionMessageConverter.to_proto(reply) if is_inline and reply is not None else None
    if isinstance(reply, Acknowledge) and not reply.success:  # Orbit-RS reads only the success flag
        return TransactionMessageResponse(
            error_message=sendable(reply.error or "refused"), reply=part, cause=Cause.REFUSED
        )
    if part is not None and isinstance(reply, Vote) and (refusal := refusal_in(reply.vote)):
        return TransactionMessageResponse(success=True, error_message=sendable(refusal), reply=part)
    return TransactionMessageResponse(success=True, reply=part)


def refusal_result(identity: TransactionId, error: OwnRefusal) -> TransactionMessageResponse:
    """Return the result for a participant whose ``prepare`` has raised a refusal."""
    result = error_result(error, retryable=error.retryable)
    result.reply = TransactionMessageConverter.to_proto(StatusResponse(identity, TransactionState(StateKind.ABORTED)))
    return result


def error_result(error: OrbitError, *, retryable: bool) -> TransactionMessageResponse:
    """Return the result for an error whose text is safe to send."""
    cause = Cause.NO_PARTICIPANT if isinstance(error, NoParticipant) else Cause.REFUSED
    return TransactionMessageResponse(error_message=sendable(str(error) or "refused"), retryable=retryable, cause=cause)


def exception_result(actor: AddressableReference, *, retryable: bool) -> TransactionMessageResponse:
    """Return the result for a participant's exception, which stays in the log."""
    return TransactionMessageResponse(error_message=f"{actor} failed", retryable=retryable, cause=Cause.EXCEPTION)


def delivery_of(
    response: TransactionMessageResponse, target: AddressableReference, message: TransactionMessage
) -> Delivery:
    """Return the outcome of a message for one target. Raises :class:`DecodeError`."""
    reply = None
    if response.reply is not None:
        reply = _reply(response.reply, target, message)
    elif response.agreed:
        kind = type(message)
        if kind is Prepare:
            reply = Vote(message.transaction_id, as_text(target), PLAIN_YES)
        elif kind is Commit or kind is Abort:
            reply = Acknowledge(message.transaction_id, as_text(target))
        else:
            raise DecodeError(f"TransactionMessageResponse.agreed: it does not answer a {kind.__name__}")
    error = None if response.success else TransactionRefused(response.error_message or "no reason given")
    if error is not None:
        mark_cause(error, response.cause)
        if response.retryable:
            error.retryable = True
    if response.error_message and type(message) is Prepare:
        if isinstance(reply, Vote) and reply.vote.kind is VoteKind.NO:
            reply = replace(reply, vote=as_refusal(reply.vote))
        elif isinstance(reply, StatusResponse) and error is not None:
            mark_refusal(error)
            reply = None
    return Delivery(error, reply, response.processing_time_ms / 1_000)


def _reply(
    part: TransactionMessageProto, target: AddressableReference, message: TransactionMessage
) -> TransactionMessage:
    """Decode a target's reply. Raises :class:`DecodeError` if it is from another actor or transaction."""
    reply = TransactionMessageConverter.from_proto(part)
    spoken = part.vote if part.vote is not None else part.acknowledge
    if spoken is not None and (spoken.participant_type, spoken.participant_key) != (
        target.addressable_type,
        str(target.key),
    ):
        named = f"{spoken.participant_type}/{spoken.participant_key}"
        raise DecodeError(f"expected a reply from {target}, got one from {named}")
    if reply.transaction_id != message.transaction_id:
        raise DecodeError(f"expected a reply for {message.transaction_id}, got one for {reply.transaction_id}")
    return reply


def deliveries_of(
    response: BroadcastMessageResponse, targets: Sequence[AddressableReference], message: TransactionMessage
) -> list[Delivery] | None:
    """Return the outcome for each target, or None if the response does not identify the failed ones."""
    number = len(targets)
    if response.results:
        if len(response.results) != number:
            raise DecodeError(
                f"a transaction broadcast response has {len(response.results)} results for {number} target actors"
            )
        rows = zip(response.results, targets, strict=True)
        return _all_agreed(response.results, targets, message) or [delivery_of(*row, message) for row in rows]
    if not response.failed_sends:
        return [Delivery()] * number
    # Orbit-RS reports only the number of failures, which is unambiguous for a single target.
    if number == 1:
        return [Delivery(TransactionRefused("; ".join(response.errors) or "no reason given"))]
    return None


def _all_agreed(
    results: Sequence[TransactionMessageResponse], targets: Sequence[AddressableReference], message: TransactionMessage
) -> list[Delivery] | None:
    """Return what :func:`delivery_of` does for each result, at half its cost, or None unless all just agree."""
    count, kind = len(results), type(message)
    if count < LONG_LIST or kind not in (Prepare, Commit, Abort):
        return None
    times = [each.processing_time_ms / 1_000 for each in results if each.agreed and each.success and each.reply is None]
    if len(times) < count:
        return None
    identities, actors = repeat(message.transaction_id), all_as_text(targets)
    replies: Sequence[TransactionMessage]
    if kind is Prepare:
        replies = new_votes(count, identities, actors, repeat(PLAIN_YES))
    else:
        replies = new_acknowledges(count, identities, actors, repeat(True), repeat(None))
    return new_deliveries(count, repeat(None), replies, times)
