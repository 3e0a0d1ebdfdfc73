"""Typed arguments and results."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from itertools import product
from random import Random
from typing import Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID

import pytest

from orbit_net._actors.classes.encoding.conversion import IGNORE_UNKNOWN, Mismatch, visiting
from orbit_net._actors.classes.encoding.values import Converters
from orbit_net._actors.classes.header import read_header
from orbit_net.actors import Actor
from orbit_net.errors import ConfigurationError, InvocationFailed
from orbit_net.proto.orbit.shared import NodeIdProto
from support.wallets import nodes


class Color(Enum):
    RED = "red"


@dataclass
class Tree:
    size: int
    children: list[Tree] = field(default_factory=list)


class Pair(NamedTuple):
    left: bytes
    right: int


class Row(TypedDict, total=False):
    price: Decimal


CASES = [
    (Decimal, Decimal("1.50"), "1.50"),
    (datetime, datetime(2020, 1, 2, 3, tzinfo=UTC), "2020-01-02T03:00:00+00:00"),
    (date, date(2020, 1, 2), "2020-01-02"),
    (timedelta, timedelta(seconds=1.5), 1.5),
    (UUID, UUID(int=1), "00000000-0000-0000-0000-000000000001"),
    (bytes, b"\xff", "/w=="),
    (Color, Color.RED, "red"),
    (Tree, Tree(1, [Tree(2)]), {"size": 1, "children": [{"size": 2, "children": []}]}),
    (NodeIdProto, NodeIdProto(key="a"), {"key": "a"}),
    (Pair, Pair(b"", 1), ["", 1]),
    (Row, {"price": Decimal(1)}, {"price": "1"}),
    (set[str], {"b", "a"}, ["a", "b"]),
    (tuple[int, ...], (1, 2), [1, 2]),
    (tuple[int, Color], (1, Color.RED), [1, "red"]),
    (Sequence[float], [0.5], [0.5]),
    (Mapping[int, Color | None], {1: None, 2: Color.RED}, {"1": None, "2": "red"}),
    (int | Tree, Tree(1), {"size": 1, "children": []}),
    (Literal["a", 1], 1, 1),
    (NewType("Money", Decimal), Decimal(1), "1"),
    (dict, {"a": [None]}, {"a": [None]}),
]


def test_actor_state_values_round_trip_through_their_documented_json():
    for annotation, value, written in CASES:
        converter = Converters().of(annotation)
        assert converter.encode(value) == written
        read = converter.decode(json.loads(json.dumps(written)))
        assert (read, type(read)) == (value, type(value))


def test_invalid_json_values_are_rejected_with_their_path():
    for annotation, given, reason in [
        (int, True, "expected int, got bool"),
        (Decimal, "NaN", "not a valid Decimal"),
        (bytes, "*", "not a valid base64"),
        (Color, "blue", "not a valid Color"),
        (Tree, {"size": 1, "children": [{"size": "2"}]}, r"\.children\[0\]\.size: expected int"),
        (Tree, {}, "'size' of Tree is missing"),
        (NodeIdProto, {"nope": 1}, "not a valid NodeIdProto"),
        (dict[int, int], {"a": 1}, "expected int"),
        (Pair, [""], "2 items"),
        (set[Any], [[]], "not a valid set"),
    ]:
        with pytest.raises(Mismatch, match=reason):
            Converters().of(annotation).decode(given)


def test_actor_state_encoder_rejects_values_that_would_not_round_trip():
    for annotation, value in [
        (str | Decimal, Decimal(1)),
        (float, float("nan")),
        (date, datetime(2020, 1, 2, tzinfo=UTC)),
        (dict[str | int, int], {1: 1}),
        (list[str], "ab"),
        (Any, Decimal(1)),
    ]:
        with pytest.raises(Mismatch):
            Converters().of(annotation).encode(value)


def test_actor_state_serializer_rejects_unsupported_type_annotations():
    for annotation in (complex, deque[int], list[Converters]):
        with pytest.raises(ConfigurationError, match="cannot be converted"):
            Converters().of(annotation)


def test_generic_dataclass_is_refused_with_its_cause():
    @dataclass
    class Page(Generic[TypeVar("Item")]):
        number: int

    with pytest.raises(ConfigurationError, match="use a dataclass that is not generic"):
        Converters().of(Page[int])


@pytest.mark.slow
@pytest.mark.once
def test_actor_state_serializer_round_trips_google_protobuf_messages():
    from google.protobuf.type_pb2 import Field

    converter = Converters().of(Field)
    assert converter.encode(Field(json_name="a")) == {"jsonName": "a"}
    assert converter.decode({"jsonName": "a"}) == Field(json_name="a")


class Echo(Actor):
    async def grow(self, tree: Tree, *more: Decimal, color: Color = Color.RED) -> tuple[Tree, Decimal, Color]:
        return Tree(2, [tree]), sum(more), color


@pytest.mark.anyio
async def test_arguments_are_converted_and_checked_on_both_sides():
    async with nodes(Echo) as both:
        echo, untyped = both.client.actor(Echo), both.client.ref("Echo")
        assert await echo.grow(Tree(1), Decimal(1), Decimal(2)) == (Tree(2, [Tree(1)]), 3, Color.RED)
        assert (await echo.grow(Tree(1), color=Color.RED))[2] is Color.RED
        assert (await untyped.invoke("grow", {"size": 1}, 0.1, "2"))[1:] == ["2.1", "red"]
        with pytest.raises(InvocationFailed, match=r"Echo\.grow: invalid argument tree\.size: expected int, got str"):
            await untyped.invoke("grow", tree={"size": "1"})
        with pytest.raises(ConfigurationError, match="invalid argument more: expected Decimal, got float"):
            await echo.grow(Tree(1), 0.1)
        with pytest.raises(InvocationFailed, match="no method 'delete_state'"):
            await untyped.invoke("delete_state")


@dataclass(kw_only=True)
class Mixed:
    price: Decimal
    ratio: float | None
    tree: Tree | Pair
    name: str = ""
    weight: float = 0.5
    labels: list[str] = field(default_factory=lambda: ["a"])


def result_of(convert, value, active):
    try:
        return repr(visiting(active, convert, value))
    except Mismatch as error:
        return str(error)


@pytest.mark.parametrize("stored", [False, True])
def test_compiled_and_generic_actor_state_serializers_give_the_same_results(stored):
    """With a visitor, the general converter is used."""
    converter, random, results = Converters(stored=stored).of(Mixed), Random(1), set()
    parts = [Decimal(1), "1", "NaN", 1, 0.5, True, None, [], Tree(1), Tree(1, [Tree("2")]), Pair(b"", 1), ["", 1]]
    parts += [{"size": 1, "children": []}, {"size": 1, "children": [{"size": None, "children": []}]}]
    parts += [float("inf"), ["a", "b"], ("a",), ["a", None]]
    for _ in range(600):
        valid = Mixed(price=Decimal(1), ratio=0.5, tree=random.choice([Tree(1, [Tree(2)]), Pair(b"a", 1)]))
        written, name = converter.encode(valid), random.choice([*vars(valid), "other"])
        setattr(valid, name, random.choice(parts))
        if name != "other":  # an unknown field is an error only without a visitor
            written[name] = random.choice(parts)
        for convert, value in ((converter.encode, valid), (converter.decode, written)):
            results.add(result := result_of(convert, value, None))
            assert result == result_of(convert, value, IGNORE_UNKNOWN)
    assert len(results) > 50


def test_short_and_long_call_headers_are_validated_alike():
    for items in product(["a", "a" * 257, 1], *[[0, 5, -1, 2**63, True, "1"]] * 2):
        found = []
        for text in (json.dumps(items), json.dumps([*items, False])):
            try:
                found.append(read_header(text))
            except ValueError:
                found.append(None)
        assert found[0] == found[1]
