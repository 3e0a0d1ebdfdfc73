"""Stored data keeps its meaning when classes change, in a deployment and in a rollback."""

import pickle
from collections import Counter, OrderedDict, defaultdict
from copy import copy, deepcopy
from dataclasses import dataclass, field, make_dataclass, replace
from decimal import Decimal
from importlib.metadata import version
from types import new_class
from typing import NamedTuple, TypedDict

import anyio
import betterproto2
import pytest

from orbit_net.actors import Actor, stored_as, transactional
from orbit_net.errors import ConfigurationError, InvocationFailed
from orbit_net.proto.orbit.shared import AddressableReferenceProto, KeyProto
from support.scripted_actors import run, scripted
from support.wallets import Purse, ScriptedStore, Wallet, nodes

pytestmark = pytest.mark.anyio


@pytest.fixture
def store():
    return ScriptedStore()


@pytest.fixture
def deploy(actor_cluster, store):
    """Return a function that starts a version of an actor class on the same store, and returns a proxy."""

    async def start(kind, **options):
        return (await actor_cluster(kind, store=store)).actor(kind, **options)

    return start


def holder(annotation, **members):
    return scripted(make_dataclass("Holder", [("value", annotation | None, None)]), **members)


async def put(actor, value):
    await run(actor, lambda self: setattr(self.state, "value", value))


async def get(actor):
    return await run(actor, lambda self: self.state.value)


Charge = make_dataclass("Charge", [("amount", int)])
Refund = make_dataclass("Refund", [("amount", int), ("reason", str)])
NewCharge = make_dataclass("Charge", [("amount", int), ("reason", str, "")])
NewRefund = make_dataclass("Refund", [("amount", int), ("reason", str), ("by", str, "")])


# --- unions ---


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize(("charge", "refund"), [(NewCharge, Refund), (Charge, NewRefund), (NewCharge, NewRefund)])
async def test_stored_union_value_keeps_its_class_across_a_code_upgrade_and_rollback(deploy, charge, refund):
    old, new = holder(list[Charge | Refund]), holder(list[charge | refund])
    await put(await deploy(old), [Charge(100), Refund(30, "damaged")])
    actor = await deploy(new)
    await run(actor, lambda self: self.state.value.append(charge(1)))
    assert await get(actor) == [charge(100), refund(30, "damaged"), charge(1)]
    assert await get(await deploy(old)) == [Charge(100), Refund(30, "damaged"), Charge(1)]


async def test_untagged_stored_union_value_is_matched_by_its_exact_fields(deploy, store):
    store.put("Box", {"format": 1, "schema": 1, "state": {"value": [{"amount": 1}, {"amount": 2, "reason": "x"}]}})
    wide = make_dataclass("Charge", [("amount", int), ("reason", str, ""), ("note", str, "")])
    assert await get(await deploy(holder(list[wide | Refund]))) == [wide(1), Refund(2, "x")]
    with pytest.raises(InvocationFailed, match=r"state\.value\[1\]: it fits both Charge and Refund; name its class"):
        await get(await deploy(holder(list[NewCharge | Refund])))

    def step(data):
        data["value"][1]["$type"] = "Refund"
        return data

    kind = holder(list[NewCharge | Refund], schema_version=2, upgrade_steps={1: step})
    assert await get(await deploy(kind)) == [NewCharge(1), Refund(2, "x")]


async def test_stored_actor_state_embeds_union_type_tags_only_in_ambiguous_values(deploy, store):
    await put(await deploy(holder(list[Charge | Refund])), [Charge(1), Refund(2, "x")])
    stored = store.document("Box")
    assert stored["state"] == {"value": [{"amount": 1}, {"amount": 2, "reason": "x"}]}
    assert (stored["format"], stored["tags"]) == (1, {".value": ["Charge", "Refund"]})
    await put(await deploy(holder(list[NewCharge | Refund])), [Refund(2, "y")])
    assert store.document("Box")["state"] == {"value": [{"amount": 2, "reason": "y", "$type": "Refund"}]}


def renaming(entry):
    return {"cents" if name == "amount" else name: one for name, one in entry.items()}


def in_place(entry):
    entry["cents"] = entry.pop("amount")
    return entry


