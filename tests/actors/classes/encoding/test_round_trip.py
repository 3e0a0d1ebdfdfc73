"""A saved value is read back equal, and with the same types where a tag can keep them, or its save fails."""

import zlib
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from random import Random
from typing import Any, Literal, NotRequired, TypedDict

import anyio
import pytest

from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.encoding.state import StateCodec
from orbit_net._actors.classes.encoding.tags import with_tags
from orbit_net._actors.classes.encoding.trailer import tags_after, trailer_of
from orbit_net._actors.classes.records.editable import to_editable, validated
from orbit_net._base.strict_json import read_json, write_json
from orbit_net.actors import Actor
from orbit_net.errors import InvocationFailed
from support.random_values import JSON, Color, Count, Left, Level, Ratio, Right, Up, described, random_type
from support.scripted_actors import scripted


class Sparse(TypedDict):
    x: "int"
    y: "NotRequired[int]"


def holder(annotation):
    return make_dataclass("Holder", [("value", list[annotation], field(default_factory=list))])


@pytest.mark.release
@pytest.mark.parametrize(
    "seeds", [range(40), pytest.param(range(40, 600), marks=pytest.mark.slow)], ids=["few", "many"]
)
def test_random_value_is_read_back_equal_or_is_not_saved(seeds):
    saved, retyped = 0, set()
    for seed in seeds:
        annotation, make = random_type(Random(seed), 1 + seed % 3, anything=[*JSON, (1,), {1: 1}])
        kind = holder(annotation)
        codec = StateCodec(kind, "Box")
        for value in [make() for _ in range(8)]:
            try:
                stored = codec.write(kind([value]))
            except Mismatch:
                continue
            saved += 1
            read = codec.read(stored).value
            assert read == [value], (seed, annotation)
            if described(read) != described([value]):
                retyped.add(seed)
    assert len(retyped) <= len(seeds) // 150, retyped  # the few values whose type no tag can keep
    assert saved > 6 * len(seeds)


EQUAL = [
    (Color, Color.red, str, "red"),
    (Level, Level.LOW, int, 1),
    (float, 1.5, Decimal, Decimal("1.5")),
    (list[float], [1.0], list[int], [1]),
    (set[int], {1}, frozenset[int], frozenset({1})),
    (list[Left], [Left(1)], list[Right], [Right(1)]),
    (Left, Left(1), tuple[int], (1,)),
    (Any, 1, Level, Level.LOW),
    (Count, {"x": 1}, Ratio, {"x": 1.0}),
    (dict[Level | int, int], {1: 1, 2: 2}, str, "a"),
    (dict[Color | str, int], {"red": 1}, int, 1),
]


@pytest.mark.parametrize(("first", "one", "second", "other"), EQUAL + [(*case[2:], *case[:2]) for case in EQUAL])
def test_equal_values_of_two_union_members_keep_their_types_also_through_a_repair(first, one, second, other):
    kind = holder(first | second)
    definition = ActorDefinition.of(scripted(kind))
    stored = definition.state.write(kind([one, other]))
    assert described(definition.state.read(stored).value) == described([one, other])
    shown = write_json(to_editable(with_tags(read_json(stored.text), read_json(stored.tags or "null"))))
    assert validated(definition, read_json(shown), 1, None) == stored


def test_trailer_of_a_kept_result_stays_readable_and_other_whitespace_is_ignored():
    digits = "".join(f"{byte >> shift & 3}" for byte in zlib.compress(b'"Europe/Paris"') for shift in (6, 4, 2, 0))
    assert tags_after('"09:00"' + digits.translate(str.maketrans("0123", " \t\n\r"))) == "Europe/Paris"
    assert [tags_after(f"1{spaces}") for spaces in ("\n", "\r\n", " " * 8, "\t" * 8)] == [None] * 4
    assert len(trailer_of(["Europe/Paris"] * 1_000)) < 400


