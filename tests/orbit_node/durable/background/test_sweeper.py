"""The receipts of deleted actors go once they have expired, and nothing else changes."""

import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from uuid import UUID, uuid4

import anyio
import pytest

from orbit_net._actors.classes import repair
from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.header import Header
from orbit_net._actors.classes.records.archive import archive_of, with_archive
from orbit_net._actors.classes.records.receipts import Receipts, read_receipts
from orbit_net._actors.state.store import MAX_COMMIT_BYTES, Write
from orbit_net._orbit_node.durable.background import sweeper
from orbit_net._transports.streams.reply_to import SAVE_IN_DOUBT
from orbit_net.actors import Actor, reentrant, transactional
from orbit_net.errors import StorageError
from orbit_net.testing import ActorCluster, virtual_time
from support.wallets import ScriptedStore

pytestmark = pytest.mark.anyio

HOUR = 3_600
THEN = 1_800_000_000_000
LATER = THEN + 24 * HOUR * 1_000
SECRET = "12 Secret Street"
KEYS = {"forgotten": 0, "receipts": {"order-7": [THEN, "5c1e0d7a9b3f2e41", json.dumps(SECRET), None]}}
TOMBSTONE = {"format": 1, "schema": 1, "state": None, "keys": KEYS}
SWEPT = {"format": 1, "schema": 1, "state": None}
REUSED = TOMBSTONE | {"state": {"address": "new"}, "deleted": THEN}
NEWER = {"forgotten": 0, "receipts": {"caller.0": [THEN + 1, 1, "null", None]}}


@dataclass
class Basket:
    address: str = ""


class Order(Actor[Basket]):
    runs = 0

    async def ship(self, address: str) -> str:
        self.runs += 1
        self.state.address = address
        return address

    async def forget(self) -> None:
        self.delete_state()

    async def close(self) -> str:
        address = self.state.address
        self.delete_state()
        self.state.address = "closed"
        return address

    async def notify(self) -> None:
        self.runs += 1

    async def count_runs(self) -> int:
        return self.runs


@asynccontextmanager
async def sweeping(store, actor=Order):
    """Yield a cluster that checks hourly, as a node does."""
    cluster = ActorCluster([actor], store=store)
    cluster._node._parts.durable().sweep_every(sweeper.CHECK_INTERVAL)
    async with virtual_time():
        cluster._epoch = THEN // 1_000 - anyio.current_time()
        async with cluster:
            yield cluster


async def sweep(store, now=LATER):
    async with virtual_time():
        await sweeper.sweep(store, lambda: now)


def store_with(**documents):
    store = ScriptedStore()
    for key, document in documents.items():
        store.put(f"Order/{key}", document, fence=7)
    return store


async def test_results_stay_for_a_day_and_then_go_without_a_call():
    store = ScriptedStore()
    async with sweeping(store) as cluster:
        for number in range(20):
            await cluster.actor(Order, "o", idempotency_key=f"request-{number}").ship(SECRET)
        await cluster.actor(Order, "o").forget()
        await anyio.sleep(23.5 * HOUR)
        assert await cluster.actor(Order, "o", idempotency_key="request-3").ship(SECRET) == SECRET
        assert store.document("Order/o")["state"] is None
        await anyio.sleep(1.5 * HOUR)
        data, commits = store.records["Order/o"].data, len(store.commits)
        assert b"Secret" not in data
        assert b"request" not in data
        assert len(data) < 200
        await anyio.sleep(30 * HOUR)
        assert len(store.commits) == commits


async def test_results_go_within_37_hours_in_a_users_test_too(actor_cluster):
    cluster = await actor_cluster(Order)
    await cluster.actor(Order, "o", idempotency_key="request").ship(SECRET)
    await cluster.actor(Order, "o").forget()
    await anyio.sleep(37 * HOUR)
    assert await cluster.actor(Order, "o", idempotency_key="request").ship("elsewhere") == "elsewhere"


def has_secret(store):
    return any(b"Secret" in record.data for record in store.records.values())


