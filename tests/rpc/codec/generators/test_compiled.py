"""The compiled codec on unusual but valid protobuf input and Python classes."""

import datetime
import gc
import math
import weakref
from dataclasses import dataclass

import betterproto2
import pytest
from google.protobuf.wrappers_pb2 import StringValue

import support.everything.everything.v1 as ours
from orbit_net._rpc.codec.fields import is_compilable
from orbit_net._rpc.codec.generators.compilation import source_of
from orbit_net.codec import Codec
from orbit_net.errors import DecodeError
from support.everything.google.protobuf import Any, ListValue, Struct, Value
from support.everything_google import google

CODEC = Codec()
Everything, Scalars, Presence, Lists, Maps = ours.Everything, ours.Scalars, ours.Presence, ours.Lists, ours.Maps


def decode(data, cls):
    """Return the message."""
    return CODEC.decode(data, cls)


def encode(message):
    """Return the bytes."""
    return CODEC.encode(message, type(message))


def test_repeated_occurrences_of_a_protobuf_submessage_are_merged():
    """Single values: the last one; lists are joined; nested messages are merged in turn."""
    first = Everything(scalars=Scalars(an_int32=1, a_string="a"), inside=Everything(lists=Lists(an_int32=[1])))
    second = Everything(scalars=Scalars(an_int32=2, a_bool=True), inside=Everything(lists=Lists(an_int32=[2])))
    found = decode(encode(first) + encode(second), Everything)
    assert found.scalars == Scalars(an_int32=2, a_string="a", a_bool=True)
    assert found.inside == Everything(lists=Lists(an_int32=[1, 2]))


def test_unknown_fields_of_merged_submessages_are_kept_in_order():
    data = b"\x0a\x03\xf8\x01\x01\x0a\x00\x0a\x03\xf8\x01\x02" + b"\x32\x05\x0a\x03\xf8\x01\x03" * 2
    found = decode(data, Everything)
    assert found.scalars._unknown_fields == b"\xf8\x01\x01\xf8\x01\x02"
    assert found.inside.scalars._unknown_fields == b"\xf8\x01\x03\xf8\x01\x03"
    assert encode(found) == b"\x0a\x06\xf8\x01\x01\xf8\x01\x02\x32\x08\x0a\x06\xf8\x01\x03\xf8\x01\x03"


def test_the_last_member_of_a_oneof_wins():
    """An earlier member is cleared, also by an empty later one; a message is merged with itself only."""
    number, text, flag = b"\x40\x05", b"\x4a\x00", b"\x70\x00"
    assert decode(number + text, Everything) == Everything(text="")
    assert decode(text + flag, Everything) == Everything(flag=False)
    part = encode(Everything(scalars_choice=Scalars(an_int32=1)))
    other = encode(Everything(scalars_choice=Scalars(a_bool=True)))
    assert decode(part + other, Everything).scalars_choice == Scalars(an_int32=1, a_bool=True)
    assert decode(part + number + other, Everything).scalars_choice == Scalars(a_bool=True)


def test_timestamp_split_across_two_records_is_merged():
    found = decode(b"\x0a\x02\x08\x05\x0a\x03\x10\xe8\x07", ours.WellKnown)
    assert found.instant == datetime.datetime(1970, 1, 1, 0, 0, 5, 1, tzinfo=datetime.UTC)


def test_duration_split_across_records_is_merged_then_range_checked():
    less = encode(ours.WellKnown(span=datetime.timedelta(seconds=-1.5)))
    second = google.WellKnown()
    second.span.seconds = -3
    assert decode(less + second.SerializeToString(), ours.WellKnown).span == datetime.timedelta(seconds=-3.5)
    second.span.seconds = 3
    with pytest.raises(DecodeError, match=r"Duration.* 3 .*-500000000"):
        decode(less + second.SerializeToString(), ours.WellKnown).span.total_seconds()


def test_map_entries_default_missing_parts_and_last_duplicate_key_wins():
    assert decode(b"\x62\x00", Maps).l == {"": ours.Colour.UNSPECIFIED}
    assert decode(b"\x6a\x03\x0a\x01k", Maps).m == {"k": Scalars()}
    assert decode(b"\x7a\x03\x0a\x01k", Maps).o == {"k": datetime.timedelta(0)}
    assert decode(b"\x5a\x03\x12\x01a\x5a\x05\x12\x01b\x08\x00", Maps).k == {False: "b"}
    assert decode(b"\x6a\x08\x12\x02\x18\x01\x12\x02\x68\x01", Maps).m == {"": Scalars(an_int32=1, a_bool=True)}
    assert decode(b"\x5a\x05\x18\x01\x12\x01a", Maps).k == {False: "a"}  # an unknown field in an entry is dropped


