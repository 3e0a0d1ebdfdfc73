"""A value arrives as it was sent, or the call is refused: in a Raft group and on a node with a store."""

import copy
import gc
import json
import sys
import weakref
import zoneinfo
from collections import Counter, OrderedDict
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, make_dataclass, replace
from datetime import datetime, time, timedelta, tzinfo
from decimal import Decimal
from enum import Enum, IntEnum
from importlib.resources import files
from pathlib import Path
from random import Random
from types import ModuleType, SimpleNamespace
from typing import Annotated, Any, Final, Literal, Optional, Self, TypedDict

import anyio
import pytest
import typing_extensions

from orbit_net import sync
from orbit_net.actors import Actor, connect, reentrant, stored_as, transactional
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, DecodeError, InvocationFailed, RpcError
from orbit_net.model import AddressableReference, StringKey
from orbit_net.node import EmbeddedNode, NodeConfig, OrbitNode
from orbit_net.proto.orbit.node import GetStateRequest, NewState, RepairStateRequest
from orbit_net.proto.orbit.node.services import StateServiceStub
from support.random_values import PARIS, Color, Level, described, random_type

pytestmark = pytest.mark.anyio

NINE = datetime(2030, 3, 27, 9, tzinfo=PARIS)


@pytest.fixture(params=[True, False], ids=["group", "store"])
def is_group(request):
    return request.param


@pytest.fixture
def start(actor_cluster, is_group):
    return lambda *classes: actor_cluster(*classes, group=is_group)


@pytest.fixture
def serve(is_group, tmp_path, free_tcp_port):
    """Provide a context manager that runs classes on a real node, with a client and an operator's two requests."""
    address = f"127.0.0.1:{free_tcp_port}"

    @asynccontextmanager
    async def serve(*classes):
        if is_group:
            # A method that lasts an election timeout is refused for a while, also if it only waited for a core.
            raft = replace(EmbeddedNode.DEFAULT_RAFT, election_timeout=(30, 60))
            node = EmbeddedNode("a", {"a": address}, data=tmp_path, actors=classes, raft=raft)
        else:
            node = OrbitNode(NodeConfig.load(node={"name": "a", "listen": address, "data": tmp_path}, environment={}))
            for kind in classes:
                node.register(kind)
        async with node, connect(address) as client, Channel(address) as channel:
            await node.wait_ready()
            states = StateServiceStub(channel)

            async def show(actor):
                return json.dumps(json.loads((await states.get_state(GetStateRequest(id=actor))).json)["state"])

            async def put(actor, text):
                await states.repair_state(RepairStateRequest(id=actor, put=NewState(json=text)))

            yield SimpleNamespace(address=address, client=client, show=show, put=put)

    return serve


def keeper_of(annotation, name="Keeper"):
    """Return an actor class that passes values of one type along each path."""
    shelf = make_dataclass("Shelf", [("values", list[annotation], field(default_factory=list))])

    @stored_as(name)
    class Keeper(Actor[shelf]):
        async def echo(self, value: annotation) -> annotation:
            return value

        async def describe(self, value: annotation) -> str:
            return repr(described(value))

        async def put(self, value: annotation) -> None:
            self.state.values = [value]

        async def put_later(self, value: annotation) -> None:
            self.set_reminder("put", self.put, value, after=60)

        async def read(self) -> shelf:
            return self.state

        @transactional
        async def relay(self, value: annotation) -> annotation:
            return await self.actor(Keeper, "other").echo(value=value)

    return Keeper


# --- values ------------------------------------------------------------------------------------------------------


class Size(str, Enum):  # noqa: UP042 - unlike a StrEnum, it is formatted as its name
    M = "m"


class Suit(Enum):
    CLUBS = 1


@dataclass
class Link:
    name: Final[str]
    others: list[Self | None]


@dataclass
class Cart:
    prices: list[int]
    total: int = 0

    def __post_init__(self):
        self.total = sum(self.prices)


@dataclass
class Shipped:
    goods: int
    total: int = field(init=False)

    def __post_init__(self):
        self.total = self.goods + 5


Address = typing_extensions.TypedDict("Address", {"city": typing_extensions.ReadOnly[str]})  # noqa: UP013
Cents = typing_extensions.TypeAliasType("Cents", Annotated[int, "cents"])

