"""The comparison of two schemas, and its table in the reference."""

import re
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum, Flag
from pathlib import Path
from types import new_class
from typing import Annotated, Any, Literal, NamedTuple, TypedDict

import betterproto2
import pytest

from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.schema.history import MAX_BYTES, MAX_SCHEMAS, History
from orbit_net._actors.classes.schema.rules import RULES, compare
from orbit_net._actors.classes.schema.schemas import digest, schema_of
from orbit_net.actors import Actor, stored_as
from support import stored_actors
from support.everything.everything.v1 import Everything

REFERENCE = Path(__file__).parents[4] / "docs" / "actors" / "changing.md"


def actor_schema(state, **members):
    return schema_of(ActorDefinition.of(new_class("Box", (Actor[state],), exec_body=lambda body: body.update(members))))


def schema(annotation, **members):
    return actor_schema(make_dataclass("State", [("value", annotation | None, None)]), **members)


def rules(old, new):
    return sorted({one.rule for one in compare(old, new)})


def data(name="Item", /, **fields):
    """Return a dataclass. A field that is given as a list has a default."""
    given = [(key, one[0] | None, None) if isinstance(one, list) else (key, one) for key, one in fields.items()]
    return make_dataclass(name, given, kw_only=True)


def row(*names, defaults=0, kind=int):
    body = {"__annotations__": dict.fromkeys(names, kind), "__module__": __name__}
    body |= dict.fromkeys(names[len(names) - defaults :], kind())
    return new_class("Row", (NamedTuple,), exec_body=lambda namespace: namespace.update(body))


def message(**fields):
    """Return a message class, given the number, type and options of each field."""
    given = []
    for name, (number, kind, *options) in fields.items():
        hint = kind if isinstance(kind, type) else str if kind == "string" else int
        settings = dict(*options) | ({"default_factory": lambda hint=hint: hint(0)} if hint is kind else {})
        hint = hint | None if settings.get("optional") else list[hint] if settings.get("repeated") else hint
        given.append((name, hint, betterproto2.field(number, kind if isinstance(kind, str) else "enum", **settings)))
    return make_dataclass("Invoice", given, bases=(betterproto2.Message,), eq=False, repr=False)


def proto_enum(names):
    def fill(body):
        for number, name in enumerate(names.split()):
            body[name] = number

    return new_class("Kind", (betterproto2.Enum,), exec_body=fill)


