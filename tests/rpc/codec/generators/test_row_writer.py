"""The row writer gives the bytes and the errors of the general encoder."""

# ruff: noqa: RUF009 - the fields of messages are calls

import dataclasses
import math
from dataclasses import dataclass
from random import Random
from unittest import mock

import betterproto2
import pytest

from orbit_net import message as pb
from orbit_net._rpc.codec.generators import compilation
from orbit_net._rpc.codec.generators.lists import new_messages
from orbit_net.codec import Codec
from orbit_net.errors import EncodeError
from orbit_net.proto.orbit.consensus import LogEntryProto
from support.everything.everything.v1 import Colour
from support.function_calls import recorded_calls

pytestmark = pytest.mark.once


@dataclass(eq=False, repr=False)
class Row(pb.Message):
    text: str = pb.field(1, "string")
    data: bytes = pb.field(2, "bytes")
    small: int = pb.field(3, "int32")
    colour: Colour = pb.field(4, "enum", default_factory=lambda: Colour(0))
    tags: list[str] = pb.field(5, "string", repeated=True)
    labels: dict[str, str] = pb.field(6, "map", map_meta=betterproto2.map_meta("string", "string"))
    ratio: float | None = pb.field(7, "double", optional=True)
    loose: str = pb.field(8, "string", verify_utf8=False)
    large: int = pb.field(100, "uint64")
    flag: bool = pb.field(101, "bool")


class SubRow(Row):
    pass


VALID = {
    "text": ["", "a", "é", "x" * 127, "x" * 128],
    "data": [b"", b"\0", bytes(200), bytearray(b"ab")],
    "small": [0, 1, True, 127, 128, 129, 256, -1, 2**21, 2**28 - 1, 2**31 - 1],
    "colour": [Colour(0), Colour(1), 300, -1],
    "loose": ["", "\udcff"],
    "large": [0, 1, 16_383, 16_384, 16_385, 2**64 - 1],
    "flag": [False, True, 0, 1],
}
NOT_FLAT = [("tags", ["a"]), ("tags", ("a",)), ("labels", {"k": "v"}), ("ratio", 0.0), ("_unknown_fields", b"\x78\x01")]
INVALID = [
    *((name, value) for name in VALID for value in (None, 1.0, 2**64)),
    *[("text", b"a"), ("text", "\udcff"), ("data", "a"), ("small", 2**31), ("colour", 2**31), ("large", -1)],
    *[("flag", 2), ("tags", None), ("tags", "")],
]


def page_of(row, number=1):
    fields = [("rows", list[row], pb.field(number, "message", repeated=True))]
    return dataclasses.make_dataclass("Page", fields, bases=(pb.Message,), eq=False, repr=False)


def outcome(page, rows, warm_up):
    with mock.patch.object(compilation, "_WARM_UP_ROWS", warm_up):
        try:
            return Codec().encode(page(rows), page)
        except EncodeError as error:
            return str(error)


def general_calls(page, rows):
    with recorded_calls() as codes:
        bytes(page(rows))
    return codes.count(compilation.encoder_of(type(rows[0])).__code__)


@pytest.mark.parametrize("number", [1, 100])
def test_varied_rows_are_encoded_as_without_the_writer(number):
    chance, fast, plain = Random(1), page_of(Row, number), page_of(Row, number)
    for _ in range(60):
        values, rows = {}, []
        for _ in range(20):
            values |= {name: chance.choice(VALID[name]) for name in chance.sample(list(VALID), chance.randrange(3))}
            rows.append(chance.choice([Row] * 9 + [SubRow])(**values))
            if chance.random() < 0.1:
                setattr(rows[-1], *chance.choice(NOT_FLAT))
        expected = outcome(plain, rows, math.inf)
        assert isinstance(expected, bytes)
        assert outcome(fast, rows, 0) == expected


def test_invalid_row_fails_as_without_the_writer():
    fast, plain = page_of(Row), page_of(Row)
    usual = {"small": 1, "large": 1, "flag": True}
    results = []
    for odd in (None, LogEntryProto(), *(Row(**usual | {name: value}) for name, value in INVALID)):
        rows = [Row(**usual)] * 10 + [odd]
        results.append(outcome(plain, rows, math.inf))
        assert outcome(fast, rows, 0) == results[-1]
    assert sum(isinstance(result, str) for result in results) > len(INVALID) - 3


def test_writer_is_compiled_only_after_many_rows():
    page, rows = page_of(Row), [Row("a")] * 100
    assert general_calls(page, rows) == 100
    bytes(page(rows * (compilation._WARM_UP_ROWS // 100)))
    assert general_calls(page, rows) == 0


def test_rows_of_a_class_with_a_hook_are_left_to_the_general_encoder():
    namespace = {"__getattribute__": lambda self, name: object.__getattribute__(self, name)}
    row = dataclasses.make_dataclass(
        "Row", [("name", str, pb.field(1, "string"))], bases=(pb.Message,), namespace=namespace
    )
    with mock.patch.object(compilation, "_WARM_UP_ROWS", 0):
        assert general_calls(page_of(row), [row("a")] * 30) == 30


def test_list_of_new_messages_has_the_attributes_that_the_constructor_sets():
    built = new_messages(LogEntryProto, index=[1, 2], command=["a", "b"])
    expected = [LogEntryProto(index=1, command="a"), LogEntryProto(index=2, command="b")]
    assert [list(vars(one).items()) for one in built] == [list(vars(one).items()) for one in expected]
    assert built[0].context is not built[1].context


def test_rows_that_can_form_a_tree_are_left_to_the_general_encoder():
    fields = [("name", str, pb.field(1, "string")), ("rows", list[Row], pb.field(2, "message", repeated=True))]
    branch = dataclasses.make_dataclass("Branch", fields, bases=(pb.Message,))
    with mock.patch.object(compilation, "_WARM_UP_ROWS", 0):
        assert general_calls(page_of(branch), [branch("a")] * 30) == 30
