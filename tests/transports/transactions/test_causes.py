"""A code, not a text, tells a coordinator why a message has failed."""

import pytest

from orbit_net._transports.transactions.coordinating.dispatcher import is_not_found
from orbit_net._transports.transactions.sending.response import delivery_of
from orbit_net.model import AddressableReference, NodeId
from orbit_net.proto.orbit.transactions import BroadcastMessageRequest, Target, TransactionMessageResponse
from orbit_net.proto.orbit.transactions import TransactionMessageResponseCause as Cause
from orbit_net.transactions import (
    Commit,
    ParticipantRegistry,
    TransactionId,
    TransactionMessageConverter,
    TransactionService,
)

ANN = AddressableReference.of("Account", "ann")
COMMIT = Commit(TransactionId.new(NodeId("a")))
NOT_FOUND = f"there is no transaction participant {ANN} on default:a"


@pytest.mark.parametrize(
    ("text", "cause", "expected"),
    [
        ("any text", Cause.NO_PARTICIPANT, True),
        (NOT_FOUND, Cause.REFUSED, False),
        (NOT_FOUND, Cause.UNSPECIFIED, False),
    ],
)
def test_only_the_code_reports_a_missing_participant(text, cause, expected):
    delivery = delivery_of(TransactionMessageResponse(error_message=text, cause=cause), ANN, COMMIT)
    assert is_not_found(delivery.error) is expected


@pytest.mark.anyio
async def test_missing_participant_is_reported_with_its_code_and_its_name():
    request = BroadcastMessageRequest(
        sender_node_id="default:a",
        targets=[Target(actor_type="Account", actor_key="ann")],
        message=TransactionMessageConverter.to_proto(COMMIT),
        inline_reply=True,
    )
    response = await TransactionService(NodeId("a"), ParticipantRegistry()).broadcast_transaction_message(request)
    [result] = response.results
    assert (result.cause, result.error_message) == (Cause.NO_PARTICIPANT, NOT_FOUND)