KEPT = {
    "a datetime's zone": (datetime, NINE),
    "a time's zone": (time, time(8, tzinfo=PARIS)),
    "a zone in a union, in a repeated hour": (datetime | int, datetime(2030, 10, 27, 2, 30, tzinfo=PARIS, fold=1)),
    "a zone in a key": (dict[datetime, int], {NINE: 1}),
    "a zone in a part of a key": (dict[tuple[str, datetime], int], {("a", NINE): 1}),
    "an int beside a Decimal": (Decimal | int, 30),
    "a str beside an enum": (Color | str, "red"),
    "a str beside an enum in a key": (dict[Color | str, int], {"red": 1}),
    "a lone surrogate": (str, "ж\ud800"),
    "a recomputed field": (Cart, Cart([1, 2])),
    "a field without init": (Shipped, Shipped(20)),
    "a Counter": (Counter[str], Counter("aab")),
    "an OrderedDict": (OrderedDict[str, int], OrderedDict(b=1, a=2)),
    "a TypedDict of typing_extensions": (Address, {"city": "Brno"}),
    "an alias of Annotated": (Cents, 5),
    "a Literal of enum members": (Literal[Suit.CLUBS, Size.M, "x"], Suit.CLUBS),
    "Self and Final": (Link, Link("a", [None, Link("b", [])])),
}


@pytest.mark.parametrize(("annotation", "value"), KEPT.values(), ids=KEPT)
async def test_value_keeps_its_type_and_zone_in_calls_kept_results_reminders_and_state(start, annotation, value):
    keeper = keeper_of(annotation)
    cluster = await start(keeper)
    assert await cluster.actor(keeper, "a").describe(value) == repr(described(value))
    found = [await cluster.actor(keeper, "a", idempotency_key="k").relay(value)]
    await cluster.actor(keeper, "a").put_later(value)
    await cluster.restart()
    await anyio.sleep(100)
    found.append(await cluster.actor(keeper, "a", idempotency_key="k").relay(value))
    found += (await cluster.actor(keeper, "a").read()).values
    assert described(found) == described([value] * 3)


@dataclass
class Order:
    total: int

    def __post_init__(self):
        self.total += 5


@dataclass
class Fortune:
    total: Decimal

    def __post_init__(self):
        self.total += Decimal("0.01")


@dataclass
class Audited:
    history: Any

    def __post_init__(self):
        self.history.append("built")


class Form(TypedDict, total=False):
    name: "typing_extensions.Required[str]"


class Seasonal(tzinfo):
    def utcoffset(self, when):
        return None if when is None else timedelta(hours=1)


REFUSED = {
    "a constructor that adds": (Order, lambda: Order(20), r"\.total: the constructor of Order changes it each time"),
    "one that adds a cent to much": (Fortune, lambda: Fortune(Decimal(10**18)), "the constructor of Fortune"),
    "such a class in a list": (list[Order], lambda: [Order(20)], r"\[0\]\.total: the constructor of Order"),
    "a constructor that appends": (Audited, lambda: Audited([]), r"\.history: the constructor of Audited"),
    "a missing key that a string requires": (Form, dict, "'name' of Form is missing"),
    "a time whose zone has no name": (time, lambda: time(9, tzinfo=Seasonal()), "would lose its time zone"),
    "a timedelta that would be rounded": (timedelta, lambda: timedelta(10**6, 0, 1), "to the microsecond"),
    "a bool that would become a member": (Level | bool, lambda: True, "read back as an equal Level"),
    "surrogates that would merge": (str, lambda: chr(0xD83D) + chr(0xDE00), "read as one character"),
}


@pytest.mark.parametrize(("annotation", "make", "reason"), REFUSED.values(), ids=REFUSED)
async def test_value_that_would_change_is_refused_as_an_argument_and_as_a_result(start, annotation, make, reason):
    class Maker(Actor[Count]):
        async def take(self, value: annotation) -> None:
            self.state.count += 1

        async def give(self) -> annotation:
            self.state.count += 1
            return make()

        async def count(self) -> int:
            return self.state.count

    maker = (await start(Maker)).actor(Maker)
    with pytest.raises(ConfigurationError, match=reason):
        await maker.take(make())
    with pytest.raises(InvocationFailed, match=reason):
        await maker.give()
    assert await maker.count() == 0


