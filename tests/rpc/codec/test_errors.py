"""Encode and decode errors of the compiled codec."""

import dataclasses
import datetime
from array import array

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import support.everything.everything.v1 as ours
from orbit_net.codec import Codec, MessageCodec
from orbit_net.errors import ConfigurationError, DecodeError, EncodeError

CODEC = Codec()
Everything, Scalars, Presence, Lists, Maps = ours.Everything, ours.Scalars, ours.Presence, ours.Lists, ours.Maps


def nested(levels, inner=b""):
    """Return the bytes of so many messages within each other in the field ``inside``."""
    for _ in range(levels):
        size = len(inner)
        length = bytes([size]) if size < 128 else bytes([size & 127 | 128, size >> 7])
        inner = b"\x32" + length + inner
    return inner


@pytest.mark.parametrize(
    ("data", "cls", "message"),
    [
        (b"\x18", Scalars, "Scalars.an_int32 at byte 1 of 1: field 3: the varint is longer than ten bytes or cut off"),
        (
            b"\x18\x80",
            Scalars,
            "Scalars.an_int32 at byte 1 of 2: field 3: the varint is longer than ten bytes or cut off",
        ),
        (
            b"\x18" + b"\xff" * 10 + b"\0",
            Scalars,
            "Scalars.an_int32 at byte 1 of 12: field 3: the varint is longer than",
        ),
        (b"\x80", Scalars, "Scalars at byte 0 of 1: a field tag is truncated"),
        (
            b"\x98\x80\x80\x80\x80\x00\x01",
            Scalars,
            "Scalars at byte 0 of 7: a field tag is longer than five bytes or larger",
        ),
        (
            b"\x98\x80\x80\x80\x10\x01",
            Scalars,
            "Scalars at byte 0 of 6: a field tag is longer than five bytes or larger",
        ),
        (b"\x00\x01", Scalars, "Scalars at byte 0 of 2: invalid field number 0"),
        (b"\x80\x00\x01", Scalars, "Scalars at byte 0 of 3: invalid field number 0"),
        (b"\x18\x01\x07\x01", Scalars, "Scalars at byte 2 of 4: invalid field number 0"),
        (b"\x1e\x01", Scalars, "Scalars.an_int32 at byte 1 of 2: field 3: wire type 6 does not exist"),
        (b"\x1f\x01", Scalars, "Scalars.an_int32 at byte 1 of 2: field 3: wire type 7 does not exist"),
        (b"\x1c", Scalars, "Scalars.an_int32 at byte 1 of 1: field 3: an end-group tag without a start"),
        (b"\xfb\x01", Scalars, "Scalars at byte 2 of 2: field 31: the group is broken, cut off or nested too deeply"),
        (b"\xfb\x01\xf4\x01", Scalars, "Scalars at byte 2 of 4: field 31: the group is broken"),
        (
            b"\x72\x05abc",
            Scalars,
            "Scalars.a_string at byte 1 of 5: field 14: the length is 5 bytes, but only 3 are left",
        ),
        (
            b"\x72\x84\x80\x80\x80\x80\x00abcd",
            Scalars,
            "Scalars.a_string at byte 1 of 11: field 14: the length is longer",
        ),
        (
            b"\x72",
            Scalars,
            "Scalars.a_string at byte 1 of 1: field 14: the length is longer than five bytes or cut off",
        ),
        (b"\x72\x03ab\xff", Scalars, "Scalars.a_string at byte 4 of 5: invalid UTF-8: invalid start byte"),
        (b"\x72\x03\xed\xa0\x80", Scalars, "Scalars.a_string at byte 2 of 5: invalid UTF-8"),
        (b"\x09\0\0\0\0", Scalars, "Scalars.a_double at byte 1 of 5: field 1: expected 8 bytes, but only 4 are left"),
        (b"\x15\0\0", Scalars, "Scalars.a_float at byte 1 of 3: field 2: expected 4 bytes, but only 2 are left"),
        (b"\xfd\x01\0\0", Scalars, "Scalars at byte 2 of 4: field 31: expected 4 bytes, but only 2 are left"),
        (
            b"\x0a\x09" + bytes(9),
            Lists,
            "Lists.a_double at byte 2 of 11: 9 bytes of packed values are not a multiple of 8",
        ),
        (
            b"\x1a\x02\x01\x80",
            Lists,
            "Lists.an_int32 at byte 2 of 4: a packed varint is truncated or longer than ten bytes",
        ),
        (
            b"\x1a\x0b" + b"\xff" * 10 + b"\0",
            Lists,
            "Lists.an_int32 at byte 2 of 13: a packed varint is truncated or longer than",
        ),
        (
            b"\x32\x04\x0a\x02\x72\x05",
            Everything,
            "Everything.inside.scalars.a_string at byte 5 of 6: field 14: the length is 5 bytes",
        ),
        (
            b"\x32\x06\x0a\x04\x72\x05ab",
            Everything,
            "Everything.inside.scalars.a_string at byte 5 of 8: field 14: the length is 5 bytes",
        ),
        # What would be complete if the occurrences were joined is not.
        (b"\x0a\x01\x18\x0a\x01\x05", Everything, "Everything.scalars.an_int32 at byte 3 of 6: field 3: the varint"),
        (b"\x5a\x02\x0a\x01", Maps, "Maps.k key at byte 3 of 4: field 1: the length is 1 bytes, but only 0 are left"),
        (b"\x5a\x02\x12\x01", Maps, "Maps.k[] at byte 3 of 4: field 2: the length is 1 bytes, but only 0 are left"),
        (b"\x6a\x05\x12\x03\x72\x01\xff", Maps, "Maps.m[].a_string at byte 6 of 7: invalid UTF-8: invalid start byte"),
        (b"\x6a\x03\x0a\x01\xff", Maps, "Maps.m key at byte 4 of 5: invalid UTF-8: invalid start byte"),
    ],
)
def test_decode_error_names_field_path_offset_and_cause(data, cls, message):
    with pytest.raises(DecodeError) as raised:
        CODEC.decode(data, cls)
    assert str(raised.value).startswith(message)


