"""ProtoJSON of generated messages. `make conformance` has the official cases; these run in the quick tier."""

import json
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import betterproto2
import pytest
from google.protobuf import json_format

from orbit_net import message as pb
from orbit_net.errors import DecodeError, EncodeError
from support.everything.everything.v1 import Colour, Everything, Lists, Maps, Presence, Scalars, WellKnown
from support.everything.google.protobuf import Any, Duration, Struct, Timestamp, Value
from support.everything_google import google

URL = "type.googleapis.com/"


def with_two_members():
    message = Everything(number=1)
    vars(message)["text"] = ""
    return message


@pytest.mark.parametrize(
    ("cls", "canonical"),
    [
        (Scalars, {"anInt64": "-5", "aUint64": str(2**64 - 1), "anInt32": -1, "someBytes": "/+8=", "aString": "é"}),
        (Scalars, {"aDouble": "NaN", "aFloat": "-Infinity", "colour": "COLOUR_RED", "aBool": True}),
        (Lists, {"scalars": [{"aFloat": 0.1}, {"aFloat": 3.4028235e38}, {"aFloat": -1.0000001}]}),
        (Presence, {"anInt32": 0, "aString": "", "colour": "COLOUR_UNSPECIFIED", "scalars": {}}),
        (Lists, {"colour": ["COLOUR_RED", 7], "maybe": [""], "scalars": [{}, {"aFloat": 0.5}]}),
        (Maps, {"a": {"-1": 1.5}, "k": {"true": "a", "false": ""}, "o": {"": "-1.500s"}}),
        (WellKnown, {"instant": "2023-11-14T22:13:20.123456789Z", "span": "-0.000000001s"}),
        (WellKnown, {"instant": "0001-01-01T00:00:00Z", "span": "1.000001s", "anInt64": "5", "someBytes": "/w=="}),
        (WellKnown, {"struct": {"a": [None, 1.5, "x", True, {}]}, "list": [], "any": {}}),
        (WellKnown, {"any": {"@type": URL + "everything.v1.Scalars", "anInt32": 1}}),
        (WellKnown, {"any": {"@type": "example.test/google.protobuf.Duration", "value": "1s"}}),
        (Everything, {"number": 0, "class": 1}),
    ],
)
def test_canonical_json_matches_google_protobuf(cls, canonical):
    message = cls.from_json(json.dumps(canonical))
    assert json.loads(message.to_json()) == message.to_dict() == canonical
    assert cls.from_dict(canonical) == message
    assert cls.parse(bytes(message)).to_dict() == canonical
    assert json_format.MessageToDict(getattr(google, cls.__name__).FromString(bytes(message))) == canonical


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{"an_int32": "1e2", "anInt64": 5.0, "aString": null}', Scalars(an_int32=100, an_int64=5)),
        (
            '{"someBytes": "_-8", "aDouble": "1.5", "colour": 2}',
            Scalars(some_bytes=b"\xff\xef", a_double=1.5, colour=2),
        ),
        ('{"aDouble": -0, "anInt32": -0}', Scalars(a_double=-0.0)),
        ('{"instant": "1970-01-01T01:00:01+01:00"}', WellKnown(instant=datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC))),
        ('{"number": null, "text": ""}', Everything(text="")),
    ],
)
def test_non_canonical_but_valid_json_is_parsed(text, expected):
    assert bytes(type(expected).from_json(text.encode())) == bytes(expected)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("[]", ": expected an object, not an array"),
        ('{"end": 1, "end": 2}', ": invalid JSON: duplicate key 'end'"),
        ('{"real": NaN}', ": invalid JSON: NaN must be quoted"),
        ('{"real": 1e999}', ".real: the number is out of range for double"),
        ('{"end": 1.5}', ".end: expected an integer, not 1.5"),
        ('{"end": true}', ".end: expected an integer, not True"),
        ('{"end": "1e999999999"}', ".end: '1e999999999' is out of range for int32"),
        ('{"flag": "false"}', ".flag: expected true or false, not 'false'"),
        ('{"data": "\\ud800"}', ".data: the string has an unpaired surrogate"),
        ('{"position": "a b"}', ".position: the string is not valid base64"),
        ('{"number": 1, "text": ""}', ".text: number is set too, and both are members of the oneof choice"),
        ('{"colourChoice": "RED"}', ".colourChoice: 'RED' is not a value of the enum Colour"),
        ('{"colourChoice": 1, "colour_choice": 1}', ": the field colourChoice is given twice"),
        ('{"lists": {"anInt32": "12"}}', ".lists.anInt32: expected an array, not '12'"),
        ('{"many": [{}, null]}', ".many[1]: expected an object, not null"),
        ('{"maps": {"k": {"1": ""}}}', ".maps.k['1']: expected true or false"),
        ('{"at": "2024-02-30T00:00:00Z"}', ".at: '2024-02-30T00:00:00Z' is not a valid time"),
        ('{"known": {"span": "315576000001s"}}', ".known.span: Duration: seconds 315576000001 with nanos 0 is out of"),
        ('{"known": {"any": {"@type": "a/b.C"}}}', ".known.any: cannot unpack the unregistered type 'a/b.C'"),
    ],
)
def test_invalid_json_is_rejected_with_its_path(text, error):
    with pytest.raises(DecodeError) as raised:
        Everything.from_json(text)
    assert str(raised.value).startswith("Everything" + error)