@pytest.mark.parametrize(
    ("convert", "refund_fields", "is_read"),
    [
        (in_place, [("note", str, "")], True),
        (lambda entry: in_place(entry.copy()), [("note", str, "")], True),
        (lambda entry: in_place(entry | {}), [("note", str, "")], True),
        (lambda entry: {"$type": entry["$type"], **renaming(entry)}, [("note", str, "")], True),
        (renaming, [("note", str, "")], False),
        (renaming, [("reason", str, "")], True),
    ],
)
async def test_upgrade_hook_keeps_the_class_of_a_union_member_or_fails(deploy, store, convert, refund_fields, is_read):
    old = make_dataclass("Charge", [("amount", int), ("note", str)]), make_dataclass("Refund", [("amount", int)])
    charge = make_dataclass("Charge", [("cents", int), ("note", str), ("tax", int, 0)])
    refund = make_dataclass("Refund", [("cents", int), *refund_fields])
    await put(await deploy(holder(list[old[0] | old[1]])), [old[0](100, "rent"), old[1](30)])
    upgrade = {1: lambda data: {"value": [*map(convert, data["value"])]}}
    actor = await deploy(holder(list[charge | refund], schema_version=2, upgrade_steps=upgrade))
    if is_read:
        assert await get(actor) == [charge(100, "rent"), refund(30)]
    else:
        with pytest.raises(InvocationFailed, match=r"state\.value\[0\]: an upgrade step .* may have been a Charge"):
            await get(actor)
    assert len(store.commits) == 1


async def test_actor_state_migration_may_reorder_or_convert_union_members(deploy, caplog):
    def step(data):
        data["value"][0]["reason"] = "converted"
        return {"value": data["value"][::-1]}

    await put(await deploy(holder(list[Charge | Refund])), [Charge(1), Refund(2, "x")])
    wide = make_dataclass("Charge", [("amount", int), ("note", str, "")])
    kind = holder(list[wide | NewRefund], schema_version=2, upgrade_steps={1: step})
    assert await get(await deploy(kind)) == [NewRefund(2, "x"), NewRefund(1, "converted")]
    assert "has given a stored Charge the fields of Refund" in caplog.text


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("annotation", [Charge, Charge | int])
async def test_loading_a_union_member_that_the_class_no_longer_has_fails(deploy, annotation):
    await put(await deploy(holder(Charge | Refund)), Refund(2, "x"))
    with pytest.raises(InvocationFailed, match=r"state\.value: .*written as 'Refund'.*@stored_as\('Refund'\)"):
        await get(await deploy(holder(annotation)))


async def test_stored_union_of_containers_and_named_tuples_keeps_each_class(deploy):
    point, size = (NamedTuple(name, [("x", int), ("y", int)]) for name in ("Point", "Size"))
    actor = await deploy(holder(list[NewCharge] | list[Refund] | point | size))
    for value in ([Refund(1, "x")], [NewCharge(1, "x")], size(1, 2)):
        await put(actor, value)
        assert repr(await get(actor)) == repr(value)


def till(charge):
    async def add(self, entry):
        self.state.notes.append(type(entry).__name__)
        return entry

    add.__annotations__ = {"entry": charge | Refund, "return": charge | Refund}
    return new_class("Till", (Actor[Purse],), exec_body=lambda namespace: namespace.update(add=add))


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("caller", [Charge, NewCharge])
async def test_argument_and_result_keep_their_class_between_versions(virtual_time, caller):
    async with nodes(till(NewCharge)) as both:
        for entry in (caller(1), Refund(2, "x")):
            assert await both.client.actor(till(caller)).add(entry) == entry
        assert both.store.document("Till")["state"]["notes"] == ["Charge", "Refund"]
        with pytest.raises(InvocationFailed, match="fits both"):
            await both.client.ref("Till").invoke("add", {"amount": 1, "reason": "x"})


# --- unknown fields ---


def shop(*, new, **options):
    """Return the classes of one version; the new one has a further field in each."""
    extra = [("extra", str, "")] * new
    line = make_dataclass("Line", [("item", str), ("count", int), *extra], **options)
    mode = make_dataclass("Mode", [("level", int, 0), ("on", bool, True), *extra], **options)
    state = make_dataclass(
        "Cart", [("lines", list[line], field(default_factory=list)), ("mode", mode | None, None), *extra]
    )
    return scripted(state), state, line, mode