def test_decoder_accepts_100_nesting_levels_and_rejects_101():
    group = b"\xfb\x7f" * 2 + b"\xfc\x7f" * 2
    assert CODEC.decode(nested(100), Everything).inside is not None
    assert CODEC.decode(nested(98, group), Everything)._unknown_fields == b""
    with pytest.raises(DecodeError, match=r"Everything(\.inside){101} at byte \d+ of \d+: nested too deeply"):
        CODEC.decode(nested(101), Everything)
    with pytest.raises(DecodeError, match=r"group.*nested too deeply"):
        CODEC.decode(nested(99, group), Everything)


def test_merged_timestamp_with_out_of_range_nanos_raises_on_use():
    """What is merged into a good timestamp may not put its nanos out of their range, which would be another moment."""
    last = ours.WellKnown(instant=datetime.datetime.max.replace(tzinfo=datetime.UTC, microsecond=0))
    merged = CODEC.decode(bytes(last) + b"\x0a\x06\x10\x80\xa8\xd6\xb9\x07", ours.WellKnown)
    with pytest.raises(DecodeError, match="nanos 2000000000 is out of range"):
        merged.instant.isoformat()


INTEGERS = {
    "int32": (-(2**31), 2**31 - 1),
    "int64": (-(2**63), 2**63 - 1),
    "uint32": (0, 2**32 - 1),
    "uint64": (0, 2**64 - 1),
    "sint32": (-(2**31), 2**31 - 1),
    "sint64": (-(2**63), 2**63 - 1),
    "fixed32": (0, 2**32 - 1),
    "fixed64": (0, 2**64 - 1),
    "sfixed32": (-(2**31), 2**31 - 1),
    "sfixed64": (-(2**63), 2**63 - 1),
}


@pytest.mark.parametrize("kind", INTEGERS)
def test_integer_fields_accept_their_bounds_and_reject_values_beyond(kind):
    name = f"an_{kind}" if kind[0] == "i" else f"a_{kind}"
    low, high = INTEGERS[kind]
    for cls in (Scalars, Presence):
        for value in (low, high):
            message = cls(**{name: value})
            assert getattr(CODEC.decode(CODEC.encode(message, cls), cls), name) == value
            assert CODEC.encode(message, cls) == bytes(message)
        for value in (low - 1, high + 1, 2**70, -(2**70)):
            with pytest.raises(EncodeError, match=rf"{cls.__name__}\.{name}: {value} .*range.*{kind}"):
                CODEC.encode(cls(**{name: value}), cls)
        for value in ("1", 1.5, b"1", [1], object()):
            with pytest.raises(
                EncodeError, match=rf"{cls.__name__}\.{name}: expected an? {kind}, got {type(value).__name__}"
            ):
                CODEC.encode(cls(**{name: value}), cls)
    for value in (low - 1, high + 1):
        with pytest.raises(EncodeError, match=rf"Lists\.{name}\[2\]: {value} .*range.*{kind}"):
            CODEC.encode(Lists(**{name: [0, 200 if low == 0 else -200, value]}), Lists)
    with pytest.raises(EncodeError, match=rf"Lists\.{name}\[1\]: .*{kind}.*'x'"):
        CODEC.encode(Lists(**{name: [1, "x"]}), Lists)
    with pytest.raises(EncodeError, match=rf"Scalars\.{name}: expected an? {kind}, got NoneType"):
        CODEC.encode(Scalars(**{name: None}), Scalars)


