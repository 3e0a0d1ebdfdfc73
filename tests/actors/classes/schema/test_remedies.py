"""Each finding of ``state check`` has a remedy, after which the stored values keep their meaning."""

from dataclasses import make_dataclass
from decimal import Decimal
from enum import Enum
from typing import Annotated, NamedTuple

import anyio
import pytest

from orbit_net._actors.classes.schema.rules import RULES
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net.actors import Actor, stored_as
from support.purses import CENTS, EUROS, check, purse, put
from support.scripted_actors import run

pytestmark = pytest.mark.anyio


def item(*fields):
    return make_dataclass("Item", fields)


def converting(convert=int, /, **fields):
    return purse(2, {1: lambda data: data.update({next(iter(fields)): convert(data.pop("balance"))})}, **fields)


def renamed():
    return type("Account", (CENTS,), {})


class Unrelated(Actor[item(("other", int, 0))]):
    async def visit(self) -> None: ...


class Point(NamedTuple):
    x: int


class Prepended(NamedTuple):
    y: int = 0
    x: int = 0


class Appended(NamedTuple):
    x: int
    y: int = 0


def case(rule, advice, faulty, fixed, expected, earlier=(CENTS,), value=1250):
    return pytest.param(rule, advice, earlier, value, faulty, fixed, expected, id=rule)


def retyped(rule, advice, value, faulty, fixed, expected):
    return case(
        rule, advice, purse(balance=faulty), [purse(balance=fixed)], expected, [purse(balance=type(value))], value
    )


TOTAL, CONVERT, KEPT = converting(total=int), "raise schema_version and convert", stored_as("Box")(renamed())
CASES = [
    case("removed", CONVERT, purse(), [converting(str, text=str)], "text='1250'"),
    case("renamed", CONVERT, purse(text=str), [converting(str, text=str)], "text='1250'"),
    case("replaced", CONVERT, purse(total=int), [TOTAL], "total=1250", [CENTS, purse(balance=int, total=int)]),
    case("restored", "a new name", CENTS, [purse(fee=int)], "fee=None", [CENTS, purse()]),
    case("reused", "another name", purse(balance=int, a=str), [purse(fee=int, a=str)], "fee=None", [CENTS, purse()]),
    case("trusted", "none", TOTAL, [TOTAL], "total=1250"),
    case("rollback", "stop the old nodes", EUROS, [EUROS], "'12.5'"),
    case("removed-type", '@stored_as("Box")', Unrelated, [KEPT], "balance=1250"),
    case("renamed-type", '@stored_as("Box")', renamed(), [KEPT], "balance=1250"),
    case("unreadable", CONVERT, purse(balance=str), [converting(str, balance=str)], "'1250'"),
    case("newer", "the newer code", CENTS, [EUROS], "'1.5'", [EUROS], Decimal("1.5")),
    case("step", "keep the step", purse(2, {1: None}, balance=Decimal), [EUROS], "'12.5'", [CENTS, EUROS]),
    case("step", "convert or remove it", purse(2, total=int), [TOTAL], "total=1250"),
    case(
        "renamed", 'as("balance")', purse(total=int), [purse(total=Annotated[int, stored_as("balance")])], "total=1250"
    ),
    case("renamed", "the removal first", purse(fee=int), [purse(), purse(fee=int)], "fee=None"),
    case("renamed", CONVERT, purse(euros=float), [converting(lambda one: one / 100, euros=float)], "euros=12.5"),
    case(
        "retyped",
        CONVERT,
        purse(balance=Decimal),
        [converting(lambda one: one[1:], balance=Decimal)],
        "Decimal('5')",
        [purse(balance=str)],
        "$5",
    ),
    retyped(
        "required",
        "a default",
        item(("a", int))(1),
        item(("a", int), ("b", int)),
        item(("a", int), ("b", int, 0)),
        "a=1, b=0",
    ),
    retyped("shifted", "only at the end", Point(1), Prepended, Appended, "x=1, y=0"),
    retyped("enum", "its old value", Enum("E", "A B").B, Enum("E", "A C B"), Enum("E", "A B C"), "E.B"),
    retyped("union", "only at the end", "5", Decimal | str, str | Decimal, "balance='5'"),
]


async def assert_advice(store, old, new, rule, advice):
    lines = "\n".join(await check(store, old, new)).splitlines()
    assert any(f"{RULES[rule].change}:" in one and advice in one.partition("Remedy: ")[2] for one in lines), lines


