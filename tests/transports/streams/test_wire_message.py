"""The fast codec of the actor stream is equivalent to the protobuf codec."""

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from orbit_net._rpc.codec.parser_steps import parser_steps
from orbit_net._rpc.codec.steps import drain
from orbit_net._transports.streams.wire_message import WireMessage, opened
from orbit_net.codec import Codec
from orbit_net.errors import DecodeError
from orbit_net.model import (
    AddressableReference,
    Failure,
    InfoRequest,
    InfoResponse,
    Int32Key,
    Int64Key,
    Invocation,
    InvocationFailure,
    InvocationReason,
    InvocationValue,
    NodeId,
    NoKey,
    RoutedUnicast,
    StringKey,
    Unicast,
)
from orbit_net.proto.orbit.shared import MessageProto
from orbit_net.server import Server
from support.cluster import cluster
from support.function_calls import recorded_calls

CODEC = Codec()

words = st.text(min_size=1, max_size=6) | st.sampled_from(["x" * 127, "ü" * 64, "x" * 200])
names = st.text("abü-", min_size=1, max_size=5) | st.just("n" * 130)
nodes = st.builds(NodeId, names, names)
keys = (
    st.builds(StringKey, st.text(max_size=5) | st.just("k" * 300))
    | st.builds(Int32Key, st.integers(-(2**31), 2**31 - 1))
    | st.builds(Int64Key, st.integers(-(2**63), 2**63 - 1))
    | st.just(NoKey())
)
references = st.builds(AddressableReference, names, keys)
invocations = st.builds(
    Invocation,
    references,
    words,
    st.text(max_size=5) | words | st.just("x" * 20_000),
    st.sampled_from(InvocationReason),
    st.just(()) | st.tuples(references),
    st.just(()) | st.tuples(nodes),
)
contents = (
    invocations
    | st.builds(InvocationValue, st.just("") | words)
    | st.builds(InvocationFailure, words, words)
    | st.builds(Failure, words, st.booleans())
    | st.builds(InfoResponse, nodes)
    | st.just(InfoRequest())
)
targets = st.none() | st.builds(Unicast, nodes) | st.builds(RoutedUnicast, st.tuples(nodes, nodes))
counts = st.sampled_from([0, 1, 127, 128, 16_383, 16_384, 2_097_151, 2_097_152, 2**40, 2**63 - 1]) | st.integers(
    0, 2**63 - 1
)
numbers = counts | st.sampled_from([-1, -(2**63)])
messages = st.builds(
    WireMessage, numbers, contents, st.none() | nodes, targets, counts, numbers, numbers, st.just("") | words
)


def parts(message):
    """Return all that a message says."""
    return tuple(getattr(message, name) for name in WireMessage.__slots__)


def reading(read, data):
    """Return what is read of some bytes, or that they are refused."""
    try:
        return parts(opened(read(data)))
    except DecodeError as error:
        return str(error)


def in_steps(data):
    return drain(parser_steps(WireMessage.FromString, data, accelerated=True))


def long_way(data):
    """Read by the messages of protobuf alone."""
    return CODEC.decode(data, MessageProto)


@pytest.mark.slow
@given(messages)
def test_fast_codec_writes_the_same_bytes_as_the_protobuf_codec(message):
    data = message.SerializeToString()
    assert data == CODEC.encode(message.to_proto(), MessageProto)
    assert parts(opened(WireMessage.FromString(data))) == parts(message)
    assert parts(opened(in_steps(data))) == parts(message)


@pytest.mark.slow
@settings(max_examples=500)
@given(messages, messages, st.data())
def test_fast_and_protobuf_codecs_agree_on_corrupted_input(message, other, data):
    one, two = message.SerializeToString(), other.SerializeToString()
    at, to = data.draw(st.integers(0, len(one))), data.draw(st.integers(0, len(two)))
    byte = bytes([data.draw(st.integers(0, 255))])
    for changed in (one[:at], one[at:], one + two, one[:at] + two[to:], one[:at] + byte + one[at + 1 :], byte + one):
        assert reading(WireMessage.FromString, changed) == reading(long_way, changed) == reading(in_steps, changed)