@pytest.mark.parametrize(
    ("message", "text"),
    [
        (Scalars(a_float=3.5e38), "Scalars.a_float: 3.5e+38 is too large for a float of 32 bits"),
        (Scalars(a_float=10**400), "Scalars.a_float: 1000"),
        (Scalars(a_double=10**400), "Scalars.a_double: 1000"),
        (Scalars(a_double="x"), "Scalars.a_double: expected a double, got str 'x'"),
        (Scalars(a_double=None), "Scalars.a_double: expected a double, got NoneType None"),
        (Scalars(a_bool=2), "Scalars.a_bool: expected a bool, got int 2"),
        (Scalars(a_bool="x"), "Scalars.a_bool: expected a bool, got str 'x'"),
        (Scalars(a_bool=None), "Scalars.a_bool: expected a bool, got NoneType None"),
        (Scalars(a_string=b"x"), "Scalars.a_string: expected a str, got bytes b'x'"),
        (
            Scalars(a_string="a\ud800"),
            "Scalars.a_string: the string cannot be encoded as UTF-8: surrogates not allowed at character 1",
        ),
        (Scalars(a_string=None), "Scalars.a_string: expected a str, got NoneType None"),
        (Scalars(some_bytes="x"), "Scalars.some_bytes: expected bytes, got str 'x'"),
        (Scalars(some_bytes=[1, 2]), "Scalars.some_bytes: expected bytes, got list [1, 2]"),
        (Scalars(colour="RED"), "Scalars.colour: expected an enum, got str 'RED'"),
        (Scalars(colour=2**31), "Scalars.colour: 2147483648 is out of range for enum"),
        (Presence(scalars=3), "Presence.scalars: expected Scalars, got int 3"),
        (Presence(scalars=Presence()), "Presence.scalars: expected Scalars, got Presence Presence()"),
        (Presence(scalars=Scalars(a_string=1)), "Presence.scalars.a_string: expected a str, got int 1"),
        (Lists(a_string="abc"), "Lists.a_string: expected a list, got str 'abc'"),
        (Lists(an_int32=b"abc"), "Lists.an_int32: expected a list, got bytes b'abc'"),
        (Lists(an_int32=7), "Lists.an_int32: expected a list, got int 7"),
        (Lists(a_double={1.0: 2}), "Lists.a_double: expected a list, got dict {1.0: 2}"),
        (Lists(a_double=[1.0, "x"]), "Lists.a_double[1]: expected a double, got str 'x'"),
        (Lists(a_float=[1.0, 1e39]), "Lists.a_float[1]: 1e+39 is too large for a float of 32 bits"),
        (Lists(a_bool=[True, 2]), "Lists.a_bool[1]: expected a bool, got int 2"),
        (Lists(scalars=[Scalars(), None]), "Lists.scalars[1]: expected Scalars, got NoneType None"),
        (Lists(scalars=[Scalars(a_bool=3)]), "Lists.scalars[0].a_bool: expected a bool, got int 3"),
        (Lists(maybe=["a", None]), "Lists.maybe[1].value: expected a str, got NoneType None"),
        (Lists(instants=[None]), "Lists.instants[0]: expected a datetime, got NoneType None"),
        (Maps(a=[1]), "Maps.a: expected a mapping, got list [1]"),
        (Maps(a={"x": 1.0}), "Maps.a key: expected an int32, got str 'x'"),
        (Maps(a={2**31: 1.0}), "Maps.a key: 2147483648 is out of range for int32"),
        (Maps(a={1: "x"}), "Maps.a[1]: expected a double, got str 'x'"),
        (Maps(m={"k": Scalars(a_bool=3)}), "Maps.m['k'].a_bool: expected a bool, got int 3"),
        (Maps(m={"k": None}), "Maps.m['k']: expected Scalars, got NoneType None"),
        (Maps(o={"k": 1}), "Maps.o['k']: expected a timedelta, got int 1"),
        (ours.WellKnown(a_bool=3), "WellKnown.a_bool.value: expected a bool, got int 3"),
        (ours.WellKnown(an_int32=2**31), "WellKnown.an_int32.value: 2147483648 is out of range for int32"),
        (ours.WellKnown(span=1.5), "WellKnown.span: expected a timedelta, got float 1.5"),
        (ours.WellKnown(instant=datetime.date(2000, 1, 1)), "WellKnown.instant: expected a datetime, got date"),
        (ours.WellKnown(instant=datetime.datetime(2000, 1, 1)), "WellKnown.instant: the datetime 2000-01-01 00:00:00"),
        (ours.WellKnown(any="x"), "WellKnown.any: expected Any, got str 'x'"),
        (Everything(number="x"), "Everything.number: expected an int32, got str 'x'"),
        (
            Everything(inside=Everything(many=[Everything(class_="x")])),
            "Everything.inside.many[0].class_: expected an int32",
        ),
    ],
)
def test_encode_error_names_field_path_and_offending_value(message, text):
    with pytest.raises(EncodeError) as raised:
        CODEC.encode(message, type(message))
    assert str(raised.value).startswith(text)


