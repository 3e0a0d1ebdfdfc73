"""Idempotency keys, and the runtime's retries after a lost connection."""

import json
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from uuid import uuid4

import anyio
import pytest

from orbit_net._actors.state.store import MAX_COMMIT_BYTES, CommitFailed, CommitUnknown
from orbit_net._transports.common.model.message import DurableInvocation
from orbit_net._transports.streams.fast_codec import read_short, written_short
from orbit_net.actors import Actor, transactional
from orbit_net.errors import ConfigurationError, ConnectionLost, InvocationFailed, SaveFailed, SaveInDoubt
from orbit_net.model import AddressableReference, Message, MessageConverter, key_of
from orbit_net.proto.orbit.shared import MessageProto
from support.wallets import ScriptedStore, Wallet, nodes

pytestmark = pytest.mark.anyio

ONE = Decimal(1)


async def test_repeated_idempotency_key_returns_the_stored_result_for_a_day(actor_cluster):
    cluster = await actor_cluster(Wallet)
    assert await cluster.actor(Wallet, "ann", idempotency_key="k").deposit(ONE) == 1
    await cluster.restart(downtime=23 * 3600)
    await cluster.actor(Wallet, "ann", idempotency_key="other").deposit(ONE)
    keyed = cluster.actor(Wallet, "ann", idempotency_key="k")
    assert await keyed.deposit(amount=ONE) == 1
    with pytest.raises(InvocationFailed, match="already used"):
        await keyed.deposit(Decimal(2))
    await anyio.sleep(2 * 3600)
    await cluster.actor(Wallet, "ann", idempotency_key="third").deposit(ONE)
    assert await keyed.deposit(ONE) == 4


async def test_nested_actor_call_applies_once_when_the_outer_call_is_retried(actor_cluster):
    store = ScriptedStore()
    cluster = await actor_cluster(Wallet, store=store)
    await cluster.actor(Wallet, "ann").deposit(Decimal(5))
    store.script = [super(ScriptedStore, store).commit, CommitUnknown()]
    keyed = cluster.actor(Wallet, "ann", idempotency_key="k")
    with pytest.raises(SaveInDoubt):
        await keyed.tip("bob", ONE)
    await keyed.tip("bob", ONE)
    assert [await cluster.actor(Wallet, name).balance() for name in ("ann", "bob")] == [4, 1]


async def test_failed_idempotent_call_blocks_the_late_commit_of_an_earlier_attempt(actor_cluster):
    store = ScriptedStore()
    cluster = await actor_cluster(Wallet, store=store)
    store.script = [CommitUnknown()]
    keyed = cluster.actor(Wallet, "ann", idempotency_key="k")
    with pytest.raises(SaveInDoubt):
        await keyed.deposit(ONE)
    with pytest.raises(InvocationFailed):
        await keyed.deposit(-ONE)
    with pytest.raises(CommitFailed):
        store.apply(store.commits[0])


@pytest.mark.parametrize("method", ["tip", "pay"])
async def test_call_is_retried_after_a_lost_connection_and_applies_once(virtual_time, method):
    async with nodes() as both, anyio.create_task_group() as group:
        ann = both.client.actor(Wallet, "ann")
        await ann.deposit(Decimal(5))

        async def disconnect():
            await anyio.sleep(0.5)
            await both.disconnect()

        group.start_soon(disconnect)
        await getattr(ann, method)("bob" if method == "tip" else ["bob"], ONE, 1)
        assert (await ann.balance(), await both.client.actor(Wallet, "bob").balance()) == (4, 1)


async def test_failed_retry_of_an_actor_call_reports_that_the_first_attempt_may_have_been_saved(virtual_time):
    async with nodes() as both:

        async def lose(writes):
            await both.disconnect()
            raise CommitUnknown

        both.store.script = [lose, CommitFailed()]
        with pytest.raises(ConnectionLost, match="may have been"):
            await both.client.actor(Wallet, "ann").deposit(ONE)


async def test_sequential_actor_calls_of_one_caller_store_one_deduplication_record(actor_cluster):
    store = ScriptedStore()
    ann = (await actor_cluster(Wallet, store=store)).actor(Wallet, "ann")
    for _ in range(5):
        await ann.deposit(ONE)
    assert len(json.loads(store.records["Wallet/ann"].data)["slots"]["receipts"]) == 1


async def test_idempotency_key_is_rejected_if_empty_or_the_actor_is_not_durable(actor_cluster):
    cluster = await actor_cluster(Wallet)
    with pytest.raises(ConfigurationError, match="1 to 256"):
        cluster.actor(Wallet, idempotency_key="")
    with pytest.raises(ConfigurationError, match="not an Actor"):
        cluster.actor(ScriptedStore, idempotency_key="k")


