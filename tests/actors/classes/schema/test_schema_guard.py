"""A node compares its classes with the schemas in its store before it runs them."""

import re
from dataclasses import make_dataclass
from datetime import date
from enum import Enum
from typing import Annotated

import anyio
import pytest

from orbit_net._actors.classes.schema.guard import approve, history_in
from orbit_net._actors.state.store import Write
from orbit_net._orbit_node.durable.harness import ActorCluster
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net.actors import stored_as
from orbit_net.errors import ConfigurationError, InvocationFailed, OrbitError, StorageError
from support.scripted_actors import run, scripted
from support.wallets import Wallet

pytestmark = pytest.mark.anyio


def order(names, *fields, **members):
    status = Enum("Status", names)
    return scripted(make_dataclass("Order", [("progress", status, status.NEW), *fields]), **members)


OLD, NEW = order("NEW PAID SHIPPED"), order("NEW PAID PACKED SHIPPED")


async def ship(cluster, kind=OLD):
    await run(cluster.actor(kind), lambda self: setattr(self.state, "progress", type(self.state.progress).SHIPPED))


async def progress(cluster, kind):
    return await run(cluster.actor(kind), lambda self: self.state.progress.name)


def code_in(raised):
    return re.search(r"orbit-net state accept Box/(\w+) --config", str(raised.value))[1]


@pytest.fixture
def store():
    return MemoryStore()


async def test_member_inserted_into_an_auto_enum_stops_the_node_and_nothing_is_written(actor_cluster, store):
    cluster = await actor_cluster(OLD, store=store)
    await ship(cluster)
    records = dict(store.records)
    with pytest.raises(
        ConfigurationError, match=r"Box, state\.progress: .*SHIPPED \(3\) would be read as PACKED. Remedy"
    ):
        await cluster.restart(NEW, stored_as("Another")(type("Another", (Wallet,), {})))
    assert store.records == records
    await cluster.restart()
    assert await progress(cluster, OLD) == "SHIPPED"
    assert store.records == records


async def test_renamed_field_is_refused_unless_it_keeps_its_stored_name(actor_cluster):
    first, renamed, marked = (
        scripted(make_dataclass("Purse", [(*one, 0)]))
        for one in [("credit", int), ("balance", int), ("balance", Annotated[int, stored_as("credit")])]
    )
    cluster = await actor_cluster(first)
    await run(cluster.actor(first), lambda self: setattr(self.state, "credit", 100))
    with pytest.raises(ConfigurationError, match=r"state\.credit: .* state\.balance would be the default.*as\(.credit"):
        await cluster.restart(renamed)
    await cluster.restart(marked)
    await run(cluster.actor(marked), lambda self: setattr(self.state, "balance", self.state.balance + 5))
    await cluster.restart(first)
    assert await run(cluster.actor(first), lambda self: self.state.credit) == 105


async def test_class_is_compared_with_the_schema_of_an_actor_that_was_idle_since(actor_cluster, caplog):
    cluster = await actor_cluster(OLD)
    await ship(cluster)
    await cluster.restart(order("NEW PAID"))
    assert "a stored Status.SHIPPED fails" in caplog.text
    with pytest.raises(ConfigurationError, match=r"SHIPPED .* read as LOST"):
        await cluster.restart(order("NEW PAID LOST"))


@pytest.mark.parametrize("was_used", [False, True])
async def test_type_without_actors_is_never_refused(actor_cluster, was_used):
    cluster = await actor_cluster(OLD)
    if was_used:
        await ship(cluster)
        await run(cluster.actor(OLD), lambda self: self.delete_state())
    await cluster.restart(NEW)
    await ship(cluster, NEW)
    await cluster.restart()
    assert await progress(cluster, NEW) == "SHIPPED"


async def test_running_node_records_its_schema_again_once_it_may_have_saved_in_it(actor_cluster, store):
    old, new = await actor_cluster(OLD, store=store), await actor_cluster(NEW, store=store)
    await ship(old)
    await old._node._parts.durable().schemas.refresh(store)
    with pytest.raises(ConfigurationError, match="read as PACKED"):
        await new.restart()


async def test_raised_schema_version_is_trusted_with_one_warning(actor_cluster, caplog):
    steps = {1: lambda data: {"progress": 4}}
    cluster, new = await actor_cluster(OLD), order("NEW PAID PACKED SHIPPED", schema_version=2, upgrade_steps=steps)
    await ship(cluster)
    await cluster.restart(new)
    assert await progress(cluster, new) == "SHIPPED"
    await cluster.restart()
    assert caplog.text.count("would be read as PACKED. Remedy: none, if an upgrade step converts") == 1


def without_nulls(data):
    return {name: value for name, value in data.items() if value is not None}


def reset_progress(data):
    del data["progress"]
    return dict(data)


