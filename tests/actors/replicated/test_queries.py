"""``get()``, ``scan()``, ``count()`` and ``@index``, which give the same results on both engines."""

from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from random import Random
from typing import ClassVar
from uuid import UUID, uuid4

import anyio
import pytest

from orbit_net._base import sorted_keys
from orbit_net._base.aio.slices import Breaks
from orbit_net.actors import Actor, index, stored_as
from orbit_net.errors import ConfigurationError, DecodeError
from support.orders import KEYS, NIGHT, Details, IndexedOrder, Order, change_at_random, check_random_query, rows_of

pytestmark = pytest.mark.anyio

both_engines = pytest.mark.parametrize("group", [True, False], ids=["group", "store"])


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.release) for seed in range(1, 5))])
async def test_random_queries_give_the_result_of_plain_python_with_and_without_an_index_and_on_a_store(
    actor_cluster, monkeypatch, seed
):
    monkeypatch.setattr(sorted_keys, "_BLOCK_SIZE", 4)
    random = Random(seed)
    group = await actor_cluster(Order, IndexedOrder, group=True)
    store = await actor_cluster(Order, IndexedOrder)
    places = [(cluster, kind) for cluster in (group, store) for kind in (Order, IndexedOrder)]
    orders = {}
    for key in KEYS:
        await change_at_random(random, orders, places, key)
    rows = 0
    for number in range(80):
        await change_at_random(random, orders, places, random.choice(KEYS))
        if number == 40:
            await group.restart()
        rows += await check_random_query(random, orders, places)
    assert rows > 200


@dataclass
class Counted:
    number: int = 0
    reads: ClassVar[list[int]] = []

    def __post_init__(self):
        self.reads.append(self.number)


@index("number")
class Ticket(Actor[Counted]):
    async def put(self, number: int) -> None:
        self.state.number = number


async def test_query_by_index_or_by_key_reads_only_its_result(actor_cluster):
    group = await actor_cluster(Ticket, group=True)
    for number in range(1, 30):
        await group.actor(Ticket, f"{number:02}").put(number)
    await anyio.sleep(1)  # the index catches up by itself
    Counted.reads.clear()
    assert await group.count(Ticket, order_by="number", start=10) == 20
    await rows_of(group, Ticket, order_by="number", reverse=True, limit=2)
    await rows_of(group, Ticket, after="04", limit=1)
    await group.get(Ticket, "07")
    assert Counted.reads == [29, 28, 5, 7]


@pytest.mark.parametrize("prefix", ["", "t"], ids=["index", "filter"])
async def test_query_is_of_one_instant_although_calls_commit_between_its_slices(actor_cluster, monkeypatch, prefix):
    async def keep_moving():
        for number in range(11, 1_000):
            await group.actor(Ticket, f"t{number % 10}").put(number)
            await anyio.sleep(0.001)

    group = await actor_cluster(Ticket, group=True)
    for number in range(1, 11):
        await group.actor(Ticket, f"t{number % 10}").put(number)
    monkeypatch.setattr(Breaks, "is_due", lambda _: True)
    firsts = set()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(keep_moving)
        for _ in range(10):
            numbers = [each.number for _, each in await rows_of(group, Ticket, prefix=prefix, order_by="number")]
            assert numbers == list(range(numbers[0], numbers[0] + 10))
            firsts.add(numbers[0])
        tasks.cancel_scope.cancel()
    assert len(firsts) > 5


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ({"where": {"acount": "ann"}}, "Details has no field 'acount'"),
        ({"order_by": "customer"}, "Details has no field 'customer'"),
        ({"where": {"account": 5}}, "invalid value for Details.account"),
        ({"where": {"account": None}}, "invalid value for Details.account"),
        ({"where": {"status": 2}}, "invalid value for Details.status"),
        ({"where": {"size": "xl"}}, "invalid value for Details.size"),
        ({"where": {"total": Decimal("NaN")}}, "invalid value for Details.total"),
        ({"where": "account"}, "where is of type str"),
        ({"order_by": "placed", "start": date(2026, 1, 1)}, "invalid value for Details.placed"),
        ({"stop": 5}, "stop needs order_by"),
        ({"order_by": "total", "after": "o-1"}, "the pair of the last total and key"),
        ({"after": (1, "o-1")}, "the last key"),
        ({"order_by": "placed", "after": (None, None)}, "for the first page, pass after=None"),
        ({"order_by": "placed", "after": ("o-1", NIGHT)}, "after has an invalid value for Details.placed"),
        ({"limit": -1}, "limit is -1"),
        ({"reverse": "no"}, "reverse is 'no'"),
    ],
)
@pytest.mark.once
async def test_invalid_query_is_refused_at_its_call(actor_cluster, query, message):
    cluster = await actor_cluster(Order)
    with pytest.raises(ConfigurationError, match=message):
        cluster.scan(Order, **query)


@both_engines
async def test_name_of_a_class_takes_queries_by_key_and_shows_only_the_state(actor_cluster, group):
    cluster = await actor_cluster(Ticket, Order, group=group)
    await cluster.actor(Ticket, "a", idempotency_key="k").put(1)
    await cluster.actor(Ticket, "b").put(2)
    await cluster.actor(Order, "planned").plan()
    assert await rows_of(cluster, "Ticket", reverse=True, limit=1) == [("b", {"number": 2})]
    assert await cluster.get("Order", "planned") == {}
    with pytest.raises(ConfigurationError, match="need the class of Ticket"):
        await cluster.count("Ticket", where={"number": 1})
    for read in (cluster.count, cluster.get):
        with pytest.raises(ConfigurationError, match="'Tiket'"):
            await read("Tiket")