def set_line(index, make):
    return lambda self, line: self.state.lines.__setitem__(index, make(self.state.lines[index], line))


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("options", [{}, {"frozen": True, "slots": True}])
@pytest.mark.parametrize(
    ("change", "lines"),
    [
        (lambda self, line: self.state.lines.reverse(), [("rice", "2"), ("tea", "1")]),
        (lambda self, line: self.state.lines.insert(0, line("oil", 1)), [("oil", ""), ("tea", "1"), ("rice", "2")]),
        (lambda self, line: self.state.lines.pop(0), [("rice", "2")]),
        (set_line(0, lambda old, line: replace(old, count=7)), [("tea", "1"), ("rice", "2")]),
        (set_line(0, lambda old, line: line(old.item, 7)), [("tea", ""), ("rice", "2")]),
        (set_line(0, lambda old, line: replace(copy(old), item="oil", count=7)), [("oil", "1"), ("rice", "2")]),
        (
            lambda self, line: self.state.lines.append(deepcopy(self.state.lines[0])),
            [("tea", "1"), ("rice", "2"), ("tea", "1")],
        ),
        (set_line(0, lambda old, line: line("oil", 1)), [("oil", ""), ("rice", "2")]),
        (
            lambda self, line: setattr(self.state, "lines", [replace(one, count=9) for one in self.state.lines[1:]]),
            [("rice", "2")],
        ),
        (
            lambda self, line: setattr(self, "state", replace(deepcopy(self.state), lines=[])),
            [],
        ),
        (
            lambda self, line: setattr(self.state, "mode", replace(self.state.mode, level=4)),
            [("tea", "1"), ("rice", "2")],
        ),
    ],
)
async def test_older_actor_code_preserves_unknown_fields_of_nested_state_objects(
    deploy, store, caplog, options, change, lines
):
    (new, state, line, mode), (old, _, old_line, _) = shop(new=True, **options), shop(new=False, **options)
    value = state([line("tea", 1, "1"), line("rice", 1, "2")], mode(3, True, "m"), "root")
    await run(await deploy(new), lambda self: setattr(self, "state", value))
    actor = await deploy(old)
    assert set(await run(actor, lambda self: vars(self.state))) == {"lines", "mode"}
    assert len(store.commits) == 1
    await run(actor, lambda self: change(self, old_line))
    await run(actor, lambda self: self.state)
    assert len(store.commits) == 2
    found = await run(await deploy(new), lambda self: self.state)
    assert ([(one.item, one.extra) for one in found.lines], found.mode.extra, found.extra) == (lines, "m", "root")
    assert caplog.text.count("has the unknown field Line.extra") == 1


class Point(NamedTuple):
    x: int


class NewPoint(NamedTuple):
    x: int
    y: int = 7


@pytest.mark.slow(all_loops=True)
async def test_stored_named_tuple_and_typed_dict_may_gain_a_field_between_versions(deploy):
    row, new_row = TypedDict("Row", {"a": int}), TypedDict("Row", {"a": int, "b": int}, total=False)
    old, new = holder(tuple[list[Point], row]), holder(tuple[list[NewPoint], new_row])
    await put(await deploy(old), ([Point(1)], {"a": 1}))
    assert await get(await deploy(new)) == ([NewPoint(1, 7)], {"a": 1})
    await put(await deploy(new), ([NewPoint(1, 2)], {"a": 1, "b": 2}))
    await run(
        await deploy(old), lambda self: (self.state.value[0].insert(0, Point(0)), self.state.value[1].update(a=5))
    )
    assert await get(await deploy(new)) == ([NewPoint(0, 7), NewPoint(1, 2)], {"a": 5, "b": 2})


async def test_stored_named_tuple_keeps_unknown_fields_when_copied_but_not_when_rebuilt(deploy):
    def change(self):
        [point] = self.state.value
        self.state.value = [Point(point.x), point._replace(x=3), deepcopy(point), pickle.loads(pickle.dumps(point))]

    await put(await deploy(holder(list[NewPoint])), [NewPoint(1, 2)])
    await run(await deploy(holder(list[Point])), change)
    assert await get(await deploy(holder(list[NewPoint]))) == [(1, 7), (3, 2), (1, 2), (1, 7)]


