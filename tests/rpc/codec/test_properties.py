"""Messages of a proto with every feature, against betterproto2's own code and google.protobuf's parser."""

import math
import re
from datetime import timedelta
from unittest import mock

import betterproto2
import pytest
from google.protobuf import json_format
from google.protobuf.internal import api_implementation
from google.protobuf.unknown_fields import UnknownFieldSet
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import support.everything.everything.v1 as ours
from orbit_net.codec import Codec
from orbit_net.errors import DecodeError
from support.everything_google import google
from support.everything_strategies import messages, mutations

pytestmark = [pytest.mark.once, pytest.mark.jit]

CODEC = Codec()
WRAPPERS = {
    f"google.protobuf.{name}Value"
    for name in ["Double", "Float", "Int64", "UInt64", "Int32", "UInt32", "Bool", "String", "Bytes"]
}
CLASSES = ["Scalars", "Presence", "Lists", "Maps", "WellKnown", "Everything", "Message"]

_LONG_TAG = re.compile(rb"[\x80-\xff](\0|[\x80-\xff]{3})") if api_implementation.Type() == "python" else None
"""What may be a tag of more bytes than it needs, or than there are. The parser that google.protobuf has where it has no
compiled one, as on PyPy, knows tags by their usual bytes only."""

few = settings(max_examples=60, suppress_health_check=list(HealthCheck))
classes = pytest.mark.parametrize("name", CLASSES)


@pytest.mark.slow
@classes
@few
@given(st.data())
def test_any_message_round_trips_and_agrees_with_betterproto2_and_google(name, data):
    cls, theirs = getattr(ours, name), getattr(google, name)
    message = data.draw(messages(cls))
    encoded = CODEC.encode(message, cls)
    assert encoded == bytes(message) == betterproto2.Message.__bytes__(message)
    assert CODEC.decode(encoded, cls) == message
    assert cls.parse(encoded) == message
    read = theirs.FromString(encoded)
    assert not len(UnknownFieldSet(read))
    assert CODEC.decode(read.SerializeToString(), cls) == message


@pytest.mark.slow
@pytest.mark.parametrize("name", ["Scalars", "Presence", "Lists"])
@few
@given(st.data())
def test_message_json_round_trips_through_google_protobuf(name, data):
    """Each side reads the JSON of the other as the same message."""
    cls, theirs = getattr(ours, name), getattr(google, name)
    message = data.draw(messages(cls))
    assert cls.from_json(message.to_json()) == message
    # Google's parser rejects the form in which both sides write the largest float.
    read = json_format.Parse(message.to_json().replace("3.4028235e+38", "3.4028234e+38"), theirs())
    assert cls.parse(read.SerializeToString()) == message
    assert bytes(cls.from_json(json_format.MessageToJson(read))) == bytes(message)


@pytest.mark.slow
@few
@given(st.data())
def test_unpacked_repeated_fields_encode_like_google_protobuf(data):
    message = data.draw(messages(ours.Unpacked))
    encoded = CODEC.encode(message, ours.Unpacked)
    assert encoded == google.Unpacked.FromString(bytes(message)).SerializeToString()
    assert CODEC.decode(encoded, ours.Unpacked) == CODEC.decode(bytes(message), ours.Unpacked) == message


part = st.one_of(st.integers(-3, 3), st.sampled_from([10**9 - 1, 10**9, 2**31 - 1]))
long = st.one_of(part, st.integers(315_575_999_999, 315_576_000_001), st.just(2**63 - 1))
sign = st.sampled_from([-1, 1])