CHARGE, REFUND, OPTIONAL = data("Charge", amount=int), data("Refund", amount=int), {"optional": True}
UNRELATED_RENAMES = [(data(note=str), data(count=[int])), (message(a=(1, "int32")), message(b=(2, "int32")))]
"""Releases up to 0.12.0 found only an addition and a removal in these."""
CASES = [
    (int, float, "widened"),
    (int, Decimal, "widened"),
    (int, int | str, ""),
    (int, Any, ""),
    (float, int, "unreadable"),
    (int, str, "unreadable"),
    (Any, int, "unreadable"),
    (int, timedelta, "retyped"),
    (str, bytes, "retyped"),
    (Decimal, str, "retyped"),
    (Decimal, Any, "retyped"),
    (date, datetime, "retyped"),
    (datetime, date, "unreadable"),
    (list[int], tuple[int, ...], ""),
    (list[int], set[int], "retyped"),
    (dict[int, int], dict[str, int], "retyped unreadable"),
    (dict[str, int], dict[int, int], "retyped unreadable"),
    (Literal["a"], Literal["a", "b"], ""),
    (Literal["a", "b"], Literal["a"], "unreadable"),
    (Literal["a"], str, ""),
    (Enum("E", "A B"), Enum("Renamed", "A B C"), ""),
    (Enum("E", "A B"), Enum("E", "A C B"), "enum"),
    (Enum("E", "A B"), Enum("E", "A C"), "enum"),
    (Enum("E", "A B"), Enum("E", {"A": 1, "C": 2, "B": 2}), ""),
    (Enum("E", "A B"), Enum("E", "A"), "unreadable"),
    (Enum("E", "A"), Enum("E", {"A": 5}), "unreadable"),
    (Enum("E", {"A": "a"}), Enum("E", {"B": "a"}), ""),
    (Enum("E", {"A": "a", "B": "b"}), Enum("E", {"A": "b", "B": "a"}), "enum"),
    (Flag("F", "R W"), Flag("F", "R X W"), "enum"),
    (Enum("E", "A B"), int, "retyped"),
    (data(a=int, b=str), data("Other", b=str, a=int), ""),
    (data(a=int), data(a=int, b=[int]), "added"),
    (data(a=int), data(a=int, b=int), "required"),
    (data(a=int, b=int), data(a=int), "removed"),
    (data(a=int), data(b=[int]), "added removed renamed"),
    (data(cents=int), data(euros=[Decimal]), "added removed renamed"),
    (data(email=str), data(emails=[list[str]]), "added removed renamed"),
    (data(city=str), data(address=[data(city=str)]), "added removed renamed"),
    (data(a=int, inner=data(b=str)), data(inner=data(a=[int], b=str)), "added removed renamed"),
    (*UNRELATED_RENAMES[0], "added removed renamed"),
    (data(a=int), data(b=Annotated[int, stored_as("a")]), ""),
    (data(a=int), TypedDict("Item", {"a": int}), ""),
    (data(a=int), dict[str, int], "retyped"),
    (row("x"), row("x", "y", defaults=1), ""),
    (row("x", "y"), row("x"), "removed"),
    (row("x", "y"), row("x", "z", "y", defaults=2), "shifted"),
    (row("x", "y"), row("x", "z", "y"), "required"),
    (row("x", "y"), row("y", "x"), "shifted"),
    (row("x", "y"), row("y"), "removed shifted"),
    (tuple[int, int], row("x", "y"), ""),
    (CHARGE | REFUND, REFUND | data("Fee", amount=int) | CHARGE, ""),
    (CHARGE | REFUND, CHARGE, "unreadable"),
    (CHARGE, CHARGE | data("Fee", amount=int, why=[str]), ""),
    (CHARGE, CHARGE | REFUND, "unreadable"),
    (CHARGE, data("Charge", amount=int, why=[str]) | REFUND, "added union"),
    (str, Decimal | str, "union"),
    (str, str | Decimal, ""),
    (Decimal | str, str | Decimal, "union"),
    (message(a=(1, "int32")), message(a=(1, "int64"), b=(2, "string")), "added"),
    (message(a=(1, "int32")), message(b=(1, "int32")), "added removed renamed-proto"),
    (*UNRELATED_RENAMES[1], "added removed renamed"),
    (message(a=(1, "int64")), message(a=(1, "string")), "retyped"),
    (message(a=(1, "string")), message(a=(1, "string", {"repeated": True})), "retyped"),
    (message(a=(1, "int32")), message(a=(1, "int32", OPTIONAL)), "retyped"),
    (
        message(a=(1, "int32", OPTIONAL), b=(2, "int32", OPTIONAL)),
        message(a=(1, "int32", OPTIONAL | {"group": "g"}), b=(2, "int32", OPTIONAL | {"group": "g"})),
        "retyped",
    ),
    (message(a=(1, proto_enum("A B"))), message(a=(1, proto_enum("A C B"))), ""),
    (message(a=(1, proto_enum("A B"))), message(a=(1, proto_enum("C A B"))), "enum"),
    (message(a=(1, proto_enum("A B"))), message(a=(1, proto_enum("A C"))), "unreadable"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new", "expected"), CASES, ids=map(str, range(len(CASES))))
def test_change_of_a_type_matches_its_rules(old, new, expected):
    old, new = (
        actor_schema(make_dataclass("State", [("value", list[one], field(default_factory=list))])) for one in (old, new)
    )
    assert rules(old, new) == expected.split()


@pytest.mark.release
def test_findings_have_the_keys_that_stores_and_operators_already_hold():
    """The rule, the path and the example of a finding are hashed into its stored acceptance. These are 0.5.0's."""

    def holding(kind):
        return actor_schema(make_dataclass("State", [("value", list[kind], field(default_factory=list))]))

    found = []
    for old, new, _ in CASES:
        changes = compare(holding(old), holding(new))
        found += [one for one in changes if one.rule != "renamed" or (old, new) not in UNRELATED_RENAMES]
    first, second, third = (schema(data(**{key: [int] for key in names})) for names in ("ab", "a", "abc"))
    history = History().starting(first).starting(second)
    found += history.findings(third) + history.findings(first)
    assert digest([one[:3] for one in found]) == "d85fb4f1f915"


def test_reference_shows_exactly_the_rules():
    section = REFERENCE.read_text("utf-8").partition("\n## The rules\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (.+?) \| (starts|warns|fails|stops) \|", section.replace("`", ""), re.MULTILINE)
    assert rows == [(rule.change, rule.verdict.value) for rule in RULES.values()]


@dataclass
class Tree:
    children: "list[Tree]" = field(default_factory=list)
    size: int = 0


@dataclass
class NewTree:
    children: "list[NewTree]" = field(default_factory=list)
    size: timedelta = timedelta()


def test_recursive_type_is_compared_once():
    assert [one[:2] for one in compare(actor_schema(Tree), actor_schema(NewTree))] == [("retyped", "state.size")]


@pytest.mark.parametrize("state", [stored_actors.Everything, Everything, Tree])
def test_class_is_compatible_with_itself(state):
    assert compare(actor_schema(state), actor_schema(state)) == []


@pytest.mark.slow
def test_message_of_googles_library_is_described_by_names_numbers_and_types():
    from google.protobuf import descriptor_pb2

    found = actor_schema(descriptor_pb2.DescriptorProto)
    fields = found["classes"]["DescriptorProto"]["fields"]
    assert fields["nestedType"] == {"type": {"list": {"class": "DescriptorProto"}}, "number": 3}
    assert fields["name"] == {"type": "proto.string", "number": 1, "presence": True}
    assert compare(found, found) == []


@pytest.mark.slow
def test_version_is_trusted_for_the_state_but_not_for_reminders():
    async def old(self, amount: int, fee: int) -> None: ...
    async def swapped(self, fee: int, amount: int) -> None: ...
    async def renamed(self, total: int, fee: int, note: str = "") -> None: ...

    assert rules(schema(str), schema(bytes, schema_version=2, upgrade_steps={1: dict})) == ["trusted"]
    assert rules(schema(str, schema_version=2, upgrade_steps={1: dict}), schema(bytes)) == ["newer"]
    assert rules(schema(str, _pay=old), schema(str, _pay=swapped, schema_version=2, upgrade_steps={1: dict})) == [
        "shifted"
    ]
    assert rules(schema(str, _pay=old), schema(str, _pay=renamed)) == ["parameter"]
    assert rules(schema(str, _pay=old), schema(str)) == ["method"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("deployments", "expected"),
    [
        ("ab ac", "removed renamed"),
        ("ab a ac", ""),
        ("ab abc ac", "removed replaced"),
        ("ab abc ac acd", ""),
        ("a ab a ac", ""),
        ("a ab a", ""),
        ("ab a ab", "restored"),
        ("ab a abc", "reused"),
        ("ab a ab ac", "removed renamed"),
        ("a ab a abc", ""),
        ("ab abc ac ab", "restored"),
    ],
)
def test_renames_and_reused_names_are_told_from_separate_changes_by_their_order(deployments, expected):
    *earlier, last = (schema(data(**{name: [int] for name in names})) for names in deployments.split())
    history = History()
    for one in earlier:
        history = history.starting(one)
    assert sorted({one.rule for one in history.findings(last)}) == expected.split()


def test_full_history_first_drops_the_schemas_that_later_ones_extend():
    def with_fields(names, version=1):
        state = {"kind": "dataclass", "fields": {name: {"type": "int"} for name in names}}
        return {"version": version, "state": {"class": "S"}, "methods": {}, "classes": {"S": state}}

    first = with_fields(["removed"])
    history = History().starting(first)
    for count in range(MAX_SCHEMAS):
        history = history.starting(last := with_fields(map(str, range(count))))
    history, lost = history.fitted()
    assert ([one.schema for one in history.entries], lost) == ([first, last], 0)
    for version in range(2, 8):
        history = history.starting(last := with_fields(["x" * 100_000], version))
    history, lost = history.fitted()
    assert (history.entries[-1].schema, lost) == (last, 3)
    assert len(history.encode()) <= MAX_BYTES