@pytest.mark.parametrize("deletion", ["forget", "close"])
@pytest.mark.parametrize("later_calls", [0, 1, 26])
async def test_results_go_although_the_actor_is_used_again(deletion, later_calls):
    store = ScriptedStore()
    async with sweeping(store) as cluster:
        await cluster.actor(Order, "o", idempotency_key="first").ship(SECRET)
        await anyio.sleep(60)
        await getattr(cluster.actor(Order, "o", idempotency_key="last"), deletion)()
        for hour in range(26):
            if hour < 24:
                assert await cluster.actor(Order, "o", idempotency_key="first").ship(SECRET) == SECRET
            await anyio.sleep(HOUR)
            if hour < later_calls:
                await cluster.actor(Order, "o").ship(f"street {hour}")
        assert not has_secret(store)
        assert await cluster.actor(Order, "o").count_runs() == 1 + later_calls


@pytest.mark.parametrize("was_deleted", [False, True])
async def test_key_of_present_state_still_prevents_a_second_run_after_three_days(was_deleted):
    async with sweeping(ScriptedStore()) as cluster:
        if was_deleted:
            await cluster.actor(Order, "o").close()
            await anyio.sleep(1)
        for _ in range(2):
            await cluster.actor(Order, "o", idempotency_key="webhook").ship(SECRET)
            await anyio.sleep(72 * HOUR)
        assert await cluster.actor(Order, "o").count_runs() == 1


async def test_key_from_before_the_first_state_still_prevents_a_second_run_after_three_days():
    async with sweeping(ScriptedStore()) as cluster:
        await cluster.actor(Order, "o", idempotency_key="webhook").notify()
        await cluster.actor(Order, "o").ship("first")
        await anyio.sleep(72 * HOUR)
        await cluster.actor(Order, "o", idempotency_key="webhook").notify()
        assert await cluster.actor(Order, "o").count_runs() == 2


async def test_save_keeps_its_own_receipt_although_the_callers_clock_is_days_behind(monkeypatch):
    text = Header.text
    store = store_with(o=REUSED)
    monkeypatch.setattr(Header, "text", lambda header: text(header._replace(sent=THEN - 48 * HOUR * 1_000)))
    async with sweeping(store) as cluster:
        await cluster.actor(Order, "o").ship("slow")
    [receipt] = store.document("Order/o")["slots"]["receipts"].values()
    assert receipt[0] < THEN
    assert receipt[2] == '"slow"'


async def test_tombstone_keeps_the_time_of_its_deletion_until_its_last_receipt_has_gone():
    store = store_with(o=TOMBSTONE | {"slots": NEWER, "deleted": THEN + 1})
    await sweep(store)
    assert store.document("Order/o") == SWEPT | {"slots": NEWER, "deleted": THEN + 1}
    await sweep(store, LATER + 1)
    assert "deleted" not in store.document("Order/o")


@pytest.mark.parametrize("writer", ["call", "operator"])
async def test_results_go_if_an_actor_gets_state_after_an_operator_has_deleted_it(writer):
    store = store_with(o=TOMBSTONE | {"state": {}})
    await repair.apply(store, "Order/o", repair.Repair("delete"), None, None)
    async with sweeping(store) as cluster:
        if writer == "call":
            await cluster.actor(Order, "o").ship("new")
        else:
            put = repair.Repair("put", '{"address": "new"}')
            await repair.apply(store, "Order/o", put, ActorDefinition(Order), None)
        await anyio.sleep(25 * HOUR)
    assert store.document("Order/o")["state"] == {"address": "new"}
    assert not has_secret(store)


@pytest.mark.parametrize("change", [{}, {"state": {"address": "other"}}, {"slots": NEWER}])
async def test_sweep_between_a_read_and_a_save_costs_no_second_run_but_any_other_write_does(change, caplog):
    async def sweep_first(writes):
        await sweeper.sweep(store, lambda: LATER)
        store.put("Order/o", store.document("Order/o") | change, fence=7)
        return store.apply(writes)

    store = store_with(o=REUSED)
    async with sweeping(store) as cluster:
        await cluster.actor(Order, "o").ship("first")
        await anyio.sleep(1)
        store.script = [sweep_first]
        await cluster.actor(Order, "o").ship("second")
    assert ("another writer has changed it" in caplog.text) == bool(change)
    assert store.document("Order/o")["state"] == {"address": "second"}


@dataclass
class TrackedBasket(Basket):
    tracking: UUID = field(default_factory=uuid4)


class Tracked(Actor[TrackedBasket]):
    async def wake(self) -> None:
        pass

    async def on_deactivate(self) -> None:
        self.state.address += " left"