@pytest.mark.parametrize(("step", "expected"), [(without_nulls, "SHIPPED"), (reset_progress, "NEW")])
async def test_upgrade_step_may_omit_a_null_and_reset_a_field(actor_cluster, step, expected):
    old = order("NEW SHIPPED", ("note", str | None, None))
    new = order("NEW SHIPPED", ("note", str | None, None), schema_version=2, upgrade_steps={1: step})
    await ship(cluster := await actor_cluster(old), old)
    await cluster.restart(new)
    assert await progress(cluster, new) == expected


@pytest.mark.parametrize(
    ("step", "cause"),
    [
        (lambda data: None, r"upgrade_steps\[1\] returned None"),
        (lambda data: {"size": 1.0}, "returned a new dict without progress"),
        (lambda data: {"progress": 1, "due": date.min}, "expected date string, got date"),
        (lambda data: {"progress": 1, "size": 2**53 + 1}, "too many digits for a float"),
    ],
)
async def test_mistake_in_an_upgrade_step_is_named(actor_cluster, step, cause):
    new = order("NEW", ("due", date, date.min), ("size", float, 0.0), schema_version=2, upgrade_steps={1: step})
    await ship(cluster := await actor_cluster(OLD))
    await cluster.restart(new)
    with pytest.raises(InvocationFailed, match=cause):
        await progress(cluster, new)


async def test_accepted_change_stays_accepted_and_covers_no_other(actor_cluster, store):
    cluster = await actor_cluster(OLD, store=store)
    await ship(cluster)
    with pytest.raises(ConfigurationError) as raised:
        await cluster.restart(NEW)
    assert await approve(store, "Box", code_in(raised))
    with pytest.raises(ConfigurationError, match="read as LOST"):
        await cluster.restart(order("NEW PAID LOST SHIPPED"))
    for kind in (NEW, NEW, order("NEW PAID PACKED SHIPPED", ("note", str, ""))):
        await cluster.restart(kind)
        assert await progress(cluster, kind) == "PACKED"
    with pytest.raises(ConfigurationError, match=r"PACKED .* read as SHIPPED"):
        await cluster.restart(OLD)


@pytest.mark.slow(all_loops=True)
async def test_nodes_that_start_together_all_record_their_schemas(store):
    async def method(self) -> None: ...

    kinds = [order("NEW PAID SHIPPED", **{name: method}) for name in "abcde"]

    async def start(kind):
        async with ActorCluster([kind], store=store):
            pass

    async with anyio.create_task_group() as tasks:
        for kind in kinds * 2:
            tasks.start_soon(start, kind)
    assert len(history_in(store.records["#schema/Box"], "Box").entries) == 5


@pytest.mark.parametrize("failure", [StorageError("down"), RuntimeError("secret"), None])
async def test_store_that_is_down_at_start_is_checked_before_the_first_turn(actor_cluster, store, failure):
    async def load(actor):
        await anyio.sleep(0 if failure else 60)
        raise failure

    cluster = await actor_cluster(OLD, store=store)
    await ship(cluster)
    records, store.load = dict(store.records), load
    await cluster.restart(NEW)
    if failure:
        with pytest.raises(OrbitError) as raised:
            await progress(cluster, NEW)
        assert "secret" not in str(raised.value)
    del store.load
    with pytest.raises(InvocationFailed, match="would be read as PACKED"):
        await ship(cluster, NEW)
    assert store.records == records


async def test_changed_method_is_refused_only_if_a_stored_reminder_calls_it(actor_cluster):
    async def pay(self, amount: int, fee: int) -> None: ...
    async def swapped(self, fee: int, amount: int) -> None: ...

    swapped.__name__ = "pay"
    old, new = order("NEW SHIPPED", pay=pay), order("NEW SHIPPED", pay=swapped)
    cluster = await actor_cluster(old)
    await ship(cluster, old)
    await cluster.restart(new)
    await run(cluster.actor(new), lambda self: self.set_reminder("pay", self.pay, 1, 100, after=3_600))
    await cluster.restart()
    with pytest.raises(ConfigurationError, match=r"a reminder's pay\(fee\): .* a stored fee would be read as amount"):
        await cluster.restart(old)


@pytest.mark.parametrize(("data", "cause"), [(b"{", "it is damaged"), (b'{"format":2}', "it has format 2")])
async def test_unreadable_record_of_schemas_stops_the_node_until_it_is_discarded(actor_cluster, store, data, cause):
    cluster = await actor_cluster(OLD, store=store)
    await ship(cluster)
    store.apply([Write("#schema/Box", 1, 0, data)])
    with pytest.raises(ConfigurationError, match=cause) as raised:
        await cluster.restart()
    await approve(store, "Box", code_in(raised))
    await cluster.restart()
    assert await progress(cluster, OLD) == "SHIPPED"
