"""Loading and saving the state of durable actors."""

import json
from dataclasses import dataclass
from decimal import Decimal
from typing import ClassVar, Generic, TypeVar

import anyio
import pytest

from orbit_net._actors.classes.definition import is_durable
from orbit_net._actors.state.ids import id_of, reference_of
from orbit_net._actors.state.store import CommitFailed, CommitUnknown
from orbit_net.actors import Actor, ActorNode, ActorServer, ActorSettings
from orbit_net.directory import ActorClaim, Incarnation, StaticNodeResolver
from orbit_net.errors import ConfigurationError, InvocationFailed, OrbitTimeout, SaveFailed, SaveInDoubt, StorageError
from orbit_net.model import AddressableReference, Failure, Int32Key, Invocation, NodeId, key_of
from orbit_net.proto.orbit.shared import NodeIdProto
from support.wallets import Purse, ScriptedStore, Wallet, nodes

pytestmark = pytest.mark.anyio


@pytest.fixture
def store():
    return ScriptedStore()


async def test_state_survives_a_crash_and_a_failed_turn_changes_nothing(actor_cluster):
    cluster = await actor_cluster(Wallet)
    ann = cluster.actor(Wallet, "ann")
    assert await ann.deposit(Decimal("1.10")) == Decimal("1.10")
    with pytest.raises(InvocationFailed, match="insufficient funds"):
        await ann.deposit(Decimal(-5))
    assert await ann.balance() == Decimal("1.10")
    await cluster.restart()
    assert str(await cluster.actor(Wallet, "ann").balance()) == "1.10"


async def test_actor_call_that_changes_no_state_neither_writes_nor_reloads_it(actor_cluster, store):
    ann = (await actor_cluster(Wallet, store=store)).actor(Wallet, "ann")
    await ann.balance()
    assert store.commits == []
    await ann.deposit(Decimal(1))
    loads = store.loads
    await ann.deposit(Decimal(0))
    await ann.balance()
    assert (len(store.commits), store.loads) == (1, loads)


@pytest.mark.parametrize(
    ("error", "raised"),
    [(CommitFailed("disk full"), SaveFailed), (CommitUnknown(), SaveInDoubt), (KeyError(), SaveInDoubt)],
)
async def test_failed_state_write_fails_the_call_and_deactivates_the_actor(virtual_time, error, raised):
    async with nodes() as both:
        ann = both.client.actor(Wallet, "ann")
        await ann.deposit(Decimal(1))
        both.store.script = [error]
        with pytest.raises(raised):
            await ann.deposit(Decimal(2))
        assert both.host.actors.active == ()
        assert await ann.balance() == 1


async def test_reactivated_actor_sees_a_delayed_state_write_of_its_previous_activation(actor_cluster, store):
    ann = (await actor_cluster(Wallet, store=store)).actor(Wallet, "ann")
    store.script = [CommitUnknown()]
    with pytest.raises(SaveInDoubt):
        await ann.deposit(Decimal(2))
    assert await ann.balance() == 0
    store.apply(store.commits[0])
    assert (await ann.balance(), await ann.peek()) == (2, 2)


async def test_delayed_state_write_that_commits_during_a_later_actor_call_is_not_overwritten(actor_cluster, store):
    async def overtaken(writes):
        store.apply(store.commits[0])
        return store.apply(writes)

    ann = (await actor_cluster(Wallet, store=store)).actor(Wallet, "ann")
    store.script = [CommitUnknown(), overtaken]
    with pytest.raises(SaveInDoubt):
        await ann.deposit(Decimal(2))
    assert await ann.deposit(Decimal(5)) == 7


async def test_deleted_actor_state_is_not_resurrected_by_a_delayed_write(actor_cluster, store):
    ann = (await actor_cluster(Wallet, store=store)).actor(Wallet, "ann")
    await ann.deposit(Decimal(2))
    await ann.close()
    with pytest.raises(CommitFailed):
        store.apply(store.commits[0])
    assert json.loads(store.records["Wallet/ann"].data)["state"] is None
    assert await ann.balance() == 0