@pytest.mark.parametrize(("change", "address"), [({}, "new left"), ({"state": {"address": "other"}}, "other")])
async def test_state_with_a_generated_default_is_saved_after_a_sweep_but_after_no_other_write(change, address):
    store = ScriptedStore()
    store.put("Tracked/t", REUSED)
    async with sweeping(store, Tracked) as cluster:
        await cluster.actor(Tracked, "t").wake()
        await sweeper.sweep(store, lambda: LATER)
        store.put("Tracked/t", store.document("Tracked/t") | change)
        await cluster._node.drain()
    assert store.document("Tracked/t")["state"]["address"] == address


async def test_save_that_is_repeated_after_a_sweep_still_fits_a_commit(caplog):
    async def sweep_first(writes):
        await sweeper.sweep(store, lambda: LATER)
        return store.apply(writes)

    kept = {f"key-{number}": [THEN + 1, "digest", json.dumps("x" * 10_000), None] for number in range(10)}
    store = store_with(o=REUSED | {"keys": KEYS | {"receipts": KEYS["receipts"] | kept}})
    async with sweeping(store) as cluster:
        store.script = [store_commit(store), sweep_first]  # the first commit writes the archive
        await cluster.actor(Order, "o").ship("x" * 500_000)
    assert "another writer has changed it" not in caplog.text
    assert all(sum(len(write.data or b"") for write in writes) <= MAX_COMMIT_BYTES for writes in store.commits)
    stored = with_archive(store.document("Order/o"), store.records[archive_of("Order/o")])
    assert stored["keys"]["receipts"].keys() >= kept.keys()


class Parcel(Actor[Basket]):
    async def ship(self, length: int) -> None:
        self.state.address = "x" * length

    async def on_deactivate(self) -> None:
        self.state.address += " left"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("dropped", "change", "ending"),
    [
        ({}, {}, " left"),
        ({"slots": NEWER}, {}, " left"),
        ({"slots": NEWER, "deleted": THEN + 1}, {}, " left"),
        ({}, {"state": {"address": "other"}}, "other"),
        ({}, {"retries": NEWER}, "xxxxx"),
    ],
)
async def test_hook_of_an_actor_with_an_archive_saves_after_a_sweep_but_after_no_other_write(dropped, change, ending):
    kept = {f"key-{number}": [THEN + 2, "digest", json.dumps("x" * 10_000), None] for number in range(10)}
    expiring = {} if "deleted" in dropped else KEYS["receipts"]  # or else only a receipt that the actor has dropped
    store = ScriptedStore()
    store.put("Parcel/p", REUSED | {"keys": KEYS | {"receipts": expiring | kept}} | dropped)
    async with sweeping(store, Parcel) as cluster:
        await anyio.sleep(180)
        await cluster.actor(Parcel, "p").ship(500_000)
        saved = store.records["Parcel/p"]
        await sweeper.sweep(store, lambda: LATER + 1)
        assert store.records["Parcel/p"].version > saved.version
        store.put("Parcel/p", store.document("Parcel/p") | change, fence=saved.fence)
        await cluster._node.drain()
    await sweep(store, LATER + 1)
    stored = with_archive(store.document("Parcel/p"), store.records[archive_of("Parcel/p")])
    assert stored["state"]["address"][-5:] == ending
    assert stored["keys"]["receipts"] == kept
    assert not has_secret(store)


async def test_sweep_of_the_archive_alone_does_not_fail_a_save(caplog):
    async def sweep_first(writes):
        await sweeper.sweep(store, lambda: LATER)
        return store.apply(writes)

    kept = {f"key-{number}": [THEN + 1, "digest", json.dumps("x" * 10_000), None] for number in range(10)}
    store = store_with(o=REUSED | {"keys": KEYS | {"receipts": kept}})
    store.put(archive_of("Order/o"), {"format": 1, "actor": "Order/o", "keys": KEYS})
    async with sweeping(store) as cluster:
        store.script = [sweep_first]
        await cluster.actor(Order, "o").ship("x" * 500_000)
    assert "another writer has changed it" not in caplog.text
    assert not has_secret(store)


@pytest.mark.parametrize("record_format", [1, 2])
async def test_copies_go_from_the_archive_of_an_actor_that_has_dropped_its_receipts(record_format):
    store = store_with(o=SWEPT | {"format": record_format, "state": {}, "deleted": THEN})
    store.put(archive_of("Order/o"), {"format": 1, "actor": "Order/o", "keys": KEYS, "slots": NEWER})
    await sweep(store)
    assert store.document(archive_of("Order/o")) == {"format": 1, "actor": "Order/o", "slots": NEWER}
    assert len(store.commits) == 1