@pytest.mark.once
@pytest.mark.parametrize("method", ["debit", "m" * 300])
@pytest.mark.parametrize("arguments", ["", "[1]", "x" * 300])
def test_invocations_and_results_of_any_size_take_the_fast_decode_path(method, arguments):
    content = Invocation(AddressableReference("Account", StringKey("42")), method, arguments)
    for said in (content, InvocationValue(arguments)):
        message = WireMessage(700_000, said, NodeId("a"), Unicast(NodeId("b")), 1, 30_000, 2**50, "10.0.0.1")
        assert type(WireMessage.FromString(message.SerializeToString())) is WireMessage


@pytest.mark.slow
@given(st.integers(-(2**63), 2**63 - 1))
@example(0)
def test_actor_call_cancellation_encodes_as_only_a_message_id_and_a_flag(number):
    message = WireMessage.withdrawal(number)
    data = message.SerializeToString()
    assert data == CODEC.encode(MessageProto(message_id=number, withdrawn=True), MessageProto)
    assert parts(opened(WireMessage.FromString(data))) == parts(message)


class Watching:
    """An interceptor that keeps the classes of the messages that it sees."""

    def __init__(self):
        self.seen = set()

    async def __call__(self, call, proceed):
        if call.method.endswith("OpenStream"):
            call.on_send(self.see)
            call.on_receive(self.see)
        await proceed(call)

    async def see(self, message):
        """Note it."""
        self.seen.add(type(message))
        return message


@pytest.mark.slow(all_loops=True)
@pytest.mark.anyio
async def test_interceptors_of_actor_calls_see_ordinary_protobuf_messages():
    asking, asked = Watching(), Watching()
    async with cluster("n1", "c1", interceptors=[asking]) as ([node, caller], wires):
        async with Server([node.service], interceptors=[asked]) as server:
            wires.serve("n1:1", server.serve_stream)
            assert await caller.ref("Ledger", "a").invoke("add", 3) == 3
            assert asking.seen == asked.seen == {MessageProto}
            await node.drain()


@pytest.mark.slow(all_loops=True)
@pytest.mark.anyio
async def test_custom_server_codec_is_used_to_decode_actor_messages():
    types = set()

    class Careful(Codec):
        def decode(self, data, message_type):
            types.add(message_type)
            return super().decode(data, message_type)

    assert Codec().is_usual
    assert not Careful().is_usual
    assert not Codec(max_elements=10).is_usual
    async with cluster("n1", "c1") as ([node, caller], wires):
        async with Server([node.service], codec=Careful()) as server:
            wires.serve("n1:1", server.serve_stream)
            assert await caller.ref("Ledger", "a").invoke("add", 3) == 3
            assert MessageProto in types
            assert WireMessage not in types
            await node.drain()


def invocation_of(key):
    content = Invocation(AddressableReference("Ab", key), "debit", "[]")
    return WireMessage(1, content, None, None).SerializeToString()


@pytest.mark.slow
@pytest.mark.parametrize("key", [StringKey(""), StringKey("ü"), StringKey("k" * 119), Int32Key(0), NoKey()])
def test_fast_and_protobuf_codecs_agree_on_each_changed_byte_of_a_reference(key):
    data = invocation_of(key)
    start = data.index(b"\x0a\x02Ab")
    for at in range(start - 1, start + 10):
        for byte in range(256):
            changed = data[:at] + bytes([byte]) + data[at + 1 :]
            assert reading(WireMessage.FromString, changed) == reading(long_way, changed)


@pytest.mark.cpython
def test_invocation_of_a_new_actor_is_decoded_in_few_function_calls():
    data = invocation_of(StringKey("in no other test"))
    with recorded_calls() as codes:
        WireMessage.FromString(data)
    assert len(codes) < 22