async def test_superseded_activation_does_not_serve_reads(virtual_time):
    class Reply(list):
        wanted, answer = True, list.append

    async with nodes() as both:
        both.store.put("Wallet/ann", {"format": 1, "schema": 1, "state": {}}, fence=8)
        reply, read = Reply(), Invocation(AddressableReference("Wallet", key_of("ann")), "balance")
        both.host.actors.submit(read, reply, ActorClaim(Incarnation(1, 1e18), 7))
        await anyio.sleep(1)
        assert [type(one) for one in reply] == [Failure]
        assert await both.host.actor(Wallet, "ann").deposit(Decimal(1)) == 1  # without leases, the token is kept
        assert both.store.records["Wallet/ann"].fence == 8


async def test_store_outage_is_not_taken_for_missing_state(actor_cluster, store):
    async def down(actor):
        raise StorageError("no connection")

    store.load = down
    with pytest.raises(OrbitTimeout, match=r"was not executed.*no connection"):
        await (await actor_cluster(Wallet, store=store)).actor(Wallet, "ann", timeout=1).balance()


async def test_timeout_of_a_retry_reports_why_the_earlier_attempt_failed(actor_cluster, store):
    async def down(actor):
        await anyio.sleep(3)
        raise StorageError("no connection")

    cluster = await actor_cluster(Wallet, store=store)
    store.load = down
    with pytest.raises(OrbitTimeout, match=r"may have been executed; an earlier attempt failed: .*no connection"):
        await cluster.actor(Wallet, "ann", timeout=5).balance()


@pytest.mark.parametrize(
    ("document", "reason"),
    [
        (b"\xff", "not a JSON document"),
        ({"format": 3}, "format 3"),
        ({"format": 2, "schema": 1, "state": {}}, "earlier receipts is missing"),
        ({"format": 1, "schema": 1}, "not a JSON document"),
        ({"format": 1, "schema": 2, "state": {}}, "schema version 2"),
        ({"format": 1, "schema": 1, "state": {"balance": "secret"}}, "state.balance: the str is not a valid Decimal"),
    ],
)
async def test_call_fails_without_writing_if_the_stored_state_is_unreadable(actor_cluster, store, document, reason):
    store.put("Wallet/ann", document)
    with pytest.raises(InvocationFailed, match=f"cannot be read.*{reason}"):
        await (await actor_cluster(Wallet, store=store)).actor(Wallet, "ann").deposit(Decimal(1))
    assert store.commits == []