async def test_record_that_needs_its_archive_keeps_the_other_receipts():
    kept = {f"key-{number}": [THEN + 1, "digest", json.dumps("x" * 10_000), None] for number in range(10)}
    name = archive_of("Order/o")
    store = store_with(o=REUSED | {"format": 2, "state": {"address": "x" * 500_000}, "keys": KEYS | {"receipts": {}}})
    store.put(name, {"format": 1, "actor": "Order/o", "keys": KEYS | {"receipts": KEYS["receipts"] | kept}})
    await sweep(store)
    assert not has_secret(store)
    assert with_archive(store.document("Order/o"), store.records[name])["keys"]["receipts"] == kept
    assert all(sum(len(write.data) for write in writes) <= MAX_COMMIT_BYTES for writes in store.commits)


async def test_results_go_if_the_state_after_a_deletion_equals_that_before():
    store = ScriptedStore()
    async with sweeping(store) as cluster:
        await cluster.actor(Order, "o", idempotency_key="first").ship(SECRET)
        await cluster.actor(Order, "o").ship("closed")
        await cluster.actor(Order, "o").close()
        await anyio.sleep(25 * HOUR)
    assert not has_secret(store)


async def test_actor_that_stays_active_does_not_notice_the_sweep():
    store = ScriptedStore()
    async with sweeping(store) as cluster:
        order = cluster.actor(Order, "o")
        await order.ship(SECRET)
        await order.forget()
        loads = store.loads
        assert await order.count_runs() == 1
        assert store.loads == loads
        await anyio.sleep(26 * HOUR)
        assert "-" in store.document("Order/o")["slots"]["receipts"]
        await order.ship("elsewhere")
        assert await order.count_runs() == 2


class Copier(Order):
    @reentrant
    async def read(self) -> str:
        return self.state.address

    @transactional
    async def copy(self) -> tuple[str, int]:
        self.runs += 1
        self.state.address = await self.actor(Copier, "source").read()
        return self.state.address, self.runs


@pytest.mark.parametrize("hours", [0, 26], ids=["clock ahead", "on time"])
@pytest.mark.parametrize(("deletion", "address"), [("forget", ""), ("close", "closed")])
async def test_transaction_with_a_reentrant_read_of_a_swept_actor_commits_in_one_attempt(hours, deletion, address):
    store = ScriptedStore()
    async with sweeping(store, Copier) as cluster:
        await cluster.actor(Copier, "source", idempotency_key="first").ship(SECRET)
        await getattr(cluster.actor(Copier, "source"), deletion)()
        await anyio.sleep(hours * HOUR)
        await sweeper.sweep(store, lambda: LATER + HOUR * 1_000)
        assert not has_secret(store)
        assert await cluster.actor(Copier, "target").copy() == (address, 1)


@pytest.mark.parametrize("lead", [0, 3 * 24 * HOUR * 1_000])
@pytest.mark.parametrize("saved_in_a_retry", [False, True])
async def test_delayed_attempts_are_rejected_after_the_sweep_and_new_calls_are_not(saved_in_a_retry, lead):
    saved = Header("caller.0", 5, THEN + lead, repeated=saved_in_a_retry)
    receipts = Receipts().with_success(saved, None, json.dumps(SECRET), THEN)
    store = store_with(o=f'{{"format":1,"schema":1,"state":null{receipts.fields()}}}'.encode())
    await sweep(store)
    assert b"Secret" not in store.records["Order/o"].data
    swept = read_receipts(store.document("Order/o"))
    assert swept.earlier_outcome(saved._replace(repeated=True), None, LATER).platform == SAVE_IN_DOUBT
    if saved_in_a_retry:
        assert swept.earlier_outcome(saved._replace(repeated=False), None, LATER).platform == SAVE_IN_DOUBT
    for new in (Header(), Header("caller.0", 6, LATER + lead), Header("other.0", 1, LATER, repeated=True)):
        assert swept.earlier_outcome(new, None, LATER) is None


