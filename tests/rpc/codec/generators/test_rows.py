"""The row loop gives the results and errors of the general decoder, and takes the same budget."""

# ruff: noqa: RUF009 - the fields of messages are calls

import dataclasses
import math
from array import array
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta
from random import Random
from unittest import mock

import betterproto2
import pytest

import support.everything.everything.v1 as ours
from orbit_net import message as pb
from orbit_net._rpc.codec import functions
from orbit_net._rpc.codec.fields import FIXED, RANGES, fields_of
from orbit_net._rpc.codec.generators import compilation
from orbit_net._rpc.codec.meter import BATCH
from orbit_net._rpc.codec.runtime import Blocks, TooMany, write
from orbit_net._rpc.codec.times import duration_value, timestamp_value
from orbit_net._rpc.reading.slices import Attempt, Stopped
from orbit_net.codec import Codec
from orbit_net.errors import DecodeError
from support.everything.google.protobuf import Duration, Timestamp
from support.function_calls import recorded_calls

pytestmark = pytest.mark.once


class Closed(betterproto2.Enum):
    __proto_closed__ = True
    NONE = 0
    SOME = 1


@dataclass(eq=False, repr=False)
class Money(pb.Message):
    currency: str = pb.field(1, "string")
    units: int = pb.field(2, "int64")
    paid: datetime | None = pb.field(5, "message", optional=True, unwrap=lambda: Timestamp)


@dataclass(eq=False, repr=False)
class Order(pb.Message):
    name: str = pb.field(1, "string")
    colour: ours.Colour = pb.field(3, "enum", default_factory=lambda: ours.Colour(0))
    total: Money | None = pb.field(4, "message", optional=True)
    created: datetime | None = pb.field(5, "message", optional=True, unwrap=lambda: Timestamp)
    tags: list[str] = pb.field(6, "string", repeated=True)
    labels: dict[str, str] = pb.field(7, "map", map_meta=betterproto2.map_meta("string", "string"))
    items: list[Money] = pb.field(8, "message", repeated=True)


@dataclass(eq=False, repr=False)
class Rare(pb.Message):
    needed: int = pb.field(1, "sint32", optional=True, required=True)
    closed: Closed = pb.field(2, "enum", default_factory=lambda: Closed(0))
    loose: str = pb.field(3, "string", verify_utf8=False)
    floats: list[float] = pb.field(4, "float", repeated=True, array=True)
    span: timedelta | None = pb.field(5, "message", optional=True, unwrap=lambda: Duration)
    prices: dict[int, Money] = pb.field(6, "map", map_meta=betterproto2.map_meta("int32", "message"))
    number: int | None = pb.field(7, "uint32", optional=True, group="choice")
    money: Money | None = pb.field(8, "message", optional=True, group="choice")
    text: str | None = pb.field(300, "string", optional=True, group="choice")


@dataclass(eq=False, repr=False)
class Result(pb.Message):
    ok: bool = pb.field(1, "bool")
    text: str = pb.field(2, "string")
    money: Money | None = pb.field(100, "message", optional=True)
    agreed: bool = pb.field(101, "bool")


def page_of(row, number=1):
    fields = [("rows", list[row], pb.field(number, "message", repeated=True)), ("token", str, pb.field(2, "string"))]
    return dataclasses.make_dataclass("Page", fields, bases=(pb.Message,), eq=False, repr=False)


ROWS = [Order, Rare, ours.Scalars, ours.Presence, ours.Lists, ours.Unpacked, ours.Maps, ours.WellKnown]
PAGES = {row: page_of(row) for row in ROWS}
PLAIN, LOOP = {}, {}


@contextmanager
def decoders(kept, *classes):
    """Give the classes row loops from their first use, or never, and keep their functions in ``kept``."""
    with ExitStack() as stack:
        stack.enter_context(mock.patch.object(compilation, "_WARM_UP", math.inf if kept is PLAIN else 0))
        for cls in classes:
            stack.enter_context(mock.patch.object(cls, "_orbit_net_functions", kept.setdefault(cls, {}), create=True))
        yield