def test_tagged_member_is_read_after_its_union_has_lost_the_other_member():
    for union, member, value in [(Level | int, int, 1), (Color | Literal["red"], Literal["red"], "red")]:
        kind = holder(union)
        stored = StateCodec(kind, "Box").write(kind([value]))
        assert stored.tags
        assert described(StateCodec(holder(member), "Box").read(stored).value) == described([value])


@pytest.mark.parametrize(
    ("annotation", "value", "reason"),
    [
        (str | Decimal, Decimal(1), "another member"),
        (dict[str, str] | Up, {"$type": "Up"}, "another member"),
        (dict[int | str, int], {1: 1, "1": 2}, "another key"),
        (Any, {Level.LOW: 1}, "a key of type Level"),
    ],
)
def test_value_that_would_change_is_not_saved(annotation, value, reason):
    kind = holder(annotation)
    with pytest.raises(Mismatch, match=rf"state\.value\[0\].*{reason}"):
        StateCodec(kind, "Box").write(kind([value]))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (dict[Decimal | int, int], {1: 1}),
        (Level | bool, True),
        (Left | Any, (1,)),
    ],
)
def test_value_whose_type_no_tag_can_keep_is_refused(annotation, value):
    codec = StateCodec(kind := holder(annotation), "Box")
    with pytest.raises(ValueError, match="read back as an equal"):
        codec.write(kind([value]))


def test_key_that_a_string_annotation_marks_as_not_required_may_be_missing():
    codec = StateCodec(kind := holder(Sparse), "Box")
    assert codec.read(codec.write(kind([{"x": 1}]))).value == [{"x": 1}]
    with pytest.raises(Mismatch, match="'x' of Sparse is missing"):
        codec.write(kind([{"y": 1}]))


def test_subclass_without_an_annotation_is_saved_as_the_equal_json_value_as_in_0_3_0():
    codec = StateCodec(kind := holder(Any), "Box")
    read = codec.read(codec.write(kind([Level.LOW, Left(1), {Color.red: Color.red}])))
    assert described(read.value) == described([1, (1,), {"red": "red"}])


@pytest.mark.slow
def test_protobuf_struct_with_the_key_of_class_names_is_not_saved():
    from google.protobuf.struct_pb2 import Struct

    kind, value = holder(Struct), Struct()
    value["$type"] = "a"
    with pytest.raises(Mismatch, match="would be read as the name of its class"):
        StateCodec(kind, "Box").write(kind([value]))


@dataclass
class Seen:
    text: str = ""


class Later(Actor[Seen]):
    async def plan(self, *, invalid: bool = False) -> None:
        self.set_reminder("note", self._note, 1, Color.red, {1} if invalid else (1,), after=1)

    async def plan_json(self) -> None:
        self.set_reminder("note", self._note, 1.5, "a", {"counts": {7: (1,), None: 2}}, after=1)

    async def _note(self, number: float | int, color: str | Color, anything: Any) -> None:
        self.state.text = repr((number, color, anything))

    async def text(self) -> str:
        return self.state.text


@pytest.mark.anyio
async def test_arguments_of_a_reminder_keep_their_types(actor_cluster):
    cluster = await actor_cluster(Later)
    with pytest.raises(InvocationFailed):
        await cluster.actor(Later).plan(invalid=True)
    await cluster.actor(Later).plan()
    await cluster.restart(downtime=1)
    await anyio.sleep(2)
    assert await cluster.actor(Later).text() == repr((1, Color.red, (1,)))


@pytest.mark.anyio
async def test_arguments_of_a_reminder_that_cannot_keep_their_types_are_saved_as_json(actor_cluster):
    cluster = await actor_cluster(Later)
    await cluster.actor(Later).plan_json()
    await cluster.restart(downtime=1)
    await anyio.sleep(2)
    assert await cluster.actor(Later).text() == repr((1.5, "a", {"counts": {"7": [1], "null": 2}}))