@pytest.mark.parametrize("decorate", [transactional, lambda method: method])
@pytest.mark.parametrize(("known", "value"), [(Charge, NewCharge(1, "x")), (Point, NewPoint(1, 2))])
async def test_result_carries_unknown_fields_to_another_actor(deploy, decorate, known, value):
    async def pop(self) -> known:
        found = self.state.value
        self.delete_state()
        return found

    async def pull(self) -> None:
        state = self.state
        state.value = await self.actor(old, "source").pop()

    old, new = holder(known, pop=pop, pull=decorate(pull)), holder(type(value))
    await put(await deploy(new, key="source"), value)
    await put(await deploy(old), known(0))
    await (await deploy(old)).pull()
    assert await get(await deploy(new)) == value


@pytest.mark.parametrize("inner", [Counter, lambda: defaultdict(int), lambda: OrderedDict(pen=0)])
async def test_actor_state_field_with_a_defaultdict_default_is_reloaded_as_a_defaultdict(deploy, inner):
    def add(self):
        for name in [*self.state.stock, str(len(self.state.stock))]:
            self.state.stock[name]["pen"] += 1

    default = field(default_factory=lambda: defaultdict(inner))
    kind = scripted(make_dataclass("Stock", [("stock", dict[str, dict[str, int]], default)]))
    for _ in range(2):
        await run(await deploy(kind), add)
    stock = await run(await deploy(kind), lambda self: self.state.stock)
    assert (stock, type(stock["0"])) == ({"0": {"pen": 2}, "1": {"pen": 1}}, type(inner()))


def messages(*, new):
    if version("betterproto2").startswith("0.9."):
        pytest.skip("not applicable: betterproto2 0.9 rejects unknown fields of nested messages")

    def message(name, fields):
        extra = [("extra_note", str, betterproto2.field(9, betterproto2.TYPE_STRING))] * new
        return make_dataclass(name, fields + extra, bases=(betterproto2.Message,), eq=False, repr=False)

    item = message("Item", [("name", str, betterproto2.field(1, betterproto2.TYPE_STRING))])
    return message(
        "Basket", [("items", list[item], betterproto2.field(1, betterproto2.TYPE_MESSAGE, repeated=True))]
    ), item


async def test_old_code_keeps_unknown_fields_of_protobuf_messages(deploy, store):
    (new, item), (old, old_item) = messages(new=True), messages(new=False)
    await run(await deploy(scripted(new)), lambda self: setattr(self, "state", new([item("a", "1"), item("b")], "2")))
    actor = await deploy(scripted(old))
    await run(actor, lambda self: setattr(self.state.items[0], "name", "c"))
    await run(actor, lambda self: self.state.items.insert(0, old_item("d")))
    found = await run(await deploy(scripted(new)), lambda self: self.state)
    assert found == new([item("d"), item("c", "1"), item("b")], "2")


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize(
    ("make", "note"),
    [(lambda old: type(old)("a"), ""), (lambda old: type(old)("b"), ""), (copy, "1"), (deepcopy, "1"), (replace, "1")],
)
async def test_unknown_fields_of_a_nested_message_pass_only_to_its_copies(deploy, make, note):
    (new, item), (old, _) = messages(new=True), messages(new=False)
    await put(await deploy(holder(new)), new([item("a", "1")], "2"))
    await run(await deploy(holder(old)), lambda self: self.state.value.items.append(make(self.state.value.items.pop())))
    found = await get(await deploy(holder(new)))
    assert (found.items[0].extra_note, found.extra_note) == (note, "2")


async def test_replace_changes_the_oneof_member_of_a_message_with_unknown_fields(deploy, store):
    store.put("Box", {"format": 1, "schema": 1, "state": {"key": {"int32Key": 1, "more": 2}}})
    actor = await deploy(scripted(AddressableReferenceProto))
    await run(actor, lambda self: setattr(self.state, "key", replace(self.state.key, string_key="a")))
    assert store.document("Box")["state"] == {"key": {"stringKey": "a", "more": 2}}


def google_ledger(*, new):
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format

    paid = 'field {name: "paid" number: 2 type: TYPE_BOOL}' * new
    text = f"""
        name: "ledger.proto" syntax: "proto3"
        message_type {{name: "Invoice" field {{name: "number" number: 1 type: TYPE_INT32}} {paid}}}
        message_type {{
            name: "Ledger"
            field {{name: "invoices" number: 1 type_name: ".Invoice" label: LABEL_REPEATED}} {paid}
            field {{name: "last_sent" number: 3 type_name: ".Invoice"}}
            field {{name: "by_id" number: 4 type_name: ".Ledger.ByIdEntry" label: LABEL_REPEATED}}
            nested_type {{
                name: "ByIdEntry" options {{map_entry: true}}
                field {{name: "key" number: 1 type: TYPE_INT32}} field {{name: "value" number: 2 type_name: ".Invoice"}}
            }}
        }}
    """
    pool = descriptor_pool.DescriptorPool()
    pool.Add(text_format.Parse(text, descriptor_pb2.FileDescriptorProto()))
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Ledger"))