def test_encoder_accepts_python_equivalents_of_numbers_bools_and_bytes():
    message = Scalars(a_double=1, a_bool=1, an_int32=True, some_bytes=memoryview(array("H", [1])), colour=2)
    data = CODEC.encode(message, Scalars)
    found = CODEC.decode(data, Scalars)
    assert (found.a_double, found.a_bool, found.an_int32, found.colour) == (1.0, True, 1, 2)
    assert len(found.some_bytes) == 2
    assert CODEC.encode(Scalars(a_bool=0, a_double=0), Scalars) == b""
    assert CODEC.encode(Lists(a_bool=(0, 1), an_int32=range(3)), Lists) == CODEC.encode(
        Lists(a_bool=[False, True], an_int32=[0, 1, 2]), Lists
    )
    assert CODEC.decode(bytearray(data), Scalars) == CODEC.decode(memoryview(data), Scalars) == found


def test_encoding_the_wrong_message_class_names_both_classes():
    for codec in (CODEC, MessageCodec()):
        with pytest.raises(EncodeError, match=r"^the method takes Scalars, not Lists$") as caught:
            codec.encode(Lists(), Scalars)
        assert isinstance(caught.value, TypeError)
    with pytest.raises(TypeError, match=r"^the method takes Scalars, not dict$"):
        CODEC.encode({}, Scalars)
    first, second = (type("Any", (), {"__module__": f"everything.{version}"}) for version in ("v1", "v2"))
    with pytest.raises(TypeError, match=r"^the method takes everything\.v1\.Any, not everything\.v2\.Any$"):
        CODEC.encode(second(), first)


@pytest.mark.release
@given(st.data())
@settings(max_examples=100)
def test_encoding_two_members_of_a_oneof_is_rejected_with_the_path(data):
    values = {
        "number": st.integers(-3, 3),
        "text": st.text(max_size=3),
        "scalars_choice": st.builds(Scalars),
        "self": st.builds(Everything),
        "colour_choice": st.sampled_from(ours.Colour),
        "flag": st.booleans(),
        "real": st.floats(0, 1),
    }
    names = data.draw(st.lists(st.sampled_from(sorted(values)), min_size=1, max_size=3, unique=True))
    message = Everything(value=1)
    vars(message).update({name: data.draw(values[name]) for name in names})  # assignment would clear the others
    if len(names) == 1:
        assert CODEC.decode(CODEC.encode(message, Everything), Everything) == message
        return
    for whole, path in ((message, "Everything"), (Everything(many=[message]), "Everything.many[0]")):
        with pytest.raises(EncodeError) as caught:
            CODEC.encode(whole, Everything)
        first, _, second = str(caught.value).removeprefix(f"{path}: ").split(" are both set")[0].split(" ")
        assert {first, second} <= set(names)
        assert str(caught.value).startswith(f"{path}: ")
        assert "oneof choice" in str(caught.value)


def test_encoding_a_cyclic_message_raises_encode_error():
    message = Everything()
    message.inside = message
    with pytest.raises(EncodeError, match=r"Everything.*nested too deeply"):
        CODEC.encode(message, Everything)


def test_element_limit_error_names_the_limit_and_the_offset():
    codec = Codec(max_elements=10)
    assert len(codec.decode(b"\x3a\x00" * 5, Everything).many) == 5
    with pytest.raises(DecodeError, match=r"byte 10 of 200.* 10 elements"):
        codec.decode(b"\x3a\x00" * 100, Everything)
    with pytest.raises(ConfigurationError, match="max_elements is 0"):
        Codec(max_elements=0)


@pytest.mark.parametrize("encode", [bytes, Lists.to_json])
def test_a_repeated_field_refuses_an_iterator_and_does_not_consume_it(encode):
    for name in (field.name for field in dataclasses.fields(Lists) if field.init and field.name[0] != "_"):
        values = iter([1])
        with pytest.raises(EncodeError, match=name):
            encode(Lists(**{name: values}))
        assert list(values) == [1]
