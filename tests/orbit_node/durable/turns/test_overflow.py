"""An idempotency key is kept for 24 hours, however many others follow it."""

from dataclasses import dataclass

import anyio
import pytest

from orbit_net._actors.classes.records import receipts
from orbit_net._actors.state.store import CommitUnknown
from orbit_net._orbit_node.durable.turns import overflow
from orbit_net.actors import Actor, transactional
from orbit_net.errors import InvocationFailed, OrbitError, SaveFailed
from support.wallets import ScriptedStore

pytestmark = pytest.mark.anyio

HOUR = 3_600


@dataclass
class Funds:
    balance: int = 0


class Till(Actor[Funds]):
    async def deposit(self, amount: int) -> str:
        self.state.balance += amount
        return f"secret {self.state.balance}"

    async def forget(self) -> None:
        self.delete_state()

    @transactional
    async def forward(self, keys: list[str], *, fails: bool = False) -> None:
        for key in keys:
            await self.actor(Till, "shop", idempotency_key=key).deposit(1)
        if fails:
            raise InvocationFailed("declined")


@pytest.fixture
def store():
    return ScriptedStore()


@pytest.fixture
def small(monkeypatch):
    """Let a record hold three keys, and a bucket two."""
    monkeypatch.setattr(receipts, "_KEYS", 3)
    monkeypatch.setattr(overflow, "_FULL", 150)


async def pay(cluster, orders, amount=1):
    return [await cluster.actor(Till, "shop", idempotency_key=f"order-{one}").deposit(amount) for one in orders]


def buckets(store):
    return {name: record.data for name, record in store.records.items() if name.startswith("#keys/")}


@pytest.mark.slow
async def test_key_outlasts_a_thousand_others(actor_cluster, store):
    cluster = await actor_cluster(Till, store=store)
    results = await pay(cluster, range(1_000))
    assert not buckets(store)
    await pay(cluster, range(1_000, 1_010))
    assert await pay(cluster, range(20)) == results[:20]


@pytest.mark.usefixtures("small")
async def test_evicted_keys_answer_repetitions_for_a_day_and_then_make_room(actor_cluster, store):
    cluster = await actor_cluster(Till, store=store)
    results = await pay(cluster, range(80))
    assert max(len(name.rpartition("/")[2]) for name in buckets(store)) > 1
    await cluster.restart(downtime=23 * HOUR)
    assert await pay(cluster, range(80)) == results
    with pytest.raises(InvocationFailed, match="already used"):
        await pay(cluster, [0], amount=2)
    names = buckets(store).keys()
    await anyio.sleep(2 * HOUR)
    await pay(cluster, [80])
    again = await pay(cluster, range(77))
    assert again[0] == "secret 82"
    assert await pay(cluster, range(77)) == again
    assert len(buckets(store)) <= len(names) + 1


@pytest.mark.usefixtures("small")
async def test_results_of_a_deleted_actor_are_erased_from_its_buckets(actor_cluster, store):
    cluster = await actor_cluster(Till, store=store)
    results = await pay(cluster, range(10))
    await cluster.actor(Till, "shop").forget()
    assert await pay(cluster, range(10)) == results
    await anyio.sleep(37 * HOUR)
    assert buckets(store)
    assert not any(b"secret" in record.data for record in store.records.values())


@pytest.mark.usefixtures("small")
async def test_transaction_evicts_only_committed_keys(actor_cluster):
    cluster = await actor_cluster(Till)
    results, root = await pay(cluster, range(3)), cluster.actor(Till, "root")
    with pytest.raises(OrbitError, match="declined"):
        await root.forward(["order-3", "order-4"], fails=True)
    with pytest.raises(OrbitError, match="too many keys"):
        await root.forward([f"order-{one}" for one in range(3, 7)])
    for _ in range(2):
        await root.forward(["order-3", "order-4", "order-5", "order-0"])
    assert await pay(cluster, range(7)) == [*results, "secret 4", "secret 5", "secret 6", "secret 7"]


@pytest.mark.usefixtures("small")
async def test_failed_write_of_a_bucket_saves_nothing_and_loses_no_key(actor_cluster, store, monkeypatch):
    async def commit(writes):
        if writes[0].actor.startswith("#keys/"):
            raise CommitUnknown("timed out")
        return await ScriptedStore.commit(store, writes)

    cluster = await actor_cluster(Till, store=store)
    await pay(cluster, range(3))
    with monkeypatch.context() as patch:
        patch.setattr(store, "commit", commit)
        with pytest.raises(SaveFailed, match="timed out"):
            await pay(cluster, [3])
    assert await pay(cluster, [3, 0]) == ["secret 4", "secret 1"]


@pytest.mark.usefixtures("small")
@pytest.mark.parametrize("data", [b"{", b'{"format":2}'])
async def test_unreadable_bucket_refuses_its_keys_and_stays_as_it_is(actor_cluster, store, data):
    cluster = await actor_cluster(Till, store=store)
    await pay(cluster, range(4))
    [name] = buckets(store)
    store.put(name, data)
    with pytest.raises(InvocationFailed, match=f"may be a repetition.*{name}"):
        await pay(cluster, [0])
    await anyio.sleep(37 * HOUR)
    assert buckets(store) == {name: data}