@pytest.mark.parametrize("levels", [101, 100_000])
def test_json_nesting_beyond_100_levels_is_rejected(levels):
    assert Everything.from_json('{"inside":' * 100 + "{}" + "}" * 100).to_json().count("inside") == 100
    with pytest.raises(DecodeError, match="nested too deeply"):
        Everything.from_json('{"inside":' * levels + "{}" + "}" * levels)
    with pytest.raises(DecodeError, match="nested too deeply"):
        Value.from_json("[" * levels + "]" * levels)


def test_unknown_fields_and_enum_names_can_be_ignored():
    text = '{"other": 1, "colourChoice": "NEW", "lists": {"colour": ["NEW", 1]}, "maps": {"l": {"a": "NEW"}}}'
    expected = Everything(lists=Lists(colour=[Colour.RED]), maps=Maps())
    assert Everything.from_json(text, ignore_unknown_fields=True) == expected


@pytest.mark.parametrize(
    ("message", "error"),
    [
        (Scalars(an_int32=2**31), "Scalars.an_int32: 2147483648 is out of range"),
        (Scalars(a_string=None), "Scalars.a_string: expected a str"),
        (Lists(a_string="abc"), "Lists.a_string: expected a list"),
        (with_two_members(), "Everything: number and text are both set"),
        (WellKnown(instant=datetime(2000, 1, 1)), "WellKnown.instant: the datetime"),
        (WellKnown.parse(b"\x0a\x07\x08\xff\xff\xff\xff\xff\x7f"), "WellKnown.instant: Timestamp: seconds"),
        (WellKnown(struct=Struct({"a": Value(number_value=float("inf"))})), "WellKnown.struct['a']: a Value cannot"),
        (WellKnown(any=Any("a/b.C")), "WellKnown.any: cannot unpack the unregistered type"),
    ],
)
def test_value_without_a_json_form_is_rejected_with_its_path(message, error):
    with pytest.raises(EncodeError) as raised:
        message.to_json()
    assert str(raised.value).startswith(error)


def test_to_dict_can_include_default_values():
    written = Everything(lists=Lists()).to_dict(include_default_values=True)
    assert (written["end"], written["many"], written["number"], written["lists"]["aBool"]) == (0, [], None, [])
    assert Everything.from_dict(written) == Everything(lists=Lists())


def test_to_dict_and_from_dict_support_native_python_values():
    message = WellKnown(span=timedelta(seconds=-0.5), some_bytes=b"\xff", any=Any.pack(Scalars(an_int64=1)))
    assert message.to_dict(output_format=betterproto2.OutputFormat.PYTHON) == {
        "span": timedelta(seconds=-0.5),
        "someBytes": b"\xff",
        "any": {"@type": URL + "everything.v1.Scalars", "anInt64": 1},
    }
    assert WellKnown.from_dict({**message.to_dict(), "span": message.span, "someBytes": b"\xff"}) == message
    assert WellKnown.from_dict({"span": {"nanos": -500_000_000}}).span == message.span


def test_timestamp_and_duration_helpers_convert_exactly_and_check_range():
    assert Duration.from_timedelta(timedelta(seconds=-0.5)) == Duration(0, -500_000_000)
    assert Duration.delta_to_json(Duration(-1, -5).to_timedelta()) == "-1.000000005s"
    assert Timestamp.from_datetime(Timestamp(1, 5).to_datetime()) == Timestamp(1, 5)
    assert Timestamp.timestamp_to_json(datetime(1970, 1, 1)) == "1970-01-01T00:00:00Z"
    with pytest.raises(DecodeError, match="out of range"):
        Timestamp(2**40).to_datetime()


def test_field_mask_is_a_string_of_paths():
    @dataclass(eq=False, repr=False)
    class FieldMask(pb.WellKnownBase, name="google.protobuf.FieldMask"):
        paths: "list[str]" = pb.field(1, "string", repeated=True)  # noqa: RUF009

    mask = FieldMask(["a_b.c", "d"])
    assert mask.to_json() == '"aB.c,d"'
    assert FieldMask.from_json('"aB.c,d"') == FieldMask.from_json('{"paths": ["a_b.c", "d"]}') == mask
    with pytest.raises(EncodeError, match="FieldMask"):
        FieldMask(["a_1"]).to_json()


def test_a_struct_takes_a_python_int_only_if_a_double_holds_it():
    assert Struct.from_dict({"a": [2**53, 2**70]}).to_dict() == {"a": [2**53, 2**70]}
    with pytest.raises(DecodeError, match="9007199254740993 exactly: pass it as a string"):
        Struct.from_dict({"a": [2**53 + 1]})
    assert Struct.from_json('{"a": 1234567890123456800}').to_dict() == {"a": 1234567890123456800.0}
