"""``Any`` with types that the generated tree lacks, and messages of other libraries."""

import json

import pytest
from google.protobuf import any_pb2, api_pb2, empty_pb2, field_mask_pb2, json_format, struct_pb2, wrappers_pb2
from google.protobuf.descriptor_pb2 import FileOptions
from grpclib.const import Cardinality, Handler

from orbit_net._rpc.codec.json.codec import WebJsonCodec, has_json
from orbit_net.codec import Codec
from orbit_net.compiler import load_protos
from orbit_net.details import ErrorInfo
from orbit_net.errors import CodecError, DecodeError, EncodeError
from orbit_net.testing import ChannelFor


@pytest.fixture(scope="module")
def any_class(tmp_path_factory):
    folder = tmp_path_factory.mktemp("protos")
    text = 'syntax = "proto3"; import "google/protobuf/any.proto"; message Box { google.protobuf.Any item = 1; }'
    (folder / "box.proto").write_text(f"\n// PyPy runs this file,\n /* and must skip * comments. */ {text}")
    return load_protos(folder).google.protobuf.Any


@pytest.mark.parametrize(
    "message",
    [
        wrappers_pb2.Int64Value(value=7),
        empty_pb2.Empty(),
        field_mask_pb2.FieldMask(paths=["a_b", "c"]),
        json_format.ParseDict({"a": [1.5, None]}, struct_pb2.Struct()),
        api_pb2.Api(name="a"),
        FileOptions(java_package="a"),
    ],
    ids=lambda message: type(message).__name__,
)
def test_packed_google_message_has_googles_binary_and_json_forms(any_class, message):
    ours, theirs = any_class.pack(message), any_pb2.Any()
    theirs.Pack(message)
    assert bytes(ours) == theirs.SerializeToString()
    assert ours.to_dict() == json_format.MessageToDict(theirs)
    assert any_class.from_json(ours.to_json()).unpack().SerializeToString() == message.SerializeToString()


def test_error_details_unpack_without_an_import_in_the_protos(any_class):
    assert any_class.from_json(any_class.pack(ErrorInfo(reason="X")).to_json()).unpack() == ErrorInfo(reason="X")


@pytest.mark.parametrize("name", ["google.protobuf.Nope", "google.rpc", "os.path", "", "\ud800", "a\0b"], ids=ascii)
def test_unknown_type_url_is_a_codec_error(any_class, name):
    with pytest.raises(CodecError, match="unregistered"):
        any_class.from_dict({"@type": f"host/{name}"})


def test_packing_a_non_message_into_protobuf_any_raises_and_names_its_class(any_class):
    with pytest.raises(EncodeError, match="dict"):
        any_class.pack({})


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.anyio
async def test_protobuf_py_messages_work_in_calls_json_and_any(any_class):
    from protobuf.wkt.google.protobuf.descriptor_pb import DescriptorProto

    async def echo(stream):
        await stream.send_message(await stream.recv_message())

    class Echo:
        def __mapping__(self):
            return {"/a.B/C": Handler(echo, Cardinality.UNARY_UNARY, DescriptorProto, DescriptorProto)}

    message, codec = DescriptorProto(name="a"), WebJsonCodec(100)
    async with (
        ChannelFor([Echo()]) as channel,
        channel.request("/a.B/C", Cardinality.UNARY_UNARY, DescriptorProto, DescriptorProto) as call,
    ):
        await call.send_message(message)
        assert await call.recv_message() == message
    with pytest.raises(DecodeError, match="DescriptorProto"):
        Codec().decode(b"\xff", DescriptorProto)
    assert has_json(DescriptorProto)
    assert json.loads(codec.encode(message, DescriptorProto)) == {"name": "a"}
    assert codec.decode(b'{"name": "a", "new": 1}', DescriptorProto) == message
    assert any_class.pack(message).unpack().name == "a"