def value_of(kind, chance, depth):
    def number(bits):
        return chance.getrandbits(chance.randint(1, bits))

    if kind.native == "timestamp":
        nanos = chance.choice([0, 0, chance.randrange(10**9), chance.randrange(10**6) * 1_000, number(12) * 1_000])
        return timestamp_value(chance.randrange(2**28, 2**35) if chance.random() < 0.97 else number(30), nanos)
    if kind.native:
        return duration_value(number(30), number(29))
    if kind.type == "message":
        return message_of(kind.cls, chance, depth + 1)
    if kind.type == "enum":
        return chance.choice(list(kind.cls)) if kind.closed or chance.random() < 0.97 else kind.cls(7)
    if kind.type in RANGES:
        low, high = RANGES[kind.type]
        return max(low, min(high, number(65) * chance.choice([1, 1, -1])))
    if kind.type in FIXED:
        return chance.choice([-0.0, math.inf, chance.random()])
    text = "".join(chance.choices("abc\n\x12é€", k=chance.choice([0, 1, 3, 8, 20] * 6 + [70])))
    return {"bool": chance.random() < 0.5, "string": text, "bytes": text.encode()}[kind.type]


def message_of(cls, chance, depth=0):
    """Return a message with about five fields set. Most are of the kinds that the loop reads."""
    message, fields = cls(), fields_of(cls)
    for field in fields:
        is_left_out = (field.kind.wrapper and not field.kind.native) or (depth > 1 and field.kind.type == "message")
        if is_left_out or (not field.required and chance.random() > min(0.7, 5 / len(fields))):
            continue
        values = [value_of(field.kind, chance, depth) for _ in range(chance.randint(1, 3))]
        if field.key is not None:
            setattr(message, field.name, {value_of(field.key, chance, depth): value for value in values})
        else:
            setattr(message, field.name, values if field.repeated else values[0])
    return message


def framed(row, tag=b"\n"):
    return tag + write(len(row)) + row


def rows_of(cls, chance, count):
    return [bytes(message_of(cls, chance)) for _ in range(count)]


def damaged(rows, chance, tag=b"\n"):
    """Return a page in which one row is unusual or invalid, within its frame or with it."""
    rows, index = list(rows), chance.randrange(1, len(rows))
    row, other = bytearray(rows[index] or b"\0"), chance.choice(rows)
    at = chance.randrange(len(row))
    byte = chance.choice([0, 1, 8, 10, 16, 18, 127, 128, 255, row[at] ^ 128, (row[at] + 1) % 256, abs(row[at] - 1)])
    changed = row[:at] + bytes([byte]) + row[at + 1 :]
    rows[index] = bytes(chance.choice([changed] * 6 + [row[:at], row + other, row + b"\xf8\x07\x01", b""]))
    data = bytearray(b"".join(framed(one, tag) for one in rows) + chance.choice([b"", b"\x12\x01x"]))
    if chance.random() < 0.1:
        data[chance.randrange(len(data))] = byte
    return bytes(data[: chance.randrange(len(data))] if chance.random() < 0.05 else data)


def state_of(value):
    """Return all that a program can see of a value, including types and the order of attributes."""
    if isinstance(value, pb.Message):
        return type(value), state_of(vars(value))
    if isinstance(value, dict):
        return [(state_of(key), state_of(one)) for key, one in value.items()]
    if isinstance(value, (list, array)):
        return type(value), [state_of(one) for one in value]
    return type(value), repr(value)


def outcome(kept, page, data):
    with decoders(kept, page, Order):
        try:
            return state_of(Codec().decode(data, page))
        except DecodeError as error:
            return type(error), str(error)


def counted_outcome(kept, page, data, blocks):
    """Return the message and the blocks that are left, or the fault."""
    state = Blocks(blocks, 0)
    with decoders(kept, page, Order):
        try:
            message = compilation.counting_decoder_of(page)(data, 0, len(data), functions.DEPTH, state)
        except Exception as error:  # noqa: BLE001 - a decoder raises anything
            return type(error), error.args
    return state_of(message), sum(state[0])


def general_calls(row, decode):
    """Return how many rows the general decoder reads during ``decode()``."""
    with recorded_calls() as codes:
        decode()
    return codes.count(compilation.decoder_of(row).__code__)