@both_engines
async def test_reverse_without_order_by_refuses_integer_keys(actor_cluster, group):
    cluster = await actor_cluster(Ticket, group=group)
    await cluster.actor(Ticket, 9).put(1)
    for query in ({}, {"where": {"number": 1}}):
        with pytest.raises(ConfigurationError, match="cannot reverse the integer keys of Ticket"):
            await rows_of(cluster, Ticket, reverse=True, **query)


@both_engines
@pytest.mark.parametrize("kind", [Order, IndexedOrder])
async def test_range_of_times_is_refused_if_no_stored_time_compares_with_it(actor_cluster, group, kind):
    naive = NIGHT.replace(tzinfo=None)
    cluster = await actor_cluster(kind, group=group)
    await cluster.actor(kind, "unplaced").put(Details())
    assert await cluster.count(kind, order_by="placed", start=naive) == 0
    await cluster.actor(kind, "a").put(Details(placed=NIGHT))
    with pytest.raises(DecodeError, match="start has no time zone, but each stored placed has one"):
        await cluster.count(kind, order_by="placed", start=naive)
    await cluster.actor(kind, "b").put(Details(placed=naive))
    assert await cluster.count(kind, order_by="placed", start=NIGHT) == 1
    await cluster.actor(kind, "a").remove()
    with pytest.raises(DecodeError, match="stop has a time zone, but each stored placed has none"):
        await rows_of(cluster, kind, order_by="placed", stop=NIGHT)


@dataclass
class Cents:
    cents: int = 0


@stored_as("Bill")
class OldBill(Actor[Cents]):
    async def put(self, cents: int) -> None:
        self.state.cents = cents


@dataclass
class Amount:
    cents: int = 0
    currency: str = "EUR"
    token: UUID = field(default_factory=uuid4)
    notes: list[str] = field(default_factory=list)


def doubled(data):
    if data["cents"] == 13:
        raise ValueError("a secret value")
    return {**data, "cents": 2 * data["cents"]}


@stored_as("Bill")
class Bill(Actor[Amount]):
    schema_version = 2
    upgrade_steps: ClassVar = {1: doubled}
    put = OldBill.put


@stored_as("Bill")
@index("currency", "cents")
@index("token")
class IndexedBill(Bill):
    pass


@both_engines
@pytest.mark.parametrize("kind", [Bill, IndexedBill])
async def test_query_compares_upgraded_states_and_names_an_actor_that_it_cannot_read(actor_cluster, group, kind):
    cluster = await actor_cluster(OldBill, group=group)
    await cluster.actor(OldBill, "a").put(5)
    await cluster.restart(kind)
    query = {"where": {"currency": "EUR"}, "order_by": "cents", "start": 10}
    assert await cluster.count(kind, **query) == 1
    with pytest.raises(DecodeError, match="Bill/a: it lacks the queried field token"):
        await cluster.count(kind, order_by="token")
    with pytest.raises(ConfigurationError, match=r"cannot query Amount\.notes"):
        await cluster.count(kind, order_by="notes")

    cluster = await actor_cluster(OldBill, group=group)
    for key, cents in ("a", 5), ("y", 13), ("z", 13):
        await cluster.actor(OldBill, key).put(cents)
    await cluster.restart(kind)
    with pytest.raises(DecodeError, match=r"Bill/y: an upgrade step or a default has raised ValueError$"):
        await rows_of(cluster, kind, **query, limit=1)
    assert await cluster.count(kind, **query, prefix="a") == 1
    assert await cluster.count(kind) == 3


@both_engines
async def test_invalid_index_is_refused_with_its_class_and_field(actor_cluster, group):
    @index("acount")
    class Misspelt(Order):
        pass

    with pytest.raises(ConfigurationError, match="invalid @index of Misspelt: Details has no field 'acount'"):
        await actor_cluster(Misspelt, group=group)
    for fields in (), (Order,), ("size", "size"):
        with pytest.raises(ConfigurationError, match="the names of different fields"):
            index(*fields)
    with pytest.raises(ConfigurationError, match="belongs on a subclass of Actor"):
        index("size")(Details)


@pytest.mark.parametrize(("key", "other"), [("ann", "anna"), (7, 70), ("", "a")])
async def test_watch_of_one_key_without_initial_states_yields_only_its_changes(actor_cluster, key, other):
    group = await actor_cluster(Ticket, group=True)
    for each in (key, other):
        await group.actor(Ticket, each).put(1)
    assert await anext(group.watch(Ticket, key=key)) == (key, Counted(1))
    changes = group.watch(Ticket, key=key, initial=False)
    with anyio.move_on_after(1) as waiting:
        await anext(changes)
    assert waiting.cancelled_caught
    for each in (other, key):
        await group.actor(Ticket, each).put(2)
    assert await anext(changes) == (key, Counted(2))
    with pytest.raises(ConfigurationError, match="either key or prefix"):
        group.watch(Ticket, key=key, prefix="a")