@pytest.mark.parametrize(
    ("data", "field", "values"),
    [
        (b"\x18\x01\x18\x02", "an_int32", [1, 2]),
        (b"\x1a\x02\x01\x02\x18\x03\x1a\x00", "an_int32", [1, 2, 3]),
        (b"\x1a\x03\x01\xac\x02", "an_int32", [1, 300]),
        (b"\x38\x01\x3a\x03\x02\xff\x01", "a_sint32", [-1, 1, -128]),
        (b"\x68\x01\x6a\x03\x00\x80\x01", "a_bool", [True, False, True]),
        (b"\x15\x00\x00\x80\x3f\x12\x04\x00\x00\x00\x40", "a_float", [1.0, 2.0]),
        (b"\x80\x01\x01\x82\x01\x03\x02\xe8\x07", "colour", [1, 2, 1000]),
    ],
)
def test_repeated_fields_decode_from_packed_and_unpacked_forms(data, field, values):
    assert getattr(decode(data, Lists), field) == values


def test_fields_are_encoded_in_field_number_order():
    @dataclass(eq=False, repr=False)
    class Turned(betterproto2.Message):
        second: int = betterproto2.field(2, betterproto2.TYPE_INT32)
        first: int = betterproto2.field(1, betterproto2.TYPE_INT32)

    assert encode(Turned(first=1, second=2)) == b"\x08\x01\x10\x02"


def test_oversized_varint_is_truncated_to_the_field_width():
    wide = b"\x85\x80\x80\x80\x80\x01"
    assert decode(b"\x18" + wide, Scalars).an_int32 == 5
    assert decode(b"\x28" + wide, Scalars).a_uint32 == 5
    assert decode(b"\x38" + wide, Scalars).a_sint32 == -3
    assert decode(b"\x80\x01" + wide, Scalars).colour == 5
    assert decode(b"\x18\xff\xff\xff\xff\x0f", Scalars).an_int32 == -1
    assert decode(b"\x68" + wide, Scalars).a_bool is True
    assert decode(b"\x1a\x06" + wide, Lists).an_int32 == [5]
    assert decode(b"\x3a\x06" + wide, Lists).a_sint32 == [-3]


def test_open_enum_keeps_unknown_and_negative_numbers():
    found = decode(encode(Scalars(colour=ours.Colour(77))), Scalars)
    assert found.colour == 77
    assert isinstance(found.colour, ours.Colour)
    assert repr(found.colour) == repr(ours.Colour(77))
    assert decode(encode(Scalars(colour=-1)), Scalars).colour is ours.Colour.BELOW


def test_negative_zero_nan_and_infinities_round_trip():
    assert encode(Scalars(a_double=-0.0)) == google.Scalars(a_double=-0.0).SerializeToString() != b""
    assert encode(Scalars(a_float=-0.0)) == google.Scalars(a_float=-0.0).SerializeToString() != b""
    assert math.copysign(1, decode(encode(Scalars(a_double=-0.0)), Scalars).a_double) == -1
    found = decode(encode(Lists(a_float=[math.inf, -math.inf, math.nan])), Lists).a_float
    assert found[:2] == [math.inf, -math.inf]
    assert math.isnan(found[2])


def test_optional_field_set_to_its_default_is_encoded():
    empty = Presence(a_double=0.0, an_int32=0, a_bool=False, a_string="", some_bytes=b"", colour=0, scalars=Scalars())
    assert decode(encode(empty), Presence) == empty
    assert encode(Presence()) == b""
    assert decode(b"", Presence).a_string is None


def test_unknown_fields_are_reencoded_byte_for_byte():
    unknown = b"\xf8\x81\x00\x81\x00\xfb\x01\x08\x01\xfc\x01\x1d\x01\x02\x03\x04\xfa\x01\x03abc\xf9\x01" + bytes(8)
    found = decode(b"\x18\x05" + unknown, Scalars)
    assert found.an_int32 == 5
    assert encode(found) == b"\x18\x05" + unknown