@dataclass
class Shares:
    weights: list[float]
    exact: dict[int, Decimal]
    owners: list[int]

    def __post_init__(self):
        self.weights = [each / sum(self.weights) for each in self.weights]
        self.exact = {owner: each / sum(self.exact.values()) for owner, each in self.exact.items()}
        self.owners = list(set(self.owners))


@dataclass
class Basket:
    items: list[str] = field(default_factory=list)


@pytest.mark.parametrize(
    ("annotation", "make", "items_of"),
    [
        (list[str], lambda items: items, lambda value: value),
        (list[Any], lambda items: items, lambda value: value),
        (Any, lambda items: items, lambda value: value),
        (Basket, Basket, lambda value: value.items),
        (dict[str, list[str]], lambda items: {"a": items}, lambda value: value["a"]),
        (dict[str, Any], lambda items: {"a": items}, lambda value: value["a"]),
        (tuple[list[str], int], lambda items: (items, 1), lambda value: value[0]),
    ],
    ids=lambda value: "" if callable(value) and not isinstance(value, type) else str(value),
)
async def test_nested_call_shares_no_object_between_two_actors(start, annotation, make, items_of):
    class Holder(Actor[Basket]):
        async def take(self, value: annotation) -> annotation:
            items_of(value).append("callee")
            self.state.items = items_of(value)
            held.append(self.state.items)
            return make(self.state.items)

        @transactional
        async def give(self) -> list[str]:
            self.state.items = ["caller"]
            result = await self.actor(Holder, "callee").take(make(self.state.items))
            assert items_of(result) == ["caller", "callee"]
            assert items_of(result) is not held[0]
            return self.state.items

    held = []
    cluster = await start(Holder)
    assert await cluster.actor(Holder, "caller").give() == ["caller"]


async def test_constructor_may_change_the_rounding_and_the_order_each_time(start):
    class Sharer(Actor[Count]):
        async def echo(self, value: Shares) -> Shares:
            return value

    sharer, random = (await start(Sharer)).actor(Sharer), Random(1)
    for _ in range(100):
        amounts = [random.randrange(1, 1_000) for _ in range(5)]
        shares = Shares(amounts, dict(enumerate(map(Decimal, amounts))), [7, 15, 7])
        found = await sharer.echo(shares)
        assert (found.weights, sorted(found.owners)) == (pytest.approx(shares.weights), [7, 15])


async def test_constructor_that_recomputes_a_stale_field_is_accepted(start):
    keeper = keeper_of(Cart)
    cart = Cart([1])
    cart.prices.append(2)
    assert await (await start(keeper)).actor(keeper).echo(cart) == Cart([1, 2])


async def test_key_is_the_same_call_with_an_int_and_with_its_decimal_and_another_with_other_arguments(start):
    keeper = keeper_of(Decimal | int)
    keyed = (await start(keeper)).actor(keeper, idempotency_key="k")
    assert [await keyed.echo(Decimal(30)), await keyed.echo(30)] == [30, 30]
    with pytest.raises(InvocationFailed, match="other arguments"):
        await keyed.echo(31)


@pytest.mark.slow
async def test_large_text_that_is_not_ascii_is_passed_and_returned(start):
    keeper = keeper_of(str)
    actor = (await start(keeper)).actor(keeper)
    text = "ж" * 200_000
    await actor.put(text)
    assert (await actor.read()).values == [text]
    assert await actor.relay(text) == text


@pytest.mark.skipif(sys.version_info < (3, 12), reason="not applicable: the type statement needs Python 3.12")
async def test_alias_that_contains_itself_is_refused_by_name(start):
    names = {}
    exec("type Tree = int | list[Tree]", names)
    with pytest.raises(ConfigurationError, match="the type alias Tree contains itself"):
        await start(keeper_of(names["Tree"]))


MAILER = """
from typing import TYPE_CHECKING
from orbit_net.actors import Actor

if TYPE_CHECKING:
    from smtplib import SMTP

class Mailer(Actor[Count]):
    def __init__(self, server: SMTP | None = None) -> None:
        self._server = server

    async def has_server(self) -> bool:
        return self._server is not None

    async def _deliver(self, server: SMTP) -> None: ...
"""


