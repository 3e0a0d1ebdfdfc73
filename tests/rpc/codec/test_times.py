"""Timestamps and Durations keep their value, also where datetime and timedelta cannot hold it."""

import copy
import pickle
from datetime import UTC, datetime, timedelta, timezone

import pytest

from orbit_net.codec import Codec
from orbit_net.errors import DecodeError
from support.everything.everything.v1 import WellKnown
from support.everything_google import google

CODEC = Codec()
VALID = [
    ("instant", -62135596800, 0),
    ("instant", -3600, 1000),
    ("instant", 8615026800, 1000),
    ("instant", 253402300799, 999999900),
    ("instant", 1700000000, 123456789),
    ("span", 0, 500),
    ("span", 0, -1),
    ("span", -1, -999999999),
    ("span", -1, -1),
    ("span", 9223372036, 854775807),
    ("span", 315576000000, 0),
]
INVALID = [("instant", -62135600400, 0), ("instant", 1700000000000, 0), ("instant", 0, -1), ("span", 1, -1)]


def wire(field, seconds, nanos):
    return google.WellKnown(**{field: {"seconds": seconds, "nanos": nanos}}).SerializeToString()


def value(field, seconds, nanos):
    return getattr(CODEC.decode(wire(field, seconds, nanos), WellKnown), field)


@pytest.mark.parametrize(("field", "seconds", "nanos"), VALID + INVALID)
def test_protobuf_timestamps_and_durations_reencode_unchanged_after_copy_and_pickle(field, seconds, nanos):
    time = value(field, seconds, nanos)
    assert isinstance(time, (datetime, timedelta)) == ((field, seconds, nanos) in VALID)
    for twin in (time, copy.copy(time), copy.deepcopy(time), pickle.loads(pickle.dumps(time))):
        assert twin == time
        assert CODEC.encode(WellKnown(**{field: twin}), WellKnown) == wire(field, seconds, nanos)


@pytest.mark.parametrize(
    "use", [lambda at: at.year, lambda at: datetime.now(UTC) - at, lambda at: datetime.now(UTC) < at, "{:%Y}".format]
)
def test_out_of_range_protobuf_timestamp_raises_decode_error_on_use(use):
    with pytest.raises(DecodeError, match=r"Timestamp.*1700000000000"):
        use(value("instant", 1700000000000, 0))


def test_arithmetic_on_a_decoded_timestamp_keeps_its_nanoseconds():
    at = value("instant", 100, 1_999)
    for moved, seconds, nanos in [
        (at + timedelta(seconds=1), 101, 1_999),
        (timedelta(seconds=1) + at, 101, 1_999),
        (at - timedelta(seconds=1), 99, 1_999),
        (at + value("span", 0, 2), 100, 2_001),
        (at.astimezone(timezone(timedelta(hours=2))), 100, 1_999),
        (at.replace(second=0), 60, 1_999),
        (at.replace(microsecond=0), 100, 0),
    ]:
        assert CODEC.encode(WellKnown(instant=moved), WellKnown) == wire("instant", seconds, nanos)
    assert at - datetime(1970, 1, 1, tzinfo=UTC) == timedelta(seconds=100, microseconds=1)
