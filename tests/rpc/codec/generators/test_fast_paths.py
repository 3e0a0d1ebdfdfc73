"""The shortcuts for usual timestamps, map entries and varints give the results of the general code."""

# ruff: noqa: RUF009 - the fields of messages are calls

import math
import random
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone

import betterproto2
import pytest

from orbit_net import message as pb
from orbit_net.codec import Codec
from orbit_net.errors import DecodeError
from support.everything.google.protobuf import Timestamp


@dataclass(eq=False, repr=False)
class Row(pb.Message):
    number: int = pb.field(1, "int64")
    at: datetime | None = pb.field(2, "message", optional=True, unwrap=lambda: Timestamp)
    labels: dict[str, str] = pb.field(3, "map", map_meta=betterproto2.map_meta("string", "string"))
    ratio: float = pb.field(4, "double")


@dataclass(eq=False, repr=False)
class Entry(pb.Message):
    key: str = pb.field(1, "string")
    value: str = pb.field(2, "string")


@dataclass(eq=False, repr=False)
class GeneralRow(pb.Message):
    """The wire format of Row, in types that have no shortcut."""

    number: int = pb.field(1, "int64")
    at: Timestamp | None = pb.field(2, "message", optional=True)
    labels: list[Entry] = pb.field(3, "message", repeated=True)
    ratio: float = pb.field(4, "double")


ROW = Row(300, datetime(2026, 1, 1, 0, 0, 0, 5, UTC), {"key": "value", "": ""})


def decoded(codec, data, cls):
    """Return the values of a row, or where decoding has failed."""
    try:
        row = codec.decode(data, cls)
    except DecodeError as error:
        return type(error), str(error).partition(" at byte ")[2].split()[0]
    row = GeneralRow.parse(bytes(row))
    return row.number, row.at, {entry.key: entry.value for entry in row.labels}


@pytest.mark.slow
def test_damaged_rows_decode_as_without_shortcuts():
    chance, codec = random.Random(1), Codec()
    for _ in range(500):
        data = bytearray(bytes(ROW) * chance.choice([1, 2]))
        data[chance.randrange(len(data))] = chance.choice([0, 1, 2, 6, 8, 10, 16, 18, 127, 128, 255])
        assert decoded(codec, data, Row) == decoded(codec, data, GeneralRow), data


@pytest.mark.parametrize("limit", [*range(1, 12), 1e6, math.inf])
def test_shortcuts_count_every_element(limit):
    codec = Codec(max_elements=limit)
    result = decoded(codec, bytes(ROW), Row)
    assert result == decoded(codec, bytes(ROW), GeneralRow)
    assert (result[0] == ROW.number) == (limit >= 10)


@pytest.mark.parametrize("number", [2**bits + step for bits in (0, 7, 14, 21, 28, 35) for step in (-1, 0, 1)])
def test_numbers_and_timestamps_round_trip_where_a_varint_grows(number):
    assert bytes(Row(number)) == betterproto2.Message.__bytes__(Row(number))
    for micros in (0, 999_999):
        at = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(0, number, micros)
        data = bytes(Row(number, at))
        assert data == bytes(Row(number, at.astimezone(timezone(timedelta(hours=1)))))
        assert Row.parse(data) == Row(number, at)


def test_whole_seconds_of_any_five_byte_varint_decode_exactly():
    chance = random.Random(1)
    for seconds in (chance.randrange(2**28, 2**35) for _ in range(500)):
        at = Row.parse(bytes(GeneralRow(at=Timestamp(seconds)))).at
        assert (at, at.tzinfo) == (datetime(1970, 1, 1, tzinfo=UTC) + timedelta(0, seconds), UTC)


@pytest.mark.parametrize(("ratio", "size"), [(Row().ratio, 0), (float("0"), 0), (0, 0), (-0.0, 9), (5e-324, 9)])
def test_only_a_positive_zero_is_omitted(ratio, size):
    assert len(bytes(Row(ratio=ratio))) == size


def test_equality_compares_every_field_and_treats_nan_as_equal():
    rows = [Row(), Row(1), Row(at=ROW.at), Row(labels={"a": ""}), Row(ratio=1), Row(ratio=math.nan)]
    for row in rows:
        assert [Row.parse(bytes(row)) == other for other in rows] == [row is other for other in rows]
