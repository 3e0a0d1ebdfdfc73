"""Rich error details: packing, unpacking, and corrupt or unknown messages."""

from types import SimpleNamespace

import betterproto2
import pytest
from google.protobuf.wrappers_pb2 import StringValue
from hypothesis import given
from hypothesis import strategies as st

from orbit_net import details as module
from orbit_net.details import (
    AnyMessage,
    BadRequest,
    ErrorInfo,
    RetryInfo,
    RichStatus,
    StatusDetailsCodec,
)
from orbit_net.errors import EncodeError, RpcError
from orbit_net.proto.orbit.shared import NodeIdProto
from orbit_net.status import Status
from support.details import EACH


def encoded(details, codec=None):
    """Return the bytes of an error with the status ABORTED."""
    return (codec or StatusDetailsCodec()).encode(Status.ABORTED, "text", details)


def decoded(data, codec=None):
    """Return the messages in them."""
    return (codec or StatusDetailsCodec()).decode(Status.ABORTED, "text", data)


def test_all_standard_error_details_round_trip():
    assert decoded(encoded(EACH)) == EACH
    for detail in EACH:
        assert decoded(encoded(detail)) == [detail]


def test_custom_detail_stays_an_any_unless_its_type_is_registered():
    data = encoded([NodeIdProto(key="a"), StringValue(value="b"), ErrorInfo(reason="C")])
    [node, text, info] = decoded(data)
    assert node == AnyMessage(type_url="type.googleapis.com/orbit.shared.NodeIdProto", value=b"\n\x01a")
    assert text == AnyMessage(type_url="type.googleapis.com/google.protobuf.StringValue", value=b"\n\x01b")
    assert info == ErrorInfo(reason="C")
    assert encoded([node, text, info]) == data
    codec = StatusDetailsCodec([NodeIdProto, StringValue])
    assert decoded(data, codec) == [NodeIdProto(key="a"), StringValue(value="b"), ErrorInfo(reason="C")]
    assert "12 types" in repr(codec)


def test_detail_type_is_the_last_segment_of_any_type_url():
    packed = AnyMessage(type_url="example.com/types/google.rpc.ErrorInfo", value=b"\n\x01x")
    assert StatusDetailsCodec().unpack(packed) == ErrorInfo(reason="x")
    nameless = AnyMessage(value=b"x")
    assert StatusDetailsCodec().unpack(nameless) == nameless


def test_prebuilt_rpc_status_is_encoded_unchanged():
    rich = RichStatus(code=5, message="other", details=[StatusDetailsCodec().pack(ErrorInfo(reason="x"))])
    assert encoded(rich) == bytes(rich)
    assert encoded(bytes(rich)) == bytes(rich)
    assert decoded(bytes(rich)) == [ErrorInfo(reason="x")]


@pytest.mark.parametrize("value", [object(), [1], {"a": 1}, "text", [ErrorInfo(), "text"]])
def test_non_message_status_details_raise_encode_error(value):
    with pytest.raises(EncodeError, match=r"cannot encode .* as status details"):
        encoded(value)


def test_unregistered_detail_class_must_be_packed_in_an_any():
    class Loose(betterproto2.Message):
        pass

    with pytest.raises(EncodeError, match=r"Loose .* pack it in an Any"):
        encoded([Loose()])


def test_unencodable_detail_error_names_the_field():
    with pytest.raises(EncodeError, match=r"ErrorInfo\.reason"):
        encoded([ErrorInfo(reason=5)])


def test_corrupt_status_has_no_details_and_corrupt_detail_stays_an_any():
    assert decoded(b"\xff") == []
    broken = AnyMessage(type_url="type.googleapis.com/google.rpc.ErrorInfo", value=b"\xff")
    assert decoded(bytes(RichStatus(details=[broken, AnyMessage()]))) == [broken, AnyMessage()]


@pytest.mark.slow
@given(st.binary(max_size=200))
def test_decoding_arbitrary_status_details_never_raises(data):
    for detail in decoded(data):
        assert isinstance(detail, betterproto2.Message)
    packed = AnyMessage(type_url="x/google.rpc.BadRequest", value=data)
    assert isinstance(StatusDetailsCodec().unpack(packed), (AnyMessage, BadRequest))


@pytest.mark.slow
@given(st.lists(st.builds(AnyMessage, type_url=st.text(max_size=20), value=st.binary(max_size=20)), max_size=4))
def test_unknown_detail_messages_round_trip_unchanged(packed):
    assert decoded(encoded(packed)) == packed


def test_constructed_rpc_error_exposes_message_details_by_type():
    error = RpcError(Status.ABORTED, "x", [RetryInfo(), ErrorInfo(reason="a"), ErrorInfo(reason="b")])
    assert error.detail(ErrorInfo) == ErrorInfo(reason="a")
    assert error.detail(BadRequest) is None
    assert len(error.rich_details) == 3
    assert RpcError(Status.ABORTED, "x", b"bytes").rich_details == ()
    assert RpcError(Status.ABORTED).rich_details == ()


def test_rich_details_are_unpacked_lazily_and_once():
    asked = []
    error = RpcError(Status.ABORTED, "x", b"data", unpack=lambda error: asked.append(error.details) or ["read"])
    assert asked == []
    assert error.rich_details == ["read"]
    assert error.rich_details == ["read"]
    assert asked == [b"data"]


def test_details_module_exports_are_sorted_and_resolvable():
    assert module.__all__ == sorted(module.__all__)
    exported = SimpleNamespace(**{name: getattr(module, name) for name in module.__all__})
    assert exported.AnyMessage.__name__ == "Any"
