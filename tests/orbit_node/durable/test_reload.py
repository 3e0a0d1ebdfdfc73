"""Each turn sees exactly what a new activation would load, or the turn before it fails and names the field."""

import json
import threading
import weakref
from collections import UserDict
from dataclasses import InitVar, dataclass, field, make_dataclass
from datetime import datetime, time, timedelta, tzinfo
from decimal import Decimal
from functools import cached_property
from random import Random
from typing import Any
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import anyio
import pytest

from orbit_net.actors import Actor, reentrant
from orbit_net.errors import InvocationFailed
from orbit_net.proto.orbit.shared import NodeIdProto
from support.scripted_actors import Scripted, run, scripted
from support.wallets import ScriptedStore

pytestmark = pytest.mark.anyio

PARIS = ZoneInfo("Europe/Paris")
BASIC = ["read"]


@dataclass
class User:
    roles: list[str] = field(default_factory=list)
    granted: list[str] = field(default_factory=lambda: BASIC)
    limit: int = 100
    paid = False
    labels = []  # noqa: RUF012 - the mistake that is tested


class Users(Scripted[User]):
    pass


def fail():
    raise InvocationFailed("not allowed")


async def test_failed_turn_cannot_change_state_through_a_retained_reference(actor_cluster):
    cluster, shared = await actor_cluster(Users), ["read"]
    ann, bob = cluster.actor(Users, "ann"), cluster.actor(Users, "bob")
    for user in (ann, bob):
        await run(user, lambda self: setattr(self.state, "roles", shared))
    for reach in (lambda self: self.state.roles, lambda self: shared):
        with pytest.raises(InvocationFailed, match="not allowed"):
            await run(ann, lambda self, reach=reach: (reach(self).append("admin"), fail()))
    assert [await run(user, lambda self: self.state.roles) for user in (ann, bob)] == [["read"]] * 2


@pytest.mark.parametrize("part", [lambda state: state, lambda state: state.roles], ids=["state", "list"])
async def test_turn_that_keeps_a_part_of_the_state_fails_and_leaves_no_reference(actor_cluster, part):
    def keep(self):
        self.state.limit = 1
        self.kept = part(self.state)

    ann = (await actor_cluster(Users)).actor(Users, "ann")
    for turn, error in ((keep, r"attribute self\.kept"), (lambda self: (keep(self), fail()), "not allowed")):
        await run(ann, lambda self: setattr(self, "kept", [self.state.limit]))
        with pytest.raises(InvocationFailed, match=error):
            await run(ann, turn)
        assert await run(ann, lambda self: (self.state.limit, hasattr(self, "kept"))) == (100, False)


async def test_activation_that_keeps_a_part_of_the_state_fails(actor_cluster):
    class Keeping(Scripted[User]):
        async def on_activate(self):
            self.roles = self.state.roles

    with pytest.raises(InvocationFailed, match=r"attribute self\.roles"):
        await run((await actor_cluster(Keeping)).actor(Keeping), lambda self: self.roles.append("admin"))


async def test_turn_that_keeps_a_field_of_a_google_message_fails(actor_cluster):
    from google.protobuf.type_pb2 import Type

    kind = scripted(Type)
    with pytest.raises(InvocationFailed, match=r"attribute self\.kept"):
        await run((await actor_cluster(kind)).actor(kind), lambda self: setattr(self, "kept", self.state.oneofs))


class Unreadable(UserDict):
    values = None


@pytest.mark.parametrize("make", [Unreadable, lambda: weakref.proxy(set())], ids=["mapping", "dead proxy"])
async def test_actor_may_keep_an_object_that_cannot_be_read(actor_cluster, make):
    def keep(self):
        self.state.limit, self.kept = 1, make()

    ann = (await actor_cluster(Users)).actor(Users, "ann")
    await run(ann, keep)
    with pytest.raises(InvocationFailed, match="not allowed"):
        await run(ann, lambda self: (self.state.roles.append(Unreadable()), setattr(self, "other", []), fail()))
    assert await run(ann, lambda self: self.state.limit) == 1