@pytest.mark.slow
async def test_unknown_fields_of_a_google_message_follow_copies_and_are_overwritten(deploy):
    def change(self):
        first, second = self.state.invoices
        first.CopyFrom(type(first)(number=3))
        self.state.invoices.append(second)
        self.state.last_sent.CopyFrom(type(first)(number=1))
        self.state.by_id[7].number = second.number = 4

    new, old = google_ledger(new=True), google_ledger(new=False)
    one, two, four = ({"number": number, "paid": True} for number in (1, 2, 4))
    value = new(invoices=[one, two], last_sent=one, by_id={7: one}, paid=True)
    await run(await deploy(scripted(new)), lambda self: setattr(self, "state", value))
    actor = await deploy(scripted(old))
    await run(actor, change)
    expected = new(invoices=[{"number": 3}, four, two], last_sent={"number": 1}, by_id={7: four}, paid=True)
    assert await run(await deploy(scripted(new)), lambda self: self.state) == expected
    await run(await deploy(scripted(old)), lambda self: setattr(self, "state", old(last_sent={"number": 1})))
    assert await run(await deploy(scripted(new)), lambda self: self.state) == new(last_sent={"number": 1}, paid=True)


class Forwarding(type):
    def __call__(cls, *positional, **named):
        return super().__call__(*positional, **named)


class TwiceForwarding(Forwarding):
    def __call__(cls, *positional, **named):
        return super().__call__(*positional, **named)


@pytest.mark.parametrize("meta", [Forwarding, TwiceForwarding])
async def test_copy_of_an_object_with_a_metaclass_keeps_its_unknown_fields(deploy, caplog, meta):
    def change(self):
        [charge] = self.state.value
        self.state.value = [replace(charge, amount=2), copy(charge), deepcopy(charge), old(3)]

    old = make_dataclass("Charge", [("amount", int)], bases=(meta("Base", (), {}),))
    await put(await deploy(holder(list[NewCharge])), [NewCharge(1, "x")])
    await run(await deploy(holder(list[old])), change)
    found = await get(await deploy(holder(list[NewCharge])))
    assert found == [NewCharge(2, "x"), NewCharge(1, "x"), NewCharge(1, "x"), NewCharge(3)]
    assert "has replaced an object" not in caplog.text


async def test_tracked_class_is_still_copied_deeply_with_its_cycles(deploy):
    old = make_dataclass("Charge", [("amount", int)])
    await put(await deploy(holder(NewCharge)), NewCharge(1, "x"))
    charge = await get(await deploy(holder(old)))
    charge.parts = [charge]
    shallow, deep = copy(charge), deepcopy(charge)
    assert (shallow.parts is charge.parts, deep.parts[0] is deep, deep is charge) == (True, True, False)


async def test_copy_that_cannot_be_tracked_is_logged_if_its_field_was_removed(deploy, caplog):
    old, new = TypedDict("Row", {"a": int}), TypedDict("Row", {"a": int, "b": int})
    await put(await deploy(holder(new)), {"a": 1, "b": 2})
    await run(await deploy(holder(old)), lambda self: setattr(self.state, "value", {**self.state.value, "a": 3}))
    assert caplog.text.count("has replaced an object that had the unknown field Row.b") == 1


class Short(NamedTuple):
    amount: int


class Long(NamedTuple):
    amount: int
    reason: str = ""


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (Charge, NewCharge),
        (Short, Long),
        (TypedDict("Row", {"amount": int}), TypedDict("Row", {"amount": int, "reason": str})),
    ],
)
@pytest.mark.parametrize("is_rollback", [False, True])
async def test_old_code_cannot_rebuild_an_object_with_a_newer_field(deploy, old, new, is_rollback):
    actor = await deploy(holder(old))
    upgraded = await deploy(holder(new))
    await put(upgraded, new(amount=1, reason="x"))
    if is_rollback:
        actor = await deploy(holder(old))
    with pytest.raises(InvocationFailed, match=rf"{old.__name__}\.reason.*dataclasses\.replace"):
        await put(actor, old(amount=2))
    assert await get(await deploy(holder(new))) == new(amount=1, reason="x")