def compare(row, seed, pages):
    chance, page = Random(seed), PAGES[row]
    pool = rows_of(row, chance, 100)
    for number in range(pages):
        rows = chance.sample(pool, 10)
        data = damaged(rows, chance) if number % 5 else b"".join(map(framed, rows))
        assert outcome(LOOP, page, data) == outcome(PLAIN, page, data), data
        blocks = chance.choice([5_000, 5_000, chance.randrange(700)])
        assert counted_outcome(LOOP, page, data, blocks) == counted_outcome(PLAIN, page, data, blocks), data


@pytest.mark.slow
def test_varied_and_damaged_orders_decode_as_without_the_loop():
    compare(Order, 1, 20)


@pytest.mark.slow
@pytest.mark.parametrize("row", ROWS)
def test_varied_and_damaged_rows_of_every_type_decode_as_without_the_loop(row):
    compare(row, 2, 50)


@pytest.mark.slow
@pytest.mark.parametrize("number", [1, 100])
def test_repeated_and_damaged_rows_decode_as_without_the_loop(number):
    chance, page, tag = Random(3), page_of(Result, number), write(number << 3 | 2)
    pool = [bytes(Result(True)), bytes(Result(True, agreed=True)), *rows_of(Result, chance, 6)]
    for _ in range(40):
        rows = [row for row in chance.choices(pool, k=5) for _ in range(chance.choice([1, 2, 3, 30]))]
        for data in (b"".join(framed(row, tag) for row in rows), damaged(rows, chance, tag)):
            assert outcome(LOOP, page, data) == outcome(PLAIN, page, data), data
            blocks = chance.choice([5_000, chance.randrange(700)])
            assert counted_outcome(LOOP, page, data, blocks) == counted_outcome(PLAIN, page, data, blocks), data


@pytest.mark.parametrize("row", [Result(True), Result(True, agreed=True), Result(money=Money("EUR"))])
def test_equal_rows_with_a_long_tag_are_read_by_the_loop_into_separate_messages(row):
    page = page_of(Result, 100)
    data = bytes(page([row] * 100))
    with decoders(LOOP, page):
        assert general_calls(Result, lambda: page.parse(data)) == 1
        rows = page.parse(data).rows
    assert rows == [row] * 100
    mutable = [*rows, *(one.money for one in rows if one.money is not None)]
    assert len(set(map(id, mutable))) == len(mutable)


USUAL = bytes(Order("order", ours.Colour(1), Money("EUR", 300), timestamp_value(2**30, 5 * 10**8), ["a"], {"k": "v"}))


@pytest.mark.slow
@pytest.mark.parametrize(
    "message",
    [
        Order.parse(USUAL),
        Order(created=timestamp_value(2**30, 500_000_128)),
        Rare(-(2**29), prices={2**30: Money("a", 2**33)}, number=2**30),
    ],
)
def test_row_with_any_one_byte_changed_decodes_as_without_the_loop(message):
    page, row = PAGES[type(message)], bytes(message)
    changed = [
        row[:at] + bytes([new]) + row[at + 1 :]
        for at, old in enumerate(row)
        for new in {(old - 1) % 256, old + 1 & 255, old ^ 128, old ^ 8, 127}
    ]
    # Also without the first field, which may be required, and with a second member of the oneof.
    for one in *changed, bytes(Rare(1, number=1))[2:], row + bytes(Rare(1, text=""))[2:]:
        data = framed(row) + framed(one) + framed(bytes(300), b"\x12")
        assert outcome(LOOP, page, data) == outcome(PLAIN, page, data), one


@pytest.mark.slow
def test_budget_ends_at_the_same_byte_as_without_the_loop():
    page, data = PAGES[Order], framed(USUAL) * 100
    needed = 5_000 - counted_outcome(PLAIN, page, data, 5_000)[1]
    for blocks in [*range(0, needed, 199), needed - 1, needed]:
        result = counted_outcome(LOOP, page, data, blocks)
        assert result == counted_outcome(PLAIN, page, data, blocks)
        assert (result[0] is TooMany) == (blocks < needed)