@pytest.mark.parametrize(
    ("micros", "seconds", "nanos"),
    [(-1_500_000, -1, -500_000_000), (-1, 0, -1000), (-1_000_000, -1, 0), (1_500_000, 1, 500_000_000), (0, 0, 0)],
)
def test_negative_duration_encodes_both_parts_negative_like_google_protobuf(micros, seconds, nanos):
    span = datetime.timedelta(microseconds=micros)
    data = encode(ours.WellKnown(span=span))
    read = google.WellKnown.FromString(data).span
    assert (read.seconds, read.nanos) == (seconds, nanos)
    assert read.ToTimedelta() == span
    assert decode(data, ours.WellKnown).span == span


@pytest.mark.parametrize("instant", [datetime.datetime.min, datetime.datetime.max, datetime.datetime(1969, 12, 31, 23)])
def test_extreme_datetimes_round_trip_in_any_time_zone(instant):
    for zone in (datetime.UTC, datetime.timezone(datetime.timedelta(hours=2))):
        try:
            value = instant.replace(tzinfo=datetime.UTC).astimezone(zone)
        except OverflowError:
            continue
        message = ours.WellKnown(instant=value)
        assert decode(encode(message), ours.WellKnown).instant == value
        assert encode(message) == bytes(message)


def test_nested_struct_and_any_messages_round_trip():
    value = Value(struct_value=Struct(fields={"a": Value(list_value=ListValue(values=[Value(number_value=1.0)]))}))
    message = ours.WellKnown(struct=Struct(fields={"v": value}), any=Any(type_url="x/y", value=b"\x08\x01"))
    assert encode(message) == bytes(message)
    assert decode(bytes(message), ours.WellKnown) == message


def test_field_names_cannot_collide_with_generated_codec_variables():
    own = ["value", "end", "message", "unknown", "parts", "state", "class_", "depth", "encode", "decode", "far"]
    given = dict.fromkeys(own, 3)
    message = Everything(data="d", position=b"p", **given, farther=Scalars(an_int32=1), farthest="f", self=Everything())
    assert encode(message) == bytes(message)
    assert decode(bytes(message), Everything) == message
    odd = ours.Message(lambda_=1, self=ours.Message())
    assert decode(encode(odd), ours.Message) == odd


def test_message_subclass_encodes_as_its_parent_and_decodes_as_itself():
    class Special(Scalars):
        pass

    assert encode(Presence(scalars=Special(an_int32=1))) == encode(Presence(scalars=Scalars(an_int32=1)))
    assert CODEC.encode(Special(an_int32=1), Scalars) == b"\x18\x01"
    assert not is_compilable(Special)
    assert type(CODEC.decode(b"\x18\x01", Special)) is Special
    assert CODEC.encode(Special(an_int32=1), Special) == b"\x18\x01"


def test_google_and_pydantic_message_classes_are_not_compiled():
    assert CODEC.decode(CODEC.encode(StringValue(value="x"), StringValue), StringValue).value == "x"

    @dataclass(eq=False, repr=False)
    class Validated(betterproto2.Message):
        __pydantic_core_schema__ = None
        number: int = betterproto2.field(1, betterproto2.TYPE_INT32)

    assert not is_compilable(Validated)
    assert not is_compilable(StringValue)
    assert not is_compilable(3)


def test_decoding_calls_a_custom_post_init():
    made = []

    @dataclass(eq=False, repr=False)
    class Hooked(betterproto2.Message):
        number: int = betterproto2.field(1, betterproto2.TYPE_INT32)

        def __post_init__(self):
            made.append(self.number)
            super().__post_init__()

    assert CODEC.decode(b"\x08\x05", Hooked).number == 5
    assert made == [0]


@pytest.mark.cpython  # a loop that PyPy has compiled keeps the classes that it saw
def test_compiled_codec_does_not_keep_message_classes_alive():
    def use():
        @dataclass(eq=False, repr=False)
        class Passing(betterproto2.Message):
            number: int = betterproto2.field(1, betterproto2.TYPE_INT32)
            more: Scalars = betterproto2.field(2, betterproto2.TYPE_MESSAGE, optional=True)  # noqa: RUF009

        codec = Codec()
        codec.decode(codec.encode(Passing(number=1), Passing), Passing)
        codec.decode(bytes(Passing(number=1)) * 20_000, Passing)
        return weakref.ref(Passing)

    passing = use()
    gc.collect()
    assert passing() is None


def test_generated_codec_source_is_valid_python_naming_class_and_fields():
    text = source_of(Everything)
    assert text.startswith("# support.everything.everything.v1.Everything\n")
    assert "def encode(message):" in text
    assert "message.farthest" in text
    compile(text, "text", "exec")
    assert max(map(len, text.splitlines())) <= 200