async def test_actor_may_keep_copies_and_immutable_parts_of_its_state(actor_cluster):
    def keep(self):
        self.state.tags.append("new")
        self.tags, self.point, self.pair = list(self.state.tags), self.state.point, self.state.pair
        self.other = self.actor(kind, "other")

    point = make_dataclass("Point", [("x", int, 0)], frozen=True)
    fields = [("tags", list[str], field(default_factory=list)), ("point", point, point()), ("pair", tuple[int], (1,))]
    kind = scripted(make_dataclass("Shape", fields))
    actor = (await actor_cluster(kind)).actor(kind)
    await run(actor, keep)
    assert await run(actor, lambda self: (self.state.tags, self.tags)) == (["new"], ["new"])


async def test_shared_default_factory_value_is_copied_for_each_actor(actor_cluster):
    cluster = await actor_cluster(Users)
    await run(cluster.actor(Users, "ann"), lambda self: self.state.granted.append("admin"))
    assert await run(cluster.actor(Users, "bob"), lambda self: self.state.granted) == BASIC == ["read"]


@pytest.mark.parametrize(
    ("change", "name"),
    [
        (lambda state: setattr(state, "paid", True), "paid"),
        (lambda state: setattr(state, "limt", 5), "limt"),
        (lambda state: state.labels.append("a"), "labels"),
    ],
)
async def test_setting_an_undeclared_state_attribute_fails_the_turn(actor_cluster, change, name):
    ann = (await actor_cluster(Users)).actor(Users, "ann")
    with pytest.raises(InvocationFailed, match=rf"nothing was saved.*state\.{name}: it is not a field of User"):
        await run(ann, lambda self: change(self.state))
    assert await run(ann, lambda self: (self.state.paid, self.state.labels)) == (False, [])


@dataclass
class Email:
    address: str

    def __post_init__(self):
        self.address = self.address.lower()


@dataclass
class Scaled:
    size: int
    factor: InitVar[int]


class Rules(tzinfo):
    def utcoffset(self, moment):
        return None if moment is None else timedelta(hours=1)


def changed(value, **fields):
    vars(value).update(fields)
    return value


def holder(annotation):
    return scripted(make_dataclass("Holder", [("value", annotation | None, None)]))


@pytest.mark.parametrize(
    ("annotation", "value", "reason"),
    [
        (dict[str, Any], {"by_year": {2027: 1}}, "a key of type int would be read as a string"),
        (list[Any], [[{None: 1}]], r"\[0\]\[0\]: a key of type NoneType"),
        (float, 2**60 + 1, "too many digits"),
        (int, 10**5000, "digits"),
        (timedelta, timedelta.max, "too long"),
        (timedelta, timedelta(days=999_999, microseconds=1), "too long"),
        (str, "\ud83d" + "\ude00", "surrogate"),
        (time, time(9, tzinfo=Rules()), "time zone"),
        (Email, changed(Email(""), address="Ann@x"), r"\.address: the constructor of Email would change it"),
        (Scaled, Scaled(1, 2), r"Scaled\(\) raised TypeError"),
        (NodeIdProto, NodeIdProto(key=5), "not a valid NodeIdProto"),
        (NodeIdProto, changed(NodeIdProto(), kye="a"), r"\.kye: it is not a field"),
    ],
    ids=lambda one: getattr(one, "__name__", ""),
)
async def test_actor_state_value_that_would_not_round_trip_fails_the_turn(actor_cluster, annotation, value, reason):
    kind = holder(annotation)
    actor = (await actor_cluster(kind)).actor(kind)
    with pytest.raises(InvocationFailed, match=rf"nothing was saved.*state\.value.*{reason}"):
        await run(actor, lambda self: setattr(self.state, "value", value))
    assert await run(actor, lambda self: self.state.value) is None


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (datetime, datetime(2027, 1, 4, 9, tzinfo=PARIS)),
        (datetime, datetime(2027, 10, 31, 2, 30, fold=1, tzinfo=PARIS)),
        (datetime, datetime(2027, 3, 28, 2, 30, tzinfo=PARIS)),
        (list[time], [time(9, tzinfo=PARIS)]),
        (dict[str, Any], {"seen": [(1, ("a", 2.0))], "is": (), "items": [None]}),
        (str, "é \u2028 \0 \ud800 \\ud83d\\ude00 \U0001f600"),
    ],
    ids=lambda one: getattr(one, "__name__", ""),
)
async def test_actor_state_value_is_unchanged_in_the_next_call_and_after_a_restart(actor_cluster, annotation, value):
    kind, store = holder(annotation), ScriptedStore()
    cluster = await actor_cluster(kind, store=store)
    await run(cluster.actor(kind), lambda self: setattr(self.state, "value", value))
    for _ in range(2):
        assert repr(await run(cluster.actor(kind), lambda self: self.state.value)) == repr(value)
        await cluster.restart()
    assert len(store.commits) == 1