async def test_only_expired_receipts_of_deleted_state_go():
    kept = {
        "alive": TOMBSTONE | {"state": {"address": SECRET}},
        "edited": {"state": {}, "format": 1, "schema": 1, "keys": KEYS},
        "recent": TOMBSTONE | {"slots": NEWER},
        "deleted-earlier": REUSED | {"deleted": THEN - 1},
        "own-field": TOMBSTONE | {"state": {"deleted": THEN}},
        "damaged": b'{"format":1,"state":nu',
        "odd": TOMBSTONE | {"keys": 5},
        "future": TOMBSTONE | {"format": 3},
        "lost-archive": TOMBSTONE | {"format": 2},
        "swept": SWEPT,
    }
    store = store_with(**kept, zz=TOMBSTONE | {"unknown": "é"})
    await sweep(store)
    assert [write.actor for writes in store.commits for write in writes] == ["Order/zz"]
    assert store.document("Order/zz") == SWEPT | {"unknown": "é"}
    assert store.records["Order/zz"].fence == 7


async def test_reminders_of_an_actor_without_state_stay_in_the_index():
    reminders = {"ring": {"method": "ring", "arguments": [1.5], "due": LATER + 5, "every": None}}
    store = ScriptedStore()
    store.apply([Write("Order/o", 0, 0, json.dumps(TOMBSTONE | {"reminders": reminders}).encode(), LATER + 5)])
    await sweep(store)
    assert store.document("Order/o") == SWEPT | {"reminders": reminders}
    assert await store.due(LATER + 5, limit=2) == [(LATER + 5, "Order/o")]


@pytest.mark.parametrize("record", [TOMBSTONE, TOMBSTONE | {"format": 2, "keys": {"forgotten": 0, "receipts": {}}}])
async def test_archived_receipts_go_too(record):
    store = store_with(o=record)
    store.put(archive_of("Order/o"), {"format": 1, "actor": "Order/o", "keys": KEYS})
    await sweep(store)
    assert store.document("Order/o") == SWEPT
    assert not any(b"Secret" in one.data for one in store.records.values())


async def test_save_during_the_sweep_is_not_overwritten():
    async def save_first(writes):
        store.put("Order/a", TOMBSTONE | {"state": {"address": "new"}}, fence=8)
        return store.apply(writes)

    store = store_with(a=TOMBSTONE, b=TOMBSTONE)
    store.script = [save_first]
    await sweep(store)
    assert store.document("Order/a")["state"] == {"address": "new"}
    assert store.document("Order/b") == SWEPT


async def test_large_store_is_swept_once_in_twelve_hours_and_another_node_continues(monkeypatch):
    monkeypatch.setattr(sweeper, "_PAGE", 2)
    monkeypatch.setattr(sweeper, "_PAGES_PER_SAVE", 2)
    store = store_with(**dict.fromkeys("abcdefghij", TOMBSTONE))
    store.script = [store_commit(store)] * 5 + [StorageError("down")]
    with pytest.raises(StorageError):
        await sweep(store)
    assert store.document("#sweep") == {"format": 1, "after": "Order/d", "at": LATER}
    await sweep(store, LATER + 60_000)  # the first node may still be at work
    assert store.document("Order/j") == TOMBSTONE

    store.put("Order/a", TOMBSTONE, fence=7)
    await sweep(store, LATER + HOUR * 1_000)
    await sweep(store, LATER + 12 * HOUR * 1_000)
    assert (store.document("Order/a"), store.document("Order/j")) == (TOMBSTONE, SWEPT)
    await sweep(store, LATER + 13 * HOUR * 1_000)
    assert store.document("Order/a") == SWEPT


def store_commit(store):
    async def commit(writes):
        return store.apply(writes)

    return commit


@pytest.mark.parametrize("progress", [b"{", b"[]", {"after": 1, "at": 2}, {"after": "", "at": LATER * 2}])
async def test_damaged_progress_or_that_of_a_wrong_clock_does_not_stop_sweeps(progress):
    store = store_with(o=TOMBSTONE)
    store.put("#sweep", progress)
    await sweep(store)
    assert store.document("Order/o") == SWEPT


async def test_sweep_that_fails_is_logged_and_repeated(caplog):
    store = store_with(o=TOMBSTONE)
    store.script = [StorageError("the disk is full")]
    async with sweeping(store):
        await anyio.sleep(26 * HOUR)
    assert caplog.text.count("failed to remove the receipts of deleted actors") == 1
    assert store.document("Order/o") == SWEPT