async def test_private_method_and_constructor_may_name_a_class_that_only_type_checkers_import(start, monkeypatch):
    module = ModuleType("mailer")
    module.Count = Count
    monkeypatch.setitem(sys.modules, "mailer", module)
    exec(MAILER if sys.version_info >= (3, 14) else f"from __future__ import annotations{MAILER}", vars(module))
    assert not await (await start(module.Mailer)).actor(module.Mailer).has_server()


@pytest.fixture
def private_zone(tmp_path):
    """Provide a zone under a name that this machine does not have."""
    folders = [Path(folder, "Europe", "Paris") for folder in zoneinfo.TZPATH]
    source = next(filter(Path.exists, folders), None) or files("tzdata") / "zoneinfo" / "Europe" / "Paris"
    with source.open("rb") as file:
        return zoneinfo.ZoneInfo.from_file(file, key="Nowhere/Town")


async def test_reader_without_a_zone_takes_the_offset_of_a_result_and_a_node_refuses_an_argument(start, private_zone):
    class Clock(Actor[Count]):
        async def when(self) -> datetime:
            return NINE.replace(tzinfo=private_zone)

        async def opens(self) -> time:
            return time(8, tzinfo=private_zone)

        async def take(self, when: datetime) -> None: ...

    clock = (await start(Clock)).actor(Clock)
    assert repr(await clock.when()) == repr(datetime.fromisoformat("2030-03-27T09:00+01:00"))
    with pytest.raises(DecodeError, match="does not have the time zone 'Nowhere/Town'"):
        await clock.opens()  # it has no offset
    with pytest.raises(InvocationFailed, match="does not have the time zone 'Nowhere/Town'"):
        await clock.take(NINE.replace(tzinfo=private_zone))


# --- keys --------------------------------------------------------------------------------------------------------


@dataclass
class Count:
    count: int = 0


class Stock(Actor[Count]):
    async def add(self, count: int) -> tuple[str, int]:
        self.state.count += count
        return repr(self.key), self.state.count

    @reentrant
    async def peek(self) -> int:
        return self.state.count

    async def close(self) -> None:
        self.delete_state()

    async def add_later(self) -> None:
        self.set_reminder("add", self.add, 1, after=60)


class Masked(str):
    __slots__ = ()

    def __str__(self):
        return "***"


KEYS = {
    "a str enum": (Size.M, "m"),
    "a StringKey of one": (StringKey(Size.M), "m"),
    "a subclass of str": (Masked("ann"), "ann"),
    "an int enum": (IntEnum("Floor", "FIRST").FIRST, 1),
}


def shop_of(key):
    class Shop(Actor[Count]):
        @transactional
        async def add(self, count: int) -> tuple[str, int]:
            return await self.actor(Stock, key).add(count)

        @transactional
        async def peek(self) -> int:
            return await self.actor(Stock, key).peek()

    return Shop


@pytest.mark.parametrize(("key", "plain"), KEYS.values(), ids=KEYS)
async def test_key_of_a_subclass_names_the_actor_of_its_plain_value(start, key, plain):
    shop = shop_of(key)
    cluster = await start(Stock, shop)
    assert await cluster.actor(shop).add(1) == (repr(plain), 1)
    await cluster.restart()
    assert await cluster.actor(Stock, plain).add(1) == (repr(plain), 2)
    assert await cluster.actor(Stock, key).add(1) == (repr(plain), 3)
    assert [one async for one in cluster.keys(Stock)] == [plain]


async def test_actor_that_is_stored_under_a_members_name_is_refused_until_that_record_is_deleted(start):
    shop = shop_of(Size.M)
    cluster = await start(Stock, shop)
    await cluster.actor(Stock, "Size.M").add(10)
    await cluster.actor(Stock, "m").add(1)
    for call in (lambda: cluster.actor(shop).add(1), cluster.actor(shop).peek):
        with pytest.raises(InvocationFailed, match=r"has stored this actor as Stock/Size\.M"):
            await call()
    await cluster.actor(Stock, "Size.M").close()
    assert await cluster.actor(shop).add(1) == ("'m'", 2)


async def test_idempotency_keys_of_a_subclass_differ_by_their_plain_values(start):
    cluster = await start(Stock)
    keys = [Masked("a"), Masked("b"), "a"]
    assert [(await cluster.actor(Stock, idempotency_key=key).add(1))[1] for key in keys] == [1, 2, 1]