@pytest.mark.parametrize("header", ["[1]", "é" * 200])
def test_actor_call_deduplication_header_encodes_alike_in_the_fast_and_protobuf_codecs(header):
    invocation = DurableInvocation(AddressableReference("A", key_of("a")), "m", header=header)
    data = written_short(1, invocation, None, None, 0, 0, 0, "")
    assert data == bytes(MessageConverter.to_proto(Message(1, invocation)))
    assert read_short(data)[1] == MessageConverter.from_proto(MessageProto.parse(data)).content == invocation


@dataclass
class Total:
    amount: int = 0


class Stock(Actor[Total]):
    async def reserve(self, amount: int, when: datetime | None = None, order: str = "") -> int:
        self.state.amount += amount
        return self.state.amount


class Order(Actor[Total]):
    async def place(self, amount: int, declined: bool = False, stamped: bool = False) -> int:
        stamps = (self.now(), str(uuid4())) if stamped else ()
        await self.actor(Stock).reserve(amount + self.state.amount, *stamps)
        if declined:
            raise InvocationFailed("declined")
        self.state.amount += 10
        return amount

    async def add(self) -> None:
        self.state.amount += 1

    @transactional
    async def reserve_all(self, count: int) -> None:
        for number in range(count):
            await self.actor(Stock, number).reserve(1)

    @transactional
    async def relay(self, count: int) -> None:
        await self.actor(Order, "inner").reserve_all(count)


async def test_retried_turn_fails_if_its_nested_call_has_different_arguments(actor_cluster):
    cluster = await actor_cluster(Order, Stock)
    keyed = cluster.actor(Order, idempotency_key="k")
    with pytest.raises(InvocationFailed, match="declined"):
        await keyed.place(1, True)
    await cluster.restart()
    keyed = cluster.actor(Order, idempotency_key="k")
    with pytest.raises(InvocationFailed, match="has made this call with other arguments"):
        await keyed.place(50)
    assert await keyed.place(1) == await cluster.actor(Stock).reserve(0) == 1


@pytest.mark.parametrize("state_changes", [False, True])
async def test_arguments_of_a_retried_nested_actor_call_may_differ_only_in_timestamps_and_uuids(
    actor_cluster, state_changes
):
    store = ScriptedStore()
    cluster = await actor_cluster(Order, Stock, store=store)
    keyed, store.script = (
        cluster.actor(Order, idempotency_key="k"),
        [super(ScriptedStore, store).commit, CommitFailed()],
    )
    with pytest.raises(SaveFailed):
        await keyed.place(1, stamped=True)
    await anyio.sleep(5)
    if state_changes:
        await cluster.actor(Order).add()
    with pytest.raises(InvocationFailed, match="other arguments") if state_changes else nullcontext():
        await keyed.place(1, stamped=True)
    assert await cluster.actor(Stock).reserve(0) == 1


async def with_many_keys(actor_cluster, store, count):
    """Return a cluster in which ``count`` stocks have 1,000 long keys each. The last is a real one."""
    cluster = await actor_cluster(Order, Stock, store=store)
    await cluster.actor(Stock, "model", idempotency_key="real").reserve(5)
    stored = store.document("Stock/model")
    receipt = stored["keys"]["receipts"]["real"]
    stored["keys"] = {
        "forgotten": 0,
        "receipts": {f"{number:080}": receipt for number in range(999)} | {"real": receipt},
    }
    for number in range(count):
        store.put(f"Stock/#{number}", stored)
    return cluster


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize(
    ("method", "count"), [("reserve_all", 6), pytest.param("relay", 30, marks=pytest.mark.slow)], ids=["few", "most"]
)
async def test_idempotency_keys_are_archived_so_that_a_transaction_fits_the_commit_size_limit(
    actor_cluster, method, count
):
    store = ScriptedStore()
    cluster = await with_many_keys(actor_cluster, store, count)
    for _ in range(2):
        await getattr(cluster.actor(Order), method)(count)
    assert max(sum(len(write.data or b"") for write in writes) for writes in store.commits) <= MAX_COMMIT_BYTES
    archived = [number for number in range(count) if store.document(f"Stock/#{number}")["format"] == 2]
    await cluster.restart()
    stock = archived[0]
    assert await cluster.actor(Stock, stock, idempotency_key="real").reserve(5) == 5
    assert await cluster.actor(Stock, stock).reserve(1) == 8
    whole = store.document(f"Stock/#{stock}")
    assert (whole["format"], len(whole["keys"]["receipts"])) == (1, 1_000)


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("step", range(3))
@pytest.mark.parametrize("error", [CommitFailed(), CommitUnknown()], ids=["failed", "unknown"])
async def test_store_failure_while_idempotency_keys_are_archived_loses_no_key(actor_cluster, step, error):
    store = ScriptedStore()
    cluster = await with_many_keys(actor_cluster, store, 6)
    store.script = [super(ScriptedStore, store).commit] * step + [error]
    with pytest.raises((SaveFailed, SaveInDoubt)):
        await cluster.actor(Order).reserve_all(6)
    await cluster.restart()
    for number in range(6):
        assert await cluster.actor(Stock, number, idempotency_key="real").reserve(5) == 5
        assert await cluster.actor(Stock, number).reserve(0) == 5