async def test_old_code_may_add_and_remove_objects_with_a_newer_field(deploy):
    actor = await deploy(holder(list[Charge]))
    await put(await deploy(holder(list[NewCharge])), [NewCharge(1, "x")])
    await run(actor, lambda self: self.state.value.append(Charge(2)))
    assert await get(await deploy(holder(list[NewCharge]))) == [NewCharge(1, "x"), NewCharge(2)]
    await run(actor, lambda self: self.state.value.clear())
    assert await get(actor) == []


async def test_old_code_may_rebuild_an_object_whose_state_it_has_deleted(deploy):
    def start_again(self):
        assert self.state.value == Charge(1)
        self.delete_state()
        self.state.value = Charge(2)

    actor = await deploy(holder(Charge))
    await put(await deploy(holder(NewCharge)), NewCharge(1, "x"))
    await run(actor, start_again)
    assert await get(actor) == Charge(2)


async def test_loading_a_stored_set_whose_items_differ_only_in_unknown_fields_fails(deploy):
    (_, _, line, _), (_, _, old_line, _) = shop(new=True, frozen=True), shop(new=False, frozen=True)
    await put(await deploy(holder(set[line])), {line("tea", 1, "a"), line("tea", 1, "b")})
    with pytest.raises(InvocationFailed, match="differ only in fields"):
        await get(await deploy(holder(set[old_line])))


# --- arguments and idempotency keys ---


def account(payment, *, express=False):
    state = make_dataclass("Paid", [("payments", list[payment], field(default_factory=list))])

    async def pay(self, payment):
        self.state.payments.append(payment)
        return len(self.state.payments)

    async def pay_express(self, payment, express=False):
        return await pay(self, payment)

    method = pay_express if express else pay
    method.__annotations__ = {"payment": payment}
    return new_class("Account", (Actor[state],), exec_body=lambda namespace: namespace.update(pay=method))


Payment = make_dataclass("Payment", [("amount", int), ("currency", str, "EUR")])
NewPayment = make_dataclass("Payment", [("amount", int), ("note", str, ""), ("currency", str, "EUR")])


async def test_old_node_stores_the_unknown_fields_of_a_new_callers_argument(virtual_time):
    async with nodes(account(Payment)) as both:
        await both.client.actor(account(NewPayment)).pay(NewPayment(5, "gift"))
        assert both.store.document("Account")["state"]["payments"] == [{"amount": 5, "currency": "EUR", "note": "gift"}]
        with pytest.raises(InvocationFailed, match="Payment has no field 'curency'"):
            await both.client.ref("Account").invoke("pay", {"amount": 5, "curency": "USD"})


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("from_0_2_0", [False, True])
@pytest.mark.parametrize("caller", [Payment, NewPayment])
async def test_idempotency_key_is_recognised_after_a_class_gains_a_field(virtual_time, store, caller, from_0_2_0):
    async with nodes(account(Payment), store=store) as both:
        assert await both.client.actor(account(Payment), idempotency_key="k").pay(Payment(5)) == 1
    if from_0_2_0:
        stored = store.document("Account")
        del stored["keys"]["notes"]
        store.put("Account", stored)
    async with nodes(account(NewPayment, express=True), store=store) as both:
        keyed = both.client.actor(account(caller), idempotency_key="k")
        assert await keyed.pay(caller(5)) == 1
        for other in (caller(6), caller(5, currency="USD")):
            with pytest.raises(InvocationFailed, match="already used"):
                await keyed.pay(other)


async def test_idempotency_key_is_recognised_after_a_code_rollback(deploy):
    new = await deploy(account(NewPayment, express=True), idempotency_key="k")
    assert await new.pay(NewPayment(5), express=False) == 1
    with pytest.raises(InvocationFailed, match="already used"):
        await new.pay(NewPayment(5, "gift"))
    assert await (await deploy(account(Payment), idempotency_key="k")).pay(Payment(5)) == 1


