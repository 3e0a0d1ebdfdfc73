"""The base class of generated messages, on classes declared by hand as the generator declares them."""

# ruff: noqa: RUF009 - pb.field returns a dataclass field

import copy
import io
import json
import pickle
from dataclasses import dataclass

import betterproto2
import pytest

from orbit_net import message as pb
from orbit_net.codec import Codec
from orbit_net.errors import DecodeError, EncodeError

POOL = betterproto2.MessagePool()


class Size(pb.ClosedEnum):
    __proto_name__ = "shop.Size"
    __proto_values__ = {"SIZE_NONE": 0, "SIZE_LARGE": 2, "SIZE_BIG": 2}  # noqa: RUF012
    NONE = 0
    LARGE = 2
    BIG = 2


@dataclass(eq=False, repr=False)
class Item(pb.Message, name="shop.Item", pool=POOL):
    sku: "int | None" = pb.field(1, "int32", required=True)
    part: "Item | None" = pb.field(2, "message", optional=True, delimited=True)
    count: "int | None" = pb.field(3, "int32", optional=True, default=7)


@dataclass(eq=False, repr=False)
class Order(pb.Message, name="shop.Order", pool=POOL):
    user_id: "int" = pb.field(1, "int64", name="userID")
    items: "list[Item]" = pb.field(2, "message", repeated=True, delimited=True)
    sizes: "dict[int, Size]" = pb.field(3, "map", map_meta=betterproto2.map_meta("int32", "enum"))
    text: "str | None" = pb.field(4, "string", optional=True, verify_utf8=False, json_name="@text")
    numbers: "list[int]" = pb.field(5, "int32", repeated=True, packed=False)
    first: "Item | None" = pb.field(6, "message", optional=True)
    size: "Size | None" = pb.field(7, "enum", optional=True, default=2)


@dataclass(eq=False, repr=False)
class _OrderExtensions(pb.Message, extends="shop.Order", pool=POOL):
    note: "str | None" = pb.field(100, "string", optional=True, name="shop.note")


def test_groups_are_written_between_a_start_and_an_end_tag():
    order = Order(items=[Item(1, Item(2)), Item(3)], numbers=[1, 2])
    data = bytes.fromhex("13 0801 13 0802 14 14  13 0803 14  2801 2802")
    assert bytes(order) == data
    assert Order.parse(data) == order


@pytest.mark.parametrize("data", ["13 0801", "13 0801 1c", "14", "32 03 13 0801 14"])
def test_group_without_its_own_end_tag_is_rejected(data):
    with pytest.raises(DecodeError, match="group"):
        Order.parse(bytes.fromhex(data))


def test_nested_groups_count_each_field_once_and_are_limited_in_depth():
    def nested(levels):
        return b"\x13\x08\x01" * levels + b"\x14" * levels

    assert Codec(max_elements=150).decode(nested(50), Order).items[0].part.part.sku == 1
    with pytest.raises(DecodeError, match="nested too deeply"):
        Order.parse(nested(101))


def test_missing_required_field_is_named_in_every_format():
    incomplete = Order(items=[Item(1), Item()])
    for write in (bytes, Order.to_json):
        with pytest.raises(EncodeError, match=r"^Order\.items\[1\]\.sku: .*required"):
            write(incomplete)
    for read in (
        lambda: Order.parse(b"\x32\x00"),
        lambda: Codec().decode(b"\x32\x00", Order),
        lambda: Order.from_json('{"first": {}}'),
    ):
        with pytest.raises(DecodeError, match=r"^Order\.first\.sku: .*required"):
            read()


def test_required_field_may_arrive_in_a_later_fragment_of_the_message():
    assert Order.parse(b"\x32\x00\x32\x02\x08\x00").first == Item(0)


def test_map_entry_with_unknown_closed_enum_value_is_kept_as_unknown_field():
    data = bytes.fromhex("1a04 0801 1002  1a04 0802 1009")
    order = Order.parse(data)
    assert order.sizes == {1: Size.LARGE}
    assert order.sizes[1] is Size.LARGE
    assert bytes(order) == data


def test_string_field_without_utf8_validation_keeps_invalid_bytes_but_fails_json_encoding():
    order = Order.parse(b"\x22\x02a\xff")
    assert bytes(order) == b"\x22\x02a\xff"
    with pytest.raises(EncodeError, match=r"Order\.text: .*surrogate"):
        order.to_json()


def test_get_or_default_returns_declared_defaults_for_unset_fields():
    assert Item().count is None
    assert [pb.get_or_default(Item(), name) for name in ("sku", "part", "count")] == [0, None, 7]
    assert pb.get_or_default(Item(count=0), "count") == 0
    assert pb.get_or_default(Order(), "size") is Size.LARGE


def test_protobuf_json_uses_declared_json_names_and_enum_value_names():
    order = Order(user_id=1, text="x", size=Size.BIG)
    assert order.to_dict() == {"userID": "1", "@text": "x", "size": "SIZE_LARGE"}
    assert order.to_dict(casing=betterproto2.Casing.SNAKE) == {"user_id": "1", "text": "x", "size": "SIZE_LARGE"}
    assert Order.from_json('{"userID": 1, "text": "x", "size": "SIZE_BIG"}') == order
    assert Size.LARGE.proto_name == "SIZE_LARGE"


def test_json_forms_of_betterproto2_are_still_accepted():
    assert Order.from_json('{"userId": "1"}') == Order(user_id=1)
    assert Order.from_dict({"size": "LARGE", "numbers": (1,), "sizes": {1: Size.LARGE}}) == Order(
        size=Size.LARGE, numbers=[1], sizes={1: Size.LARGE}
    )


def test_message_parse_errors_match_the_exception_classes_of_betterproto2():
    with pytest.raises(KeyError, match=r"^Order: unknown field 'other'$"):
        Order.from_dict({"other": 1})
    with pytest.raises(json.JSONDecodeError, match="line 1 column 2"):
        Order.from_json("{")
    with pytest.raises(ValueError, match="cut off"):
        Order.parse(b"\x08")


def test_protobuf_extension_round_trips_through_json():
    order = Order.parse(b"\xa2\x06\x02hi\xf8\x06\x01")
    assert order.to_dict() == {"[shop.note]": "hi"}
    assert bytes(Order.from_json(order.to_json())) == b"\xa2\x06\x02hi"


def test_delimited_messages_are_loaded_one_by_one():
    stream, orders = io.BytesIO(), [Order(), Order(user_id=1), Order(text="x")]
    for order in orders:
        order.dump(stream, delimit=True)
    stream.seek(0)
    assert [Order().load(stream, betterproto2.SIZE_DELIMITED) for _ in orders] == orders
    with pytest.raises(DecodeError, match="2 of 3 bytes"):
        Order().load(io.BytesIO(b"\x08\x01"), 3)


@dataclass(eq=False, repr=False)
class Cached(Item):
    hits: int = 0


@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy, lambda one: pickle.loads(pickle.dumps(one))])
def test_copying_a_message_allows_missing_required_fields_and_keeps_subclass_attributes(duplicate):
    assert duplicate(Item(count=1)) == Item(count=1)
    twin = duplicate(Cached(sku=1, hits=5))
    assert (type(twin), twin.sku, twin.hits) == (Cached, 1, 5)
    assert duplicate(Size(9)) == 9


def test_deep_copy_of_a_message_shares_no_nested_messages():
    order = Order(items=[Item(1)])
    copy.deepcopy(order).items[0].sku = 2
    assert order == Order(items=[Item(1)])
    assert repr(order) == "Order(items=[Item(sku=1)])"
    assert order.is_set("items")
    assert not Order()
