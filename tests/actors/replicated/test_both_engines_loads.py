"""``load()`` on the test fixture, on both kinds of node and on both clients."""

import json
import logging
import sqlite3
from contextlib import closing
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from decimal import Decimal
from random import Random
from typing import Any
from uuid import UUID

import anyio
import pytest

from orbit_net import sync
from orbit_net._actors.replicated.store import TableStore
from orbit_net._actors.state.store import CommitUnknown
from orbit_net.actors import Actor, connect, stored_as
from orbit_net.errors import ConfigurationError, InvocationFailed
from orbit_net.model import Int32Key
from orbit_net.node import EmbeddedNode
from support.embedded_nodes import peers_named, running
from support.random_values import PARIS, described, random_type

pytestmark = pytest.mark.anyio


@dataclass
class Details:
    cents: int = 0
    note: str = ""
    extra: Any = None
    placed: datetime | None = None


class Order(Actor[Details]):
    async def read(self) -> Details:
        return self.state

    async def add(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    async def add_later(self, cents: int) -> None:
        self.set_reminder("add", self.add, cents, after=60)

    async def delete(self) -> None:
        self.delete_state()


@pytest.fixture(params=[True, False], ids=["group", "store"])
def start(actor_cluster, request):
    return lambda *classes: actor_cluster(*classes, group=request.param)


async def cents_of(cluster):
    return {key: await cluster.actor(Order, key).add(0) async for key in cluster.keys(Order)}


def orders(count, note=""):
    return ((f"o-{number}", Details(number, note)) for number in range(count))


async def test_each_kind_of_key_names_the_actor_that_a_call_reaches(start):
    cluster = await start(Order)
    keys = ["7", 7, Int32Key(7), None, "", "zoë & co/2", "#7", UUID(int=7)]
    assert await cluster.load(Order, [(key, Details(number)) for number, key in enumerate(keys)]) == len(keys)
    await cluster.restart()
    assert [await cluster.actor(Order, key).add(0) for key in keys] == list(range(len(keys)))


async def test_zones_tuples_and_fields_that_look_like_wrappers_are_kept(start):
    cluster = await start(Order)
    states = [Details(placed=datetime(2030, 3, 27, 9, tzinfo=PARIS)), Details(extra={"$value": 1}), Details(note="$")]
    await cluster.load(Order, enumerate(states))
    assert [repr(await cluster.actor(Order, key).read()) for key in range(3)] == list(map(repr, states))


@dataclass
class Name:
    text: str = ""

    def __post_init__(self):
        self.text = self.text.strip()
        self.length = len(self.text)


class Person(Actor[Name]):
    async def length(self) -> int:
        return self.state.length


async def test_state_may_have_an_attribute_that_its_constructor_derives(start):
    cluster = await start(Person)
    await cluster.load(Person, [("ann", Name(" Ann "))])
    assert await cluster.actor(Person, "ann").length() == 3


def keeper_of(annotation):
    shelf = make_dataclass("Shelf", [("values", list[annotation], field(default_factory=list))])

    @stored_as("Keeper")
    class Keeper(Actor[shelf]):
        async def put(self, value: annotation) -> None:
            self.state.values = [value]

        async def describe(self) -> str:
            return repr(described(self.state.values))

    return Keeper, shelf


@pytest.mark.parametrize("seed", range(20))
async def test_loaded_value_is_stored_as_a_call_stores_it(actor_cluster, seed):
    random = Random(seed)
    annotation, make = random_type(random, seed % 4, has_unions=seed % 3 > 0)
    keeper, shelf = keeper_of(annotation)
    cluster = await actor_cluster(keeper, group=True)
    for number in range(5):
        value = make()
        try:
            await cluster.actor(keeper, f"called-{number}").put(value)
        except (ConfigurationError, TypeError, InvocationFailed):
            continue
        await cluster.load(keeper, [(f"loaded-{number}", shelf([value]))])
        called, loaded = [await cluster.actor(keeper, f"{way}-{number}").describe() for way in ("called", "loaded")]
        assert loaded == called
    stored = {key: json.dumps(state) async for key, state in cluster.scan("Keeper")}
    assert stored == {key: stored[key.replace("loaded", "called")] for key in stored}


async def test_existing_actor_is_skipped_and_only_one_that_differs_is_reported(start, caplog):
    cluster = await start(Order)
    await cluster.load(Order, orders(3))
    await cluster.actor(Order, "o-1").add(10)
    await cluster.actor(Order, "o-2").delete()
    with caplog.at_level(logging.WARNING):
        assert await cluster.load(Order, orders(4)) == 2
    assert "skipped 1 actors that are stored with another state, such as Order/o-1" in caplog.text
    assert await cents_of(cluster) == {"o-0": 0, "o-1": 11, "o-2": 2, "o-3": 3}


async def test_replace_keeps_the_reminders_and_the_idempotency_keys_of_an_active_actor(start):
    cluster = await start(Order)
    assert await cluster.actor(Order, "a", idempotency_key="k").add(1) == 1
    await cluster.actor(Order, "a").add_later(5)
    await cluster.actor(Order, "b").add(1)
    assert await cluster.load(Order, [("a", Details(100)), ("b", Details(200))], replace=True) == 2
    assert await cluster.actor(Order, "a", idempotency_key="k").add(1) == 1
    await anyio.sleep(100)
    assert await cents_of(cluster) == {"a": 105, "b": 200}


@pytest.mark.parametrize(("replace", "cents"), [(False, 1), (True, 3)])
async def test_rows_of_one_actor_apply_in_their_order(start, replace, cents):
    cluster = await start(Order)
    await cluster.load(Order, [("a", Details(number)) for number in (1, 2, 3)], replace=replace)
    assert await cents_of(cluster) == {"a": cents}


BAD_ROWS = {
    "field": (("x", Details("secret")), r"Order/x: state\.cents"),
    "class": (("x", {"cents": 1}), "Order/x: state"),
    "key": ((1.5, Details()), "Order: .*key"),
    "no pair": ("ab", "Order: it is not a pair"),
    "long key": (("x" * 3_000, Details()), "Order/x+: the actor's ID takes 3006 bytes"),
    "large": (("x", Details(note="x" * 600_000)), "Order/x: the state and reminders take"),
    "huge": (("x", Details(note="x" * 5_000_000)), "Order/x: its state takes more than"),
}


@pytest.mark.parametrize("case", BAD_ROWS)
async def test_bad_row_is_named_and_the_earlier_ones_stay(start, case):
    row, message = BAD_ROWS[case]
    cluster = await start(Order)
    with pytest.raises(ConfigurationError, match=f"at row 3, {message}") as raised:
        await cluster.load(Order, [*orders(2), row, ("later", Details())])
    assert "secret" not in str(raised.value)
    assert await cents_of(cluster) == {"o-0": 0, "o-1": 1}


async def test_error_of_the_iterable_keeps_the_earlier_rows(start):
    cluster = await start(Order)
    with pytest.raises(ArithmeticError):
        await cluster.load(Order, ((text, Details(int(Decimal(text)))) for text in ("1", "many")))
    assert await cents_of(cluster) == {"1": 1}


async def test_wrong_arguments_are_refused(start):
    class Other(Actor[Details]):
        pass

    cluster = await start(Order)
    with pytest.raises(ConfigurationError, match=r"rows is a dict.*items\(\)"):
        await cluster.load(Order, dict(orders(1)))
    with pytest.raises(ConfigurationError, match="a subclass of Actor with state"):
        await cluster.load("Order", [])
    with pytest.raises(ConfigurationError, match="no actor class 'Other'"):
        await cluster.load(Other, orders(1))


async def test_rows_of_several_batches_may_come_from_a_scan(start, actor_cluster):
    source, target = await actor_cluster(Order, group=True), await start(Order)
    await source.load(Order, orders(40, "x" * 10_000))
    assert await target.load(Order, source.scan(Order)) == 40
    assert await cents_of(target) == {key: state.cents for key, state in orders(40)}


@pytest.mark.parametrize("fault", ["a call comes first", "lost before", "lost after"])
async def test_swap_that_fails_is_finished_row_by_row(actor_cluster, monkeypatch, fault):
    cluster = await actor_cluster(Order, group=True)
    commit = TableStore.commit

    async def failing_once(store, writes):
        monkeypatch.undo()
        if fault == "a call comes first":
            await cluster.actor(Order, "o-1").add(10)
        if fault != "lost before":
            await commit(store, writes)
        raise CommitUnknown("the leader has changed")

    monkeypatch.setattr(TableStore, "commit", failing_once)
    written = await cluster.load(Order, orders(3))
    if fault == "a call comes first":
        assert (written, await cents_of(cluster)) == (2, {"o-0": 0, "o-1": 10, "o-2": 2})
    else:
        assert (written, await cents_of(cluster)) == (3, {"o-0": 0, "o-1": 1, "o-2": 2})


async def test_client_continues_on_another_node_when_the_leader_stops(tmp_path):
    peers = peers_named(*"abc")
    nodes = {name: EmbeddedNode(name, peers, data=tmp_path / name, actors=[Order]) for name in peers}
    async with running(list(nodes.values())), connect(list(peers.values())) as client:

        async def rows():
            for key, state in orders(60, "x" * 10_000):
                if state.cents == 30:
                    await next(node for node in nodes.values() if node.raft.is_leader()).aclose()
                yield key, state

        assert await client.load(Order, rows()) == 60
        assert {key: state async for key, state in client.scan(Order)} == dict(orders(60, "x" * 10_000))


async def test_blocking_client_reads_the_rows_in_its_callers_thread(tmp_path):
    peers = peers_named("a")

    def load():
        with closing(sqlite3.connect(":memory:")) as database, sync.connect(peers["a"]) as client:
            cursor = database.execute("VALUES ('a', 1), ('b', 2), ('c', 'many')")
            with pytest.raises(ConfigurationError, match="at row 3, Order/c"):
                client.load(Order, ((key, Details(cents)) for key, cents in cursor))
            return client.load(Order, ((f"copy-{key}", state) for key, state in client.scan(Order)))

    async with EmbeddedNode("a", peers, data=tmp_path, actors=[Order]) as node:
        assert await anyio.to_thread.run_sync(load) == 2
        assert await cents_of(node) == {"a": 1, "b": 2, "copy-a": 1, "copy-b": 2}