async def test_scan_and_watch_by_name_yield_none_only_for_a_deleted_actor(actor_cluster):
    group = await actor_cluster(Stock, group=True)
    await group.actor(Stock, "m").add_later()
    assert [row async for row in group.scan("Stock", prefix=Size.M)] == [("m", {})]
    watch = group.watch("Stock")
    assert await anext(watch) == ("m", {})
    await group.actor(Stock, "m").close()
    assert await anext(watch) == ("m", None)


# --- constructors ------------------------------------------------------------------------------------------------


def with_constructor(parameters):
    names = {
        "AddressableReference": AddressableReference,
        "Ref": AddressableReference,
        "Optional": Optional,
        "Any": Any,
    }
    exec(f"def __init__(self, {parameters}): self.given = [*locals().values()][1]", names)

    class Built(Actor[Count]):
        __init__ = names["__init__"]

        async def argument(self) -> str:
            return "the reference" if "AddressableReference" in repr(self.given) else repr(self.given)

    return Built


CONSTRUCTORS = {
    "who": "the reference",
    "*args": "the reference",
    "reference=None": "the reference",
    "who: AddressableReference | None = None": "the reference",
    "who: Optional['AddressableReference'] = None": "the reference",
    "who: 'Ref | None' = None": "the reference",
    "who: 'model.AddressableReference | None' = None": "the reference",
    "dry_run: bool = False": "False",
    "retries=3": "3",
    "mailer: 'Mailer | None' = None": "None",
    "reference: str = 'INV'": "'INV'",
    "*, dry_run=False": "False",
}


@pytest.mark.parametrize(("parameters", "given"), CONSTRUCTORS.items())
async def test_optional_parameter_of_a_constructor_keeps_its_default_unless_it_is_the_reference(
    start, parameters, given
):
    built = with_constructor(parameters)
    assert await (await start(built)).actor(built).argument() == given


async def test_optional_parameter_that_may_be_the_reference_is_refused(start):
    with pytest.raises(ConfigurationError, match="Built has the optional parameter 'mailer'"):
        await start(with_constructor("mailer=None"))


# --- unknown fields ----------------------------------------------------------------------------------------------


def release(*added):
    place = make_dataclass("Place", [("city", str, ""), *added])
    return place, keeper_of(place)


@pytest.mark.parametrize(
    ("change", "visit"),
    [
        (lambda place: place, NINE),
        (replace, NINE),
        (copy.copy, NINE),
        (copy.deepcopy, NINE),
        (lambda place: type(place)(place.city), None),
    ],
    ids=["itself", "replace", "copy", "deepcopy", "rebuilt"],
)
async def test_old_client_sends_back_an_unknown_field_with_its_object_and_its_copies(start, change, visit):
    _, old = release()
    place, new = release(("visit", datetime | None, None))
    cluster = await start(new)
    await cluster.actor(new).put(place("Bern", NINE))
    changed = change((await cluster.actor(old).read()).values[0])
    changed.city = "Basel"
    await cluster.actor(old).put(changed)
    assert described((await cluster.actor(new).read()).values) == described([place("Basel", visit)])


@pytest.mark.slow
async def test_old_client_keeps_the_unknown_field_of_a_scanned_object_but_not_the_object(actor_cluster):
    _, old = release()
    place, new = release(("phone", str, ""))
    group = await actor_cluster(new, group=True)
    await group.actor(new, "a").put(place("Bern", "555"))
    [scanned] = [shelf.values[0] async for _, shelf in group.scan(old)]
    await group.actor(old, "b").put(scanned)
    assert (await group.actor(new, "b").read()).values == [place("Bern", "555")]
    alive = weakref.ref(scanned)
    del scanned
    gc.collect()
    assert alive() is None


# --- over the network --------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_number_keeps_its_digits_for_a_decimal_in_a_command_and_in_a_repair(serve, capsys):
    from orbit_net.cli import main

    keeper = keeper_of(tuple[Decimal, float])
    long = "1.123456789012345678"
    async with serve(keeper) as node:

        async def run(*words):
            status = await anyio.to_thread.run_sync(main, [*words, "--plaintext"])
            assert status == 0, capsys.readouterr()
            return described((await node.client.actor(keeper, "a").read()).values)

        found = await run("invoke", node.address, "Keeper/a", "put", f"[[{long}, {long}]]")
        assert found == described([(Decimal(long), float(long))])
        long = "0.10000000000000001"
        found = await run("state", "put", node.address, "Keeper/a", f'{{"state": {{"values": [[{long}, {long}]]}}}}')
        assert found == described([(Decimal(long), 0.1)])