@pytest.mark.release
@settings(max_examples=300)
@given(long, st.one_of(part, st.integers(0, 10**9)), sign, sign)
def test_any_duration_is_forwarded_unchanged_and_invalid_ones_raise_on_use(
    seconds, nanos, sign_of_seconds, sign_of_nanos
):
    seconds, nanos = seconds * sign_of_seconds, nanos * sign_of_nanos
    written = google.WellKnown()
    written.span.seconds, written.span.nanos = seconds, nanos
    data = written.SerializeToString()
    try:
        text = written.span.ToJsonString()  # it has a look at signs and ranges
    except ValueError:
        text = None
    found = CODEC.decode(data, ours.WellKnown)
    assert CODEC.encode(found, ours.WellKnown) == data
    if text is None:
        with pytest.raises(DecodeError, match="out of range"):
            found.span.total_seconds()
        return
    micros = abs(seconds) * 10**6 + abs(nanos) // 1000
    assert found.span == (-1 if seconds < 0 or nanos < 0 else 1) * timedelta(microseconds=micros)


@pytest.mark.slow
@classes
@few
@given(st.data())
def test_mutated_message_decodes_like_google_protobuf_or_raises_decode_error(name, data):
    cls, theirs = getattr(ours, name), getattr(google, name)
    damaged = data.draw(mutations(cls))
    check(damaged, cls, theirs)


@pytest.mark.slow
@classes
@few
@given(st.binary(max_size=40))
def test_random_bytes_decode_like_google_protobuf_or_raise_decode_error(name, damaged):
    check(damaged, getattr(ours, name), getattr(google, name))


def check(data, cls, theirs):
    """Compare the outcome of both parsers; what they find must be the same message."""
    try:
        read = theirs.FromString(data)
    except Exception:  # noqa: BLE001 - google.protobuf's parsers raise various things
        read = None
    message, reason = outcome(data, cls)
    counted, again = outcome(data, cls, count=True)
    assert reason == again
    if _LONG_TAG and _LONG_TAG.search(data):
        return
    if message is None:
        # We refuse more: field number 0 wherever it stands.
        assert read is None or "the group is broken" in reason
        return
    assert read is not None, f"google.protobuf refuses {data!r}"
    if has_odd_entry(read):
        return
    normalise(read)
    for found in (message, counted):
        back = theirs.FromString(CODEC.encode(found, cls))
        normalise(back)
        assert back.SerializeToString(deterministic=True) == read.SerializeToString(deterministic=True)


def outcome(data, cls, *, count=False):
    """Return the message or the text of the error, by the counting decoder or by the other one."""
    small = 0 if count else len(data)
    try:
        with mock.patch("orbit_net._rpc.codec.functions.SMALL", small):
            return Codec().decode(data, cls), None
    except DecodeError as error:
        return None, str(error)


def has_odd_entry(message):
    """Whether upb has put a whole map entry aside for a field in it that it does not know; we drop only that field."""
    maps = {field.number for field in message.DESCRIPTOR.fields if is_map(field)}
    if any(unknown.field_number in maps for unknown in UnknownFieldSet(message)):
        return True
    return any(has_odd_entry(nested) for _, nested in nested_of(message))


def normalise(message):
    """Drop the unknown fields of wrapped values, which a plain value cannot hold, and bring NaNs to one NaN.

    Python's floats are doubles: what becomes of the bits of a float's NaN is the processor's business.
    """
    for field, value in message.ListFields():
        if is_map(field):
            for key in [key for key in value if value[key] != value[key]]:
                value[key] = math.nan
        elif field.cpp_type in (field.CPPTYPE_FLOAT, field.CPPTYPE_DOUBLE):
            if not field.is_repeated:
                setattr(message, field.name, math.nan if value != value else value)
            else:
                value[:] = [math.nan if one != one else one for one in value]
    for _, nested in nested_of(message):
        name = nested.DESCRIPTOR.full_name
        if name in WRAPPERS or name in ("google.protobuf.Timestamp", "google.protobuf.Duration"):
            nested.DiscardUnknownFields()
        normalise(nested)


def nested_of(message):
    """Yield each message within a message, with its field."""
    for field, value in message.ListFields():
        if is_map(field):
            if field.message_type.fields_by_name["value"].message_type is not None:
                yield from ((field, value[key]) for key in value)
        elif field.message_type is not None:
            yield from ((field, one) for one in (value if field.is_repeated else [value]))


def is_map(field):
    """Whether a field of google.protobuf is a map."""
    return field.message_type is not None and field.message_type.GetOptions().map_entry