@dataclass
class Meetings:
    times: list[datetime] = field(default_factory=list)


class Calendar(Actor[Meetings]):
    async def plan(self, start: datetime) -> None:
        self.set_reminder("again", self._again, start, after=1)
        self.set_timer("again", self._again, start, after=0.1)

    async def _again(self, start: datetime) -> None:
        self.state.times.append(start + timedelta(days=180))

    async def times(self) -> list[str]:
        return [one.isoformat() for one in self.state.times]


async def test_time_zone_of_an_argument_reaches_timers_and_reminders(actor_cluster):
    cluster = await actor_cluster(Calendar)
    await cluster.actor(Calendar).plan(start=datetime(2027, 1, 4, 9, tzinfo=PARIS))
    await anyio.sleep(0.5)
    await cluster.restart(downtime=1)
    await anyio.sleep(1)
    assert await cluster.actor(Calendar).times() == ["2027-07-03T09:00:00+02:00"] * 2


@dataclass
class Item:
    size: int = 0


@dataclass
class Derived:
    items: list[Item] = field(default_factory=lambda: [Item(1)])

    def __post_init__(self):
        self.lock, self.identity, self.count, self.seen = threading.Lock(), uuid4(), len(self.items), {"sizes": []}
        for item in self.items:
            item.parent = self

    @cached_property
    def total(self):
        return sum(item.size for item in self.items)

    def add(self, size):
        self.items.append(Item(size))
        self.items[-1].parent = self


async def test_derived_actor_state_attributes_are_allowed_unless_a_turn_changes_them(actor_cluster):
    kind = scripted(Derived)
    cluster = await actor_cluster(kind)
    await run(cluster.actor(kind), lambda self: (self.state.total, self.state.add(2)))
    await cluster.restart()
    actor = cluster.actor(kind)
    assert await run(actor, lambda self: (self.state.total, self.state.items[1].parent.count)) == (3, 2)
    with pytest.raises(InvocationFailed, match=r"state\.count: it is not a field"):
        await run(actor, lambda self: setattr(self.state, "count", 7))
    with pytest.raises(InvocationFailed, match=r"state\.seen: it is not a field"):
        await run(actor, lambda self: self.state.seen["sizes"].append(1))


@dataclass(slots=True)
class Limits:
    daily: int = 5


@dataclass
class Plan:
    name: str = "free"
    limits: Limits = field(default_factory=Limits)


