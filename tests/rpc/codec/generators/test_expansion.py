"""The default limit of decoding: ordinary data passes, and the memory of any input is bounded."""

import json
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import support.everything.everything.v1 as ours
from orbit_net._rpc.codec.codec import default_codec
from orbit_net._rpc.codec.failures import ElementLimitError
from orbit_net._rpc.codec.json.codec import WebJsonCodec
from orbit_net._rpc.codec.runtime import write
from orbit_net.codec import Codec, JsonCodec
from orbit_net.compiler import load_protos
from orbit_net.errors import DecodeError
from support.web import web_client

SIZE = 4 * 2**20
AT = datetime(2024, 1, 1, tzinfo=UTC)
MANY = range(300)
ORDINARY = {
    "rows": ours.Everything(many=[ours.Everything(value=n, data=f"customer {n}", at=AT) for n in MANY]),
    "map": ours.Maps(c=dict.fromkeys(MANY, 1)),
    "map of rows": ours.Maps(m={str(n): ours.Scalars(an_int32=n) for n in MANY}),
    "durations": ours.Maps(o={str(n): timedelta(seconds=1) for n in MANY}),
    "strings": ours.Lists(a_string=["", "a"] * 150),
    "numbers": ours.Lists(an_int32=[1] * 300 + [300]),
    "enums": ours.Lists(colour=[ours.Colour(1)] * 300),
    "times": ours.Lists(instants=[AT] * 300),
}
EXPANDING = {
    "empty messages": ours.Everything(many=[ours.Everything()] * 300),
    "empty lists": ours.Everything(many=[ours.Everything(lists=ours.Lists())] * 300),
    "unnamed enum values": ours.Lists(colour=[ours.Colour(99)] * 300),
}


@pytest.fixture(params=["binary", "json"])
def codec(request, monkeypatch):
    """A default codec whose minimum is so low that small messages are judged by their expansion."""
    monkeypatch.setattr("orbit_net._rpc.codec.codec._ELEMENTS", 5)
    return Codec() if request.param == "binary" else WebJsonCodec(5, by_memory=True)


def copied(codec, message):
    return codec.decode(codec.encode(message, type(message)), type(message))


@pytest.mark.parametrize("name", ORDINARY)
def test_ordinary_data_is_accepted_beyond_the_default_element_limit(codec, name):
    assert copied(codec, ORDINARY[name]) == ORDINARY[name]


@pytest.mark.slow
@pytest.mark.parametrize(("nulls", "value"), [(25, {"number": 5}), (40, {"text": "Lisbon"})])
def test_table_with_null_cells_is_accepted_up_to_the_size_limit(nulls, value, tmp_path):
    (tmp_path / "sheet.proto").write_text("""syntax = "proto3"; package sheet;
        message Cell { oneof kind { int64 number = 1; string text = 2; } }
        message Row { repeated Cell cells = 1; }
        message Table { repeated Row rows = 1; }""")
    sheet = load_protos(tmp_path).sheet
    table = sheet.Table([sheet.Row([sheet.Cell()] * nulls + [sheet.Cell(**value)] * (50 - nulls))] * 200)
    codec = Codec()
    # The thresholds follow the size limit, so scale them down to a limit that this table just fits.
    codec.max_elements = codec._usual_elements = codec.max_elements * len(bytes(table)) // 2**22
    assert copied(codec, table) == table


@pytest.mark.parametrize("name", EXPANDING)
def test_message_that_expands_far_beyond_its_size_is_rejected(codec, name):
    with pytest.raises(ElementLimitError):
        copied(codec, EXPANDING[name])


@pytest.mark.parametrize("codec", ["binary"], indirect=True)
@pytest.mark.parametrize(("field", "cls"), [(b"\x18\x01", ours.Scalars), (b"\x1a\x01\x01", ours.Lists)])
def test_singular_or_packed_field_that_keeps_recurring_is_rejected(codec, field, cls):
    with pytest.raises(ElementLimitError):
        codec.decode(field * 300, cls)


@pytest.mark.parametrize("codec", ["binary"], indirect=True)
def test_fault_beyond_the_element_limit_is_reported_as_invalid_input(codec):
    with pytest.raises(DecodeError, match="not a valid Lists"):
        codec.decode(bytes(ORDINARY["strings"]) + b"\x18", ours.Lists)


def test_expanding_message_passes_with_a_higher_size_limit(monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.codec.codec._ELEMENTS", 1)
    assert copied(default_codec(400 * SIZE), EXPANDING["empty messages"])


@pytest.mark.slow
def test_limit_that_a_program_has_set_also_applies_to_ordinary_data():
    message, assigned = ours.Lists(a_string=["a"] * 100_010), Codec()
    assigned.max_elements = 100_001
    assert copied(Codec(), message) == copied(JsonCodec(), message) == message
    for strict in Codec(max_elements=100_000), JsonCodec(max_elements=100_000), assigned:
        with pytest.raises(ElementLimitError):
            copied(strict, message)


def test_json_for_googles_classes_is_limited_by_its_expansion_too():
    from google.protobuf.descriptor_pb2 import FileDescriptorSet

    codec = WebJsonCodec(1, by_memory=True)
    assert len(codec.decode(json.dumps({"file": [{"name": "a"}] * 99}).encode(), FileDescriptorSet).file) == 99
    with pytest.raises(ElementLimitError):
        codec.decode(json.dumps({"file": [{}] * 99}).encode(), FileDescriptorSet)


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.once
async def test_default_server_accepts_json_with_many_values():
    async with web_client("http1") as client:
        assert (await client.post("Value", json.dumps([1] * 100_010).encode())).status == 200


CAPPED = """
import resource, sys
from pathlib import Path
import support.everything.everything.v1 as ours
from orbit_net.codec import Codec, JsonCodec
from orbit_net.errors import DecodeError

data = sys.stdin.buffer.read()
cap = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize() + 120 * len(data)
resource.setrlimit(resource.RLIMIT_AS, (cap, cap))
try:
    (JsonCodec() if data.startswith(b"{") else Codec()).decode(data, getattr(ours, sys.argv[1]))
    print("accepted")
except DecodeError as error:
    print(type(error).__name__)
"""


@pytest.mark.stress
@pytest.mark.skipif(sys.platform != "linux", reason="not applicable: the cap needs Linux")
@pytest.mark.parametrize(
    ("cls", "start", "unit", "end", "accepted"),
    [
        pytest.param("Everything", b"", bytes(ORDINARY["rows"]), b"", True, id="rows"),
        pytest.param("Lists", b"\x1a" + write(SIZE), b"\x81\x7f", b"", True, id="numbers"),
        pytest.param("Empty", b"", b"\x08\x01", b"", True, id="unknown fields"),
        pytest.param("Everything", b"", b"\x3a\x02\x40\x01", b"", False, id="nearly empty messages"),
        pytest.param("Lists", b"", b"\x80\x01\x63", b"", False, id="unnamed enum values"),
        pytest.param("Everything", b'{"many":[', b"{},", b"{}]}", False, id="empty objects"),
    ],
)
def test_decoding_takes_at_most_120_times_the_size_in_memory(cls, start, unit, end, accepted):
    data, tests = start + unit * (SIZE // len(unit)) + end, Path(__file__).parents[3]
    done = subprocess.run([sys.executable, "-c", CAPPED, cls], input=data, cwd=tests, capture_output=True, check=False)
    assert done.stdout.strip() == (b"accepted" if accepted else b"ElementLimitError"), done.stderr
