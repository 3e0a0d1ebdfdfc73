"""The codec that delegates to the methods of the message classes."""

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from orbit_net._rpc.codec.codec import content_type_of
from orbit_net.codec import MessageCodec
from orbit_net.errors import DecodeError, EncodeError
from orbit_net.proto.orbit.shared import NodeIdProto as NodeId


def test_message_codec_round_trips_betterproto_messages():
    codec = MessageCodec()
    node = NodeId(key="node-1", namespace="tests")
    data = codec.encode(node, NodeId)
    assert data == bytes(node)
    assert codec.decode(data, NodeId) == node


def test_message_codec_round_trips_google_protobuf_messages():
    codec = MessageCodec()
    assert codec.decode(codec.encode(StringValue(value="x"), StringValue), StringValue).value == "x"


def test_message_codec_rejects_another_type_and_names_both():
    with pytest.raises(EncodeError, match="takes NodeIdProto, not StringValue"):
        MessageCodec().encode(StringValue(), NodeId)


def test_message_codec_wraps_a_field_type_error_in_encode_error():
    with pytest.raises(EncodeError, match="NodeIdProto cannot be encoded") as raised:
        MessageCodec().encode(NodeId(key=3), NodeId)
    assert raised.value.__cause__ is not None


def test_message_codec_decode_error_names_type_and_size():
    with pytest.raises(DecodeError, match=r"3 bytes.*StringValue"):
        MessageCodec().decode(b"\xff\xff\xff", StringValue)


@pytest.mark.parametrize(("subtype", "expected"), [("proto", b"application/grpc"), ("json", b"application/grpc+json")])
def test_content_type_includes_the_codec_subtype_unless_it_is_proto(subtype, expected):
    codec = MessageCodec()
    codec.__content_subtype__ = subtype
    assert content_type_of(codec) == expected


def test_codec_without_subtype_uses_application_grpc():
    assert content_type_of(object()) == b"application/grpc"
