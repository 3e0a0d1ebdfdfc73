"""A batch is read as the messages for which it stands."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._transports.common.model.message import DurableInvocation
from orbit_net._transports.streams.batches import MAX_CALLS, BatchWriter, batch_of_results, invocations_in, results_in
from orbit_net._transports.streams.pending_invocation import PendingInvocation
from orbit_net._transports.streams.wire_message import WireMessage, opened
from orbit_net.errors import DecodeError
from orbit_net.model import (
    AddressableReference,
    InfoRequest,
    Int32Key,
    Int64Key,
    Invocation,
    InvocationFailure,
    InvocationReason,
    InvocationValue,
    Message,
    NodeId,
    NoKey,
    StringKey,
    Unicast,
)
from orbit_net.proto.orbit.shared import MessageProto

CLIENT, LEADER = NodeId("0123456789abcdef", "client"), NodeId("a")
ANN = AddressableReference.of("Wallet", "ann")

texts = st.text("a#/é😀 \n", max_size=8)
names = texts.filter(bool)
keys = st.one_of(
    st.builds(StringKey, texts),
    st.builds(Int64Key, st.integers(-(2**63), 2**63 - 1)),
    st.builds(Int32Key, st.integers(-(2**31), 2**31 - 1)),
    st.just(NoKey()),
)
contexts = st.sampled_from([(), (("traceparent", "00-ab-cd-01"), ("baggage", 'a="b"'))])
plain = st.builds(Invocation, st.builds(AddressableReference, names, keys), names, texts, context=contexts)
invocations = st.one_of(plain, st.builds(DurableInvocation.of, plain, names))


def request(content, number=1, **options):
    return PendingInvocation(Message(number, content, CLIENT, **options), idempotent=False, until=number / 7)


def sent(message):
    return WireMessage.FromString(message.SerializeToString())


@given(st.lists(invocations, min_size=1, max_size=5))
def test_invocations_arrive_as_they_would_alone(contents):
    requests = [request(content, number) for number, content in enumerate(contents, 1)]
    writer = BatchWriter()
    assert all(writer.add(each.message, each.timeout_ms(0.0)) for each in requests)
    together = invocations_in(sent(writer.batch()).batch, CLIENT)
    alone = [opened(sent(each.wire(0.0, unidentified=False))) for each in requests]
    assert [each.to_proto() for each in together] == [each.to_proto() for each in alone]
    assert [each.content for each in together] == contents


@given(st.lists(texts, min_size=1, max_size=5))
def test_results_arrive_with_their_ids_and_their_source(values):
    backlog = [(WireMessage(number, InvocationValue(value), LEADER, None), 0) for number, value in enumerate(values, 1)]
    batch, count = batch_of_results(backlog)
    source, results = results_in(sent(batch).batch)
    assert (source, count, list(results)) == (LEADER, len(values), list(enumerate(values, 1)))


def test_batch_is_a_protobuf_message_with_one_field():
    assert WireMessage.of_batch("é" * 100).SerializeToString() == bytes(MessageProto(batch="é" * 100))


ALONE = {
    "no invocation": request(InfoRequest()),
    "a NUL in the key": request(Invocation(AddressableReference.of("Wallet", "a\0b"), "pay")),
    "a NUL in the method": request(Invocation(ANN, "p\0")),
    "a surrogate": request(Invocation(AddressableReference.of("Wallet", "\ud800"), "pay")),
    "large arguments": request(Invocation(ANN, "pay", "é" * 3_000)),
    "a long type": request(Invocation(AddressableReference.of("W" * 2_000, "ann"), "pay")),
    "a call chain": request(Invocation(ANN, "pay", callers=(ANN,))),
    "forwarded": request(Invocation(ANN, "pay", reason=InvocationReason.REROUTED)),
    "a target": request(Invocation(ANN, "pay"), target=Unicast(LEADER)),
    "an earlier attempt": request(Invocation(ANN, "pay"), attempts=1),
}


@pytest.mark.parametrize("pending", ALONE.values(), ids=ALONE)
def test_request_that_the_format_would_change_travels_alone(pending):
    assert not BatchWriter().add(pending.message, 1)


@pytest.mark.parametrize(
    ("content", "source"),
    [
        (InvocationFailure("no"), LEADER),
        (InvocationValue("x" * 5_000), LEADER),
        (InvocationValue("\0"), LEADER),
        (InvocationValue("1"), NodeId("b")),
    ],
    ids=["a failure", "large", "a NUL", "another source"],
)
def test_results_end_before_one_that_does_not_fit(content, source):
    usual = WireMessage(1, InvocationValue("1"), LEADER, None), 0
    _, count = batch_of_results([usual, (WireMessage(2, content, source, None), 0), usual])
    assert count == 1


def test_fullest_batch_is_accepted_and_decoded_in_one_step():
    writer, count = BatchWriter(), 0
    while not writer.is_full:
        count += writer.add(request(Invocation(AddressableReference("W", NoKey()), "m", "")).message, 1)
    assert len(invocations_in(writer.batch().batch, CLIENT)) == count <= MAX_CALLS
    assert writer.add(request(Invocation(ANN, "pay", "x" * 3_900)).message, 1)
    assert len(writer.batch().SerializeToString()) < 32 * 1_024


VALID = ["1", "1000", "Wallet", "sann", "pay", "[]", "", ""]


@pytest.mark.parametrize(
    ("field", "text"),
    [
        *[(0, "x"), (0, "0"), (0, "9" * 30), (1, "-1"), (1, "9" * 400), (2, ""), (2, "W" * 2_000)],
        *[(3, ""), (3, "xann"), (3, "lann"), (3, "i" + "9" * 11), (3, "s" * 3_000), (4, ""), (7, "[1]"), (7, "{")],
        (7, "\0"),
    ],
    ids=lambda value: repr(value)[:12],
)
def test_malformed_batch_names_its_invocation(field, text):
    fields = [*VALID, *VALID[:field], text, *VALID[field + 1 :]]
    with pytest.raises(DecodeError, match=r"invocation [23] is malformed"):
        invocations_in("\0".join(fields), CLIENT)


def test_batch_with_too_many_invocations_is_rejected():
    with pytest.raises(DecodeError):
        invocations_in("\0".join(VALID * (MAX_CALLS + 1)), CLIENT)


@pytest.mark.parametrize("text", ["a", "a\0default\x001", "a\0default\0x\x001", "\0default"])
def test_malformed_results_are_rejected(text):
    with pytest.raises(DecodeError):
        results_in(text)