@pytest.mark.parametrize("stored", [None, {"name": "free"}])
@pytest.mark.parametrize(
    "assign",
    [
        lambda self: setattr(self.state, "name", "free"),
        lambda self: setattr(self.state.limits, "daily", 5),
        lambda self: setattr(self, "state", Plan()),
    ],
)
async def test_default_actor_state_is_saved_when_assigned_but_not_when_only_read(actor_cluster, assign, stored):
    kind, store = scripted(Plan), ScriptedStore()
    if stored:
        store.put("Box", {"format": 1, "schema": 1, "state": stored})
    actor = (await actor_cluster(kind, store=store)).actor(kind)
    assert await run(actor, lambda self: (self.state, Plan("other").name)) == (Plan(), "other")
    assert store.commits == []
    await run(actor, assign)
    await run(actor, assign)
    assert (len(store.commits), store.document("Box")["state"]) == (1, {"name": "free", "limits": {"daily": 5}})
    assert "__setattr__" not in {*vars(Plan), *vars(Limits)}


@dataclass
class Identified:
    id: UUID = field(default_factory=uuid4)


class Order(Actor[Identified]):
    async def identify(self) -> UUID:
        return self.state.id

    @reentrant
    async def peek(self) -> UUID:
        return self.state.id


@pytest.mark.parametrize("has_record", [False, True])
async def test_generated_default_of_an_actor_state_field_is_saved_by_the_first_call(actor_cluster, has_record):
    store = ScriptedStore()
    if has_record:
        store.put("Order", {"format": 1, "schema": 1, "state": {}})
    cluster = await actor_cluster(Order, store=store)
    await cluster.actor(Order).peek()
    first = await cluster.actor(Order).identify()
    await cluster.restart()
    assert (await cluster.actor(Order).identify(), len(store.commits)) == (first, 1)


async def test_actor_state_is_limited_to_512_kib_of_utf8(actor_cluster):
    kind, store = holder(str), ScriptedStore()
    actor = (await actor_cluster(kind, store=store)).actor(kind)
    await run(actor, lambda self: setattr(self.state, "value", "é" * 262_100))
    assert json.loads(store.records["Box"].data.decode())["state"]["value"] == "é" * 262_100
    with pytest.raises(InvocationFailed, match=r"take 5244\d\d bytes; the limit is 524288"):
        await run(actor, lambda self: setattr(self.state, "value", "é" * 262_200))


@pytest.mark.slow(all_loops=True)
async def test_random_default_value_is_persisted_by_a_read_only_turn(actor_cluster):
    random = Random(1)
    kind = scripted(make_dataclass("Trial", [("group", str, field(default_factory=lambda: random.choice("AB")))]))
    cluster = await actor_cluster(kind)

    async def groups():
        return [await run(cluster.actor(kind, key), lambda self: self.state.group) for key in range(20)]

    first = await groups()
    await cluster.restart()
    assert await groups() == first


@pytest.mark.parametrize("number", [1, Decimal(1), 1.0], ids=repr)
async def test_stored_number_keeps_its_type_in_a_numeric_union(actor_cluster, number):
    kind = scripted(make_dataclass("Sum", [("total", (float if type(number) is float else Decimal) | int, 0)]))
    actor = (await actor_cluster(kind)).actor(kind)
    await run(actor, lambda self: setattr(self.state, "total", number))
    assert await run(actor, lambda self: type(self.state.total)) is type(number)


async def test_time_with_a_zone_is_rejected_as_a_state_dict_key(actor_cluster):
    kind = scripted(make_dataclass("Hours", [("open", dict[time, int], field(default_factory=dict))]))
    with pytest.raises(InvocationFailed, match=r"state.open\[key\]: the time would lose its time zone"):
        await run(
            (await actor_cluster(kind)).actor(kind), lambda self: self.state.open.update({time(9, tzinfo=PARIS): 1})
        )


async def test_actor_state_constructor_error_text_is_logged_but_not_sent_to_the_caller(actor_cluster, caplog):
    def check(self):
        if self.cents < 0:
            raise ValueError("negative " + "price")

    kind = scripted(make_dataclass("Price", [("cents", int, 0)], namespace={"__post_init__": check}))
    with pytest.raises(InvocationFailed, match=r"Price\(\) raised ValueError$"):
        await run((await actor_cluster(kind)).actor(kind), lambda self: setattr(self.state, "cents", -1))
    assert "negative price" in caplog.text