@pytest.mark.parametrize(("rule", "advice", "earlier", "value", "faulty", "fixed", "expected"), CASES)
async def test_remedy_keeps_the_meaning_of_the_state(
    actor_cluster, rule, advice, earlier, value, faulty, fixed, expected
):
    cluster = await actor_cluster(earlier[0], store=(store := MemoryStore()))
    await put(cluster, earlier[0], balance=value)
    await cluster.restart(earlier[-1])
    await assert_advice(store, earlier[-1], faulty, rule, advice)
    for kind in fixed:
        assert not (await check(store, earlier[-1], kind))[0]
        await cluster.restart(kind)
    assert expected in await run(cluster.actor(kind), lambda self: repr(self.state))


async def pay(self, amount: int, fee: int) -> None:
    self.state.balance += amount - fee


async def swapped(self, fee: int, amount: int) -> None: ...
async def shorter(self, amount: int) -> None: ...
async def with_tip(self, amount: int, tip: int) -> None: ...


METHODS = [
    ("shifted", "add another", swapped),
    ("caller", "add another", swapped),
    ("method", "keep it", shorter),
    ("parameter", "add another", with_tip),
]


@pytest.mark.parametrize(("rule", "advice", "changed"), METHODS)
async def test_remedy_keeps_the_meaning_of_reminders_and_calls(actor_cluster, rule, advice, changed):
    old, faulty, fixed = (
        purse(1, None, one, balance=int) for one in ({"pay": pay}, {"pay": changed}, {"pay": pay, "other": changed})
    )
    cluster = await actor_cluster(old, store=(store := MemoryStore()))
    await put(cluster, old, balance=0)
    assert "reminder" not in str(await check(store, old, faulty))
    await run(cluster.actor(old), lambda self: self.set_reminder("pay", self.pay, 100, 1, after=60))
    await assert_advice(store, old, faulty, rule, advice)
    assert await check(store, old, fixed) == ("", "")
    await cluster.restart(fixed)
    await cluster.actor(old).pay(10, 2)
    await anyio.sleep(61)
    assert await run(cluster.actor(fixed), lambda self: self.state.balance) == 107


def invoice(name, **options):
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

    pool, fields = descriptor_pool.DescriptorPool(), [{"name": name, "number": 1, "type": "TYPE_INT32", **options}]
    pool.Add(descriptor_pb2.FileDescriptorProto(name="a.proto", message_type=[{"name": "Invoice", "field": fields}]))
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Invoice"))


@pytest.mark.slow
async def test_json_name_keeps_the_value_of_a_renamed_protobuf_field(actor_cluster):
    message, store = invoice("net"), MemoryStore()
    cluster = await actor_cluster(old := purse(last=message), store=store)
    await put(cluster, old, last=message(net=5))
    await assert_advice(store, old, purse(last=invoice("total")), "renamed-proto", 'json_name = "net"')
    await cluster.restart(new := purse(last=invoice("total", json_name="net")))
    assert await run(cluster.actor(new), lambda self: self.state.last.total) == 5


def test_every_remedy_is_applied_here():
    # "copied" needs two classes, and is in replicated/test_shared_states.py.
    applied = {"renamed-proto", "copied", *(one.id for one in CASES), *(one[0] for one in METHODS)}
    assert applied == {name for name, rule in RULES.items() if rule.remedy != "nothing"}


async def test_stored_name_is_not_advised_for_a_field_of_another_type(actor_cluster):
    await put(await actor_cluster(CENTS, store=(store := MemoryStore())), CENTS, balance=1)
    errors, warnings = await check(store, CENTS, purse(euros=Decimal))
    assert ("state.euros" in errors, "stored_as" in errors + warnings) == (True, False)


@pytest.mark.parametrize("place", ["first", "named", "return"])
async def test_renamed_field_of_an_argument_or_result_is_named_unless_it_keeps_its_stored_name(actor_cluster, place):
    def release(*fields):
        async def book(self, first, *, named): ...

        book.__annotations__ = {place: list[item(*fields)]}
        return purse(1, None, {"book": book})

    await actor_cluster(old := release(("qty", int, 1)), store=(store := MemoryStore()))
    assert "[].qty" in (await check(store, old, release(("seats", int, 1))))[1]
    assert await check(store, old, release(("seats", Annotated[int, stored_as("qty")], 1), ("more", int, 0))) == (
        "",
        "",
    )