@pytest.mark.slow
def test_depth_limit_is_that_of_the_general_decoder():
    page = PAGES[Rare]
    data = framed(bytes(Rare(1))) + framed(bytes(Rare(1, prices={1: Money(paid=timestamp_value(2**30, 0))}))) * 30

    def fits(kept, depth):
        with decoders(kept, page):
            try:
                return bool(compilation.decoder_of(page)(data, 0, len(data), depth, []))
            except ValueError:
                return False

    assert [fits(LOOP, depth) for depth in range(10)] == [fits(PLAIN, depth) for depth in range(10)]


def test_loop_reports_its_work_to_the_meter_while_it_runs():
    page, data, reports = PAGES[Order], framed(USUAL) * 800, []

    class Recording(Attempt):
        def add(self, units):
            reports.append(units)
            super().add(units)

    def units(kept, attempt):
        with decoders(kept, page):
            attempt.run(lambda data: Codec().decode(data, page), data)
        return attempt.units

    assert abs(units(LOOP, Recording()) - units(PLAIN, Attempt())) <= BATCH
    assert BATCH < max(reports) < 1_100
    with pytest.raises(Stopped):
        units(LOOP, Attempt(2_000))


@pytest.mark.parametrize(("unusual", "most"), [((), 1), ((20, 50), 3)])
def test_general_decoder_reads_only_the_first_row_and_the_unusual_ones(unusual, most):
    page = PAGES[Order]
    data = b"".join(framed(USUAL + b"\x78\x01" * (number in unusual)) for number in range(100))
    with decoders(LOOP, page):
        assert general_calls(Order, lambda: page.parse(data)) == most


def test_loop_is_rarely_tried_on_a_list_of_unusual_rows():
    page, data = PAGES[Order], framed(USUAL + b"\x78\x01") * 100
    with decoders(LOOP, page):
        page.parse(data)
        namespace = compilation.decoder_of(page).__globals__
        with mock.patch.dict(namespace, rows_1=mock.Mock(wraps=namespace["rows_1"])):
            page.parse(data)
            assert namespace["rows_1"].call_count == 3


def test_loop_is_compiled_only_after_many_rows():
    page, data = page_of(Order), framed(USUAL) * 100
    assert general_calls(Order, lambda: page.parse(data)) == 100
    for _ in range(compilation._WARM_UP // len(data) + 1):
        page.parse(data)
    assert general_calls(Order, lambda: page.parse(data)) == 1


@pytest.mark.parametrize("hook", ["__post_init__", "__del__"])
def test_rows_of_a_class_with_a_hook_are_left_to_the_general_decoder(hook):
    fields = [("name", str, pb.field(1, "string"))]
    row = dataclasses.make_dataclass("Row", fields, bases=(pb.Message,), namespace={hook: lambda _: None})
    page = page_of(row)
    with decoders({}, page):
        assert general_calls(row, lambda: page.parse(framed(framed(b"x" * 20)) * 30)) == 30


def test_elements_are_not_counted_where_the_schema_cannot_exceed_the_limit():
    page, data = PAGES[Order], framed(USUAL) * 800
    with mock.patch.object(functions, "counting_decoder_of", wraps=compilation.counting_decoder_of) as counting:
        Codec(max_elements=len(data) + 1).decode(data, page)
        assert not counting.called
        Codec(max_elements=len(data)).decode(data, page)
        assert counting.called


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cls", "data"),
    [
        pytest.param(ours.Lists, framed(bytes(33_000), b"\x82\x01"), id="packed enums"),
        pytest.param(ours.Empty, b"\x0b\x0c" * 16_500, id="unknown groups"),
        pytest.param(page_of(ours.Scalars), b"\n\0" * 16_500, id="empty rows"),
    ],
)
def test_densest_input_that_is_not_counted_is_within_the_limit(cls, data):
    limit = next(limit for limit in range(33_000, 99_000, 10) if functions._size_within(limit, cls) >= len(data))
    compilation.counting_decoder_of(cls)(data, 0, len(data), functions.DEPTH, [iter([True] * limit)])


def test_equal_rows_do_not_share_a_nan():
    @dataclass(eq=False, repr=False)
    class Sample(pb.Message):
        value: float = pb.field(1, "double")

    page = page_of(Sample)
    data = bytes(page([Sample(float("nan"))] * 100))
    with decoders(LOOP, page):
        assert len({row.value for row in page.parse(data).rows}) == 100