@pytest.mark.parametrize("first", ["10", "10.0", "1E+1"])
@pytest.mark.parametrize("has_notes", [False, True])
async def test_idempotency_key_check_treats_equal_decimals_as_the_same_argument(deploy, store, first, has_notes):
    kind = account(Decimal)
    await (await deploy(kind, idempotency_key="k")).pay(Decimal(first))
    if not has_notes:  # as 0.2.0 has saved it
        stored = store.document("Account")
        stored["keys"].pop("notes", None)
        store.put("Account", stored)
    keyed = await deploy(kind, idempotency_key="k")
    for same in (first, "10", "10.00") if has_notes else (first,):
        assert await keyed.pay(Decimal(same)) == 1
    for other in ("1", "100", f"10.{'0' * 40}1", "1E+999999"):
        with pytest.raises(InvocationFailed, match="already used"):
            await keyed.pay(Decimal(other))


# --- renamed classes ---


@stored_as("Wallet")
class Account(Wallet):
    pass


class Savings(Account):
    pass


async def test_renamed_class_keeps_its_state_and_reminders(actor_cluster, store):
    old = await actor_cluster(Wallet, store=store)
    await old.actor(Wallet, "ann").deposit(100)
    await old.actor(Wallet, "ann").promise(1)
    await old.aclose()
    new = await actor_cluster(Account, Savings, store=store)
    await anyio.sleep(61)
    assert [await new.actor(kind, "ann").balance() for kind in (Account, Wallet, Savings)] == [101, 101, 0]


async def test_stored_union_value_still_loads_after_its_class_is_renamed(deploy):
    @stored_as("Refund")
    @dataclass
    class Credit:
        amount: int
        reason: str

    await put(await deploy(holder(Charge | Refund)), Refund(2, "x"))
    assert await get(await deploy(holder(NewCharge | Credit))) == Credit(2, "x")


def test_actor_rename_decorator_without_a_former_name_is_rejected():
    with pytest.raises(ConfigurationError, match="former name"):
        stored_as(Savings)


def payment(*values):
    """Return a message class with an enum of these values."""
    members = {name: number for number, name in enumerate(values)}
    kind = new_class(
        "Kind", (betterproto2.Enum,), exec_body=lambda body: [body.__setitem__(*one) for one in members.items()]
    )
    fields = [("kind", kind, betterproto2.field(1, betterproto2.TYPE_ENUM, default_factory=lambda: kind(0)))]
    return make_dataclass("Payment", fields, bases=(betterproto2.Message,), eq=False, repr=False), kind


@pytest.mark.parametrize("name", ["GIFT", "gift-card"], ids=["name", "JSON name"])
async def test_old_code_rejects_a_new_value_of_a_protobuf_enum(deploy, name):
    (new, kind), (old, _) = payment("NONE", name), payment("NONE")
    await run(await deploy(scripted(new)), lambda self: setattr(self.state, "kind", kind(1)))
    with pytest.raises(InvocationFailed, match=r"state\.kind: with this field"):
        await run(await deploy(scripted(old)), lambda self: self.state.kind)


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"int32_key": 2**40}, "int32_key: with this field"),
        ({"string_key": "a", "int32_key": 1}, "int32_key: another field"),
    ],
)
async def test_invalid_protobuf_state_names_its_field(deploy, fields, error):
    with pytest.raises(InvocationFailed, match=rf"state\.{error}"):
        await run(await deploy(scripted(KeyProto)), lambda self: vars(self.state).update(fields))


def echoing(entry):
    async def echo(self, entries: list[entry]) -> list[entry]:
        return entries

    return holder(int, echo=echo)


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("node_is_new", [False, True])
async def test_union_result_keeps_its_class_across_code_versions_and_idempotent_replay(
    actor_cluster, store, node_is_new
):
    versions = [(Charge, Refund), (NewCharge, NewRefund)]
    charge, refund = versions[not node_is_new]
    caller = echoing(charge | refund)
    for one, other in (versions[node_is_new], (charge, refund)):
        cluster = await actor_cluster(echoing(one | other), store=store)
        entries = [charge(1), refund(2, "broken")]
        results = await cluster.actor(caller, idempotency_key="k" * (not node_is_new) or None).echo(entries)
        assert results == entries


async def test_untagged_stored_value_that_fits_two_union_members_is_logged(deploy, caplog):
    await put(await deploy(holder(Charge)), Charge(1))
    assert await get(
        await deploy(holder(Charge | make_dataclass("Fee", [("amount", int), ("why", str, "")])))
    ) == Charge(1)
    assert "fits several members of Charge | Fee | NoneType, and is read as Charge" in caplog.text