@pytest.mark.slow
async def test_blocking_client_gets_the_zone_and_a_caller_without_the_class_gets_plain_json(serve):
    keeper = keeper_of(datetime)

    def call(address):
        with sync.connect(address) as client:
            client.actor(keeper, Size.M).put(NINE)
            return client.actor(keeper).echo(NINE), client.ref("Keeper", "m").invoke("read")

    async with serve(keeper) as node:
        typed, untyped = await anyio.to_thread.run_sync(call, node.address)
    assert (repr(typed), untyped) == (repr(NINE), {"values": [NINE.isoformat()]})


@pytest.mark.slow
async def test_repair_drops_no_zone(serve):
    keeper = keeper_of(dict[datetime, datetime])
    text = NINE.isoformat()
    zoned = {"$type": "Europe/Paris", "$value": text}
    keys = {text: "Europe/Paris"}
    lossy = [
        ({"$keys": keys, "$value": {text: text}}, "its stored time zone would be lost"),
        ({text: zoned}, "its stored time zone would be lost"),
        ({"$keys": keys, "$value": {"2031-01-01T09:00:00+01:00": zoned}}, "change or remove a key in both"),
    ]
    async with serve(keeper) as node:
        actor = node.client.actor(keeper, "a")
        await actor.put({NINE: NINE})
        assert json.loads(await node.show("Keeper/a")) == {"values": [{"$keys": keys, "$value": {text: zoned}}]}
        for value, reason in lossy:
            with pytest.raises(RpcError, match=reason):
                await node.put("Keeper/a", json.dumps({"values": [value]}))
        wall_time = {"$keys": keys, "$value": {text: zoned | {"$value": "2030-07-01T09:00"}}}
        await node.put("Keeper/a", json.dumps({"values": [wall_time]}))
        assert described((await actor.read()).values) == described([{NINE: NINE.replace(month=7, day=1)}])


async def arrivals(node, keeper, name, value, key, *, can_scan):
    """Yield the name of each path, and the description of what has arrived there. The first refusal ends that."""
    actor = node.client.actor(keeper, "a")
    yield "argument", await actor.describe(value)
    for path, call in [("result", actor.echo), ("nested call", actor.relay)]:
        yield path, repr(described(await call(value)))
    for path in ("keyed call", "kept result"):
        yield path, repr(described(await node.client.actor(keeper, "a", idempotency_key=key).echo(value)))
    await actor.put(value)
    yield "state", repr(described(*(await actor.read()).values))
    await node.put(f"{name}/copy-{key}", await node.show(f"{name}/a"))
    yield "repair", repr(described(*(await node.client.actor(keeper, f"copy-{key}").read()).values))
    if can_scan:
        async for _, shelf in node.client.scan(keeper, prefix=f"copy-{key}"):
            yield "scan", repr(described(*shelf.values))


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds",
    [pytest.param(range(24), marks=pytest.mark.gate), pytest.param(range(24, 200), marks=pytest.mark.release)],
    ids=["few", "many"],
)
async def test_random_value_arrives_with_its_types_and_zones_on_each_path_or_is_refused(serve, is_group, seeds):
    """Only a union may be refused, if two of its members have the same JSON. Every other seed has no union."""
    types = {seed: random_type(Random(seed), seed // 2 % 4, has_unions=seed % 2) for seed in seeds}
    keepers = {seed: keeper_of(annotation, f"Keeper{seed}") for seed, (annotation, _) in types.items()}
    arrived = Counter()
    async with serve(*keepers.values()) as node:
        for seed, (annotation, make) in types.items():
            for key in "abc":
                value = make()
                paths = arrivals(node, keepers[seed], f"Keeper{seed}", value, key, can_scan=is_group)
                try:
                    async for path, found in paths:
                        assert found == repr(described(value)), (seed, path, annotation)
                        arrived[path] += seed % 2
                except (ConfigurationError, InvocationFailed):
                    if not seed % 2:
                        raise
    assert len(arrived) == 7 + is_group
    assert min(arrived.values()) >= 0.9 * 3 * len(seeds) / 2
