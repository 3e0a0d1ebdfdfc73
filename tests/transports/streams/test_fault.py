"""A code in the response decides about an invocation's retry, whatever its text."""

from math import inf
from types import SimpleNamespace

import pytest

from orbit_net._orbit_node.hosting.mailbox import OVERLOADED
from orbit_net._transports.streams.fault import LOST_BY_BLOCKING, Fault, HopFailed, classify, rejection
from orbit_net._transports.streams.pending_invocation import RelayedInvocation
from orbit_net._transports.streams.reply_to import LOST
from orbit_net.model import AddressableReference, Invocation, Message, MessageContentConverter, NodeId, StringKey
from orbit_net.proto.orbit.shared import ErrorProto, InvocationResponseErrorProto, MessageContentProto

SOURCE = NodeId("a")
SENT = [
    (OVERLOADED, Fault.SHED),
    (LOST_BY_BLOCKING, Fault.BLOCKED),
    (rejection(Fault.LINK_FULL, "the link to b is full"), Fault.LINK_FULL),
    (rejection(Fault.HOP_FAILED, "b has stopped without draining"), Fault.HOP_FAILED),
    (rejection(Fault.NOT_JOINED, f"{SOURCE} cannot look up actors: no lease", SOURCE), Fault.NOT_JOINED),
    (rejection(Fault.NOT_JOINED, f"{NodeId('b')} cannot look up actors: no lease", NodeId("b")), Fault.HOP_NOT_JOINED),
]


def received(proto):
    return classify(MessageContentConverter.from_proto(MessageContentProto.parse(bytes(proto))), SOURCE)


def error_in(proto):
    return proto.error or proto.invocation_response_error


@pytest.mark.parametrize(("response", "fault"), SENT)
def test_fault_survives_the_wire_with_any_text(response, fault):
    proto = MessageContentConverter.to_proto(response)
    error_in(proto).description = "other words"
    assert received(proto) is fault


@pytest.mark.parametrize("code", ["NEW", ""])
def test_unknown_or_missing_code_counts_as_the_plain_fault_and_not_as_its_text(code):
    undrained = ErrorProto(description="b has stopped without draining", reason=code)
    full = ErrorProto(description=OVERLOADED.description, status=8, reason=code)
    lost = InvocationResponseErrorProto(description=LOST_BY_BLOCKING.description, platform=LOST, reason=code)
    assert received(MessageContentProto(error=undrained)) is Fault.UNDELIVERED
    assert received(MessageContentProto(error=full)) is Fault.FULL
    assert received(MessageContentProto(invocation_response_error=lost)) is Fault.LOST


def test_forwarding_node_reports_a_failed_hop_by_its_code():
    faults = []
    reply_to = SimpleNamespace(wanted=True, until=inf, answer=lambda *given: faults.append(classify(*given)))
    message = Message(1, Invocation(AddressableReference("Tally", StringKey("x")), "add", "[]"))
    RelayedInvocation(message, reply_to, inf, lambda _: None).undelivered(HopFailed("other words"))
    assert faults == [Fault.HOP_FAILED]