class Renamed(Wallet):
    schema_version = 3
    upgrade_steps: ClassVar = {
        1: lambda data: {"cents": data["total"] * 100},
        2: lambda data: {"balance": data["cents"] // 100},
    }


async def test_actor_state_schema_migrations_run_in_order_and_are_saved_with_the_next_change(actor_cluster, store):
    store.put("Renamed/ann", {"format": 1, "schema": 1, "state": {"total": 4}})
    ann = (await actor_cluster(Renamed, store=store)).actor(Renamed, "ann")
    assert (await ann.balance(), store.commits) == (4, [])
    await ann.deposit(Decimal(1))
    stored = json.loads(store.records["Renamed/ann"].data)
    assert (stored["schema"], stored["state"]) == (3, {"balance": "5", "notes": []})


class Careless(Wallet):
    def __init__(self):
        self.name = f"wallet {self.key}"

    async def on_activate(self):
        self.state.notes.append("up")

    async def on_deactivate(self):
        self.state.notes.append("down")

    async def notes(self) -> list[str]:
        self.deactivate()
        return [self.name, *self.state.notes]

    async def spoil(self) -> None:
        self.state.balance = 0.1

    async def mislabel(self) -> int:
        self.state.balance += 1
        return "one"

    async def bloat(self) -> None:
        self.state.notes.append("x" * 2**20)


async def test_state_changes_in_activation_and_deactivation_hooks_are_saved(actor_cluster):
    one = (await actor_cluster(Careless)).actor(Careless, 7)
    assert await one.notes() == ["wallet 7", "up"]
    assert await one.notes() == ["wallet 7", "up", "down", "up"]


@pytest.mark.parametrize(
    ("method", "reason"),
    [("spoil", "state.balance: expected Decimal, got float"), ("mislabel", "result: expected int"), ("bloat", "limit")],
)
async def test_actor_call_with_invalid_state_or_result_fails_and_saves_nothing(actor_cluster, method, reason):
    one = (await actor_cluster(Careless)).actor(Careless)
    with pytest.raises(InvocationFailed, match=f"nothing was saved.*{reason}"):
        await getattr(one, method)()
    assert (await one.balance(), (await one.notes())[1:]) == (0, ["up"])


async def test_actor_turn_cancelled_by_its_time_limit_changes_nothing(actor_cluster):
    ann = (await actor_cluster(Wallet, settings=ActorSettings(max_turn=1))).actor(Wallet, "ann")
    with pytest.raises(InvocationFailed, match="max_turn"):
        await ann.deposit(Decimal(1), 5)
    assert await ann.balance() == 0


class Named(Actor[NodeIdProto]):
    async def rename(self, name: NodeIdProto) -> NodeIdProto:
        previous, self.state = self.state, name
        return previous


async def test_actor_state_may_be_a_protobuf_message(actor_cluster):
    cluster = await actor_cluster(Named)
    await cluster.actor(Named).rename(NodeIdProto(key="a"))
    await cluster.restart()
    assert await cluster.actor(Named).rename(NodeIdProto()) == NodeIdProto(key="a")


@dataclass
class Required:
    owner: str


@pytest.mark.parametrize(("state", "reason"), [(Required, "needs a default"), (dict, "must be a dataclass")])
def test_unsuitable_state_type_is_rejected_at_registration(state, reason):
    class Bad(Actor[state]):
        async def get(self): ...

    with pytest.raises(ConfigurationError, match=reason):
        ActorNode(NodeId("a"), StaticNodeResolver([])).register(Bad)


async def test_durable_actor_needs_a_node_with_a_store():
    with pytest.raises(ConfigurationError, match="needs a node"):
        ActorServer().register(Wallet)
    node = ActorNode(NodeId("a"), StaticNodeResolver([]))
    node.register(Wallet)
    with pytest.raises(ConfigurationError, match="Wallet need a state store"):
        await node.open()


def test_actor_state_is_unavailable_outside_a_turn():
    with pytest.raises(ConfigurationError, match="only during its own turns"):
        _ = Wallet().state


def test_actor_state_type_is_found_through_generic_bases():
    T = TypeVar("T")

    class Base(Actor[T], Generic[T]): ...

    class Concrete(Base[Purse]): ...

    class Bare(Actor): ...

    assert [is_durable(one) for one in (Concrete, Renamed, Bare, Purse)] == [True, True, False, False]


def test_actor_storage_keys_are_distinct_printable_and_reversible():
    keys = [None, "", "5", 5, Int32Key(5), -5, "#5", "a/b c\0é%20"]
    references = [AddressableReference("A/b", key_of(key)) for key in keys]
    ids = [id_of(one) for one in references]
    assert [reference_of(one) for one in ids] == references
    assert all(one.isascii() and one.isprintable() and " " not in one for one in ids)


@dataclass
class Limited:
    amount: int = 0

    def __post_init__(self):
        if self.amount < 0:
            raise ValueError


class Guarded(Actor[Limited]):
    async def add(self, amount: int) -> int:
        self.state.amount += amount
        return self.state.amount


async def test_actor_state_that_its_own_constructor_rejects_is_not_saved(actor_cluster):
    cluster = await actor_cluster(Guarded)
    await cluster.actor(Guarded).add(1)
    with pytest.raises(InvocationFailed, match=r"nothing was saved.*Limited\(\) raised ValueError"):
        await cluster.actor(Guarded).add(-2)
    await cluster.restart()
    assert await cluster.actor(Guarded).add(0) == 1
