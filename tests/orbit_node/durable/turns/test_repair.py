"""Repairs of a record: their order in the mailbox, their validation, and the parts that they keep."""

import json
from dataclasses import asdict, dataclass, field
from datetime import datetime
from decimal import Decimal
from typing import Any, ClassVar, NamedTuple
from zoneinfo import ZoneInfo

import anyio
import pytest

from orbit_net._actors.classes.records.archive import archive_of, fitted
from orbit_net._actors.classes.records.inspection import describe
from orbit_net._actors.classes.repair import Outcome, Repair
from orbit_net._actors.state.store import MAX_COMMIT_BYTES, CommitFailed, CommitUnknown, Write
from orbit_net._orbit_node.durable.turns.repair_turns import invocation_of
from orbit_net._transports.common.model.message import REPAIR
from orbit_net.actors import Actor
from orbit_net.errors import InvocationFailed
from orbit_net.model import AddressableReference, StringKey
from orbit_net.proto.mvccpb import KeyValue
from support import stored_actors
from support.wallets import Purse, ScriptedStore, Wallet, nodes

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

DELETE = Repair("delete")


def put(state, **options):
    return Repair("put", json.dumps(state), **options)


async def repair(node, actor, change):
    kind, _, key = actor.partition("/")
    return Outcome(*json.loads(await node.invoke(invocation_of(AddressableReference(kind, StringKey(key)), change))))


async def show(store, actor):
    return json.loads(await describe(store, store.records[actor]))


@pytest.fixture
def hooked():
    class Hooked(Actor[Purse]):
        """Overwrites its state from memory, in a hook and in a timer."""

        events = []  # noqa: RUF012

        def __init__(self):
            self.events.append("create")

        async def on_activate(self):
            self.events.append("activate")
            self.cached = self.state.balance
            if self.cached == 13:
                await anyio.sleep(1)
                raise InvocationFailed("unlucky")
            self.set_timer("flush", self.flush, every=1)

        async def on_deactivate(self):
            self.events.append("deactivate")
            await self.flush()

        async def flush(self) -> None:
            self.state.balance = self.cached

        async def add(self, amount: int, pause: float = 0) -> Decimal:
            await anyio.sleep(pause)
            self.cached += amount
            return self.cached

    return Hooked


async def test_manual_state_edit_is_ordered_between_actor_calls_and_is_not_overwritten(hooked):
    results = {}

    async def note(name, call):
        results[name] = await call

    async with nodes(hooked) as both:
        actor = both.host.actor(hooked, "ann")
        async with anyio.create_task_group() as tasks:
            for name, call in [
                ("running", actor.add(1, 5)),
                ("queued", actor.add(1)),
                ("repair", repair(both.host, "Hooked/ann", put({"balance": "100"}))),
                ("later", actor.add(1)),
            ]:
                tasks.start_soon(note, name, call)
                await anyio.sleep(0.1)
        assert (results["running"], results["queued"], results["later"]) == (1, 2, 101)
        await anyio.sleep(5)
        assert both.store.document("Hooked/ann")["state"]["balance"] == "101"
    assert hooked.events == ["create", "activate", "deactivate", "create", "activate"]


async def test_manual_state_edit_succeeds_although_a_concurrent_activation_fails(hooked):
    async with nodes(hooked) as both, anyio.create_task_group() as tasks:
        both.store.put("Hooked/ann", {"format": 1, "schema": 1, "state": {"balance": "13"}})

        async def call():
            with pytest.raises(InvocationFailed, match="unlucky"):
                await both.host.actor(hooked, "ann").add(1)

        tasks.start_soon(call)
        await anyio.sleep(0.5)
        assert (await repair(both.host, "Hooked/ann", put({"balance": "14"}))).status == "OK"
        assert await both.host.actor(hooked, "ann").add(1) == 15


async def test_manual_state_edit_waits_for_the_transaction_that_holds_its_actor():
    async with nodes() as both:
        ann, bob = (both.host.actor(Wallet, name) for name in ("ann", "bob"))
        await ann.deposit(10)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(ann.pay, ["bob", "bob"], 2, 0.5)
            await anyio.sleep(0.1)
            outcome = await repair(both.host, "Wallet/bob", put({"balance": "50"}))
        assert outcome.version == 2
        assert (await ann.balance(), await bob.balance()) == (6, 50)


UNLOADABLE = {
    "wrong type": ({"format": 1, "schema": 1, "state": {"balance": []}}, []),
    "newer schema": ({"format": 1, "schema": 9, "state": {"balance": "1"}}, []),
    "no state": ({"format": 1}, []),
    "not JSON": (b"\xff{", ["the record"]),
    "array": ([], ["the record"]),
    "newer format": ({"format": 3, "schema": 1, "state": None}, ["the record"]),
    "receipts": ({"format": 1, "schema": 1, "state": None, "keys": 5}, ["the receipts"]),
    "no archive": ({"format": 2, "schema": 1, "state": {}}, ["the archived receipts"]),
}


@pytest.mark.parametrize(("change", "balance"), [(DELETE, 0), (put({"balance": "7"}), 7)], ids=["delete", "put"])
@pytest.mark.parametrize(("record", "discarded"), UNLOADABLE.values(), ids=list(UNLOADABLE))
async def test_unloadable_actor_state_can_be_shown_and_replaced_without_running_actor_hooks(
    hooked, record, discarded, change, balance
):
    async with nodes(hooked) as both:
        both.store.put("Hooked/ann", record)
        with pytest.raises(InvocationFailed, match="cannot be read"):
            await both.host.actor(hooked, "ann").add(0)
        shown = await show(both.store, "Hooked/ann")
        assert all(part in " ".join(shown["problems"]) for part in discarded)
        assert "raw" in shown or shown["state"] == record["state"]
        outcome = await repair(both.host, "Hooked/ann", change)
        assert (outcome.status, outcome.discarded, hooked.events) == ("OK", discarded, [])
        assert await both.host.actor(hooked, "ann").add(0) == balance


@dataclass
class Charge:
    amount: int = 0


@dataclass
class Refund:
    amount: int = 0


class Left(NamedTuple):
    x: int


class Right(NamedTuple):
    x: int


@dataclass
class Book:
    entries: list[Charge | Refund] = field(default_factory=list)
    sides: list[Left | Right] = field(default_factory=list)
    times: list[datetime] = field(default_factory=list)
    anything: Any = None
    message: KeyValue | None = None


BERLIN, TOKYO = (datetime(2026, 1, 2, tzinfo=ZoneInfo(zone)) for zone in ("Europe/Berlin", "Asia/Tokyo"))
ANYTHING = {"pair": (1, [(2,)]), "a": {"$value": (1,)}, "b": {"$type": "tuple", "$value": [1]}, "text": "\ud800é"}


class Ledger(Actor[Book]):
    schema_version = 2
    upgrade_steps: ClassVar = {1: lambda data: {"anything": data.pop("old"), **data}}

    async def fill(self) -> None:
        self.state = Book([Refund(1), Charge(2)], [Right(1), Left(2)], [BERLIN, TOKYO], ANYTHING, KeyValue(lease=1))

    async def text(self) -> str:
        return ascii(self.state)


async def filled(both):
    """Store a ledger with fields of a newer class, and return its state as it is shown."""
    await both.host.actor(Ledger, "a").fill()
    document = both.store.document("Ledger/a")
    document["state"]["newer"] = {"at": [1]}
    document["tags"][".newer"] = {".at": "tuple"}
    document["state"]["entries"][0]["reason"] = "late"
    document["state"]["sides"][0].append("more")
    document["state"]["message"]["newer"] = 1
    both.store.put("Ledger/a", document)
    return (await show(both.store, "Ledger/a"))["state"]


async def test_actor_state_shown_and_written_back_keeps_type_tags_and_unknown_fields():
    async with nodes(Ledger, stored_actors.Shelf) as both:
        await filled(both)
        await both.host.actor(stored_actors.Shelf, "a").put(stored_actors.VALUE)
        for actor in ("Ledger/a", "Shelf/a"):
            shown, tags = await show(both.store, actor), both.store.document(actor)["tags"]
            assert (await repair(both.host, actor, put(shown["state"]))).status == "OK"
            assert (await show(both.store, actor), both.store.document(actor)["tags"]) == (shown, tags)
        assert await both.host.actor(stored_actors.Shelf, "a").describe() == stored_actors.described(
            stored_actors.VALUE
        )


async def test_manual_state_edit_that_reorders_list_items_keeps_their_classes_and_time_zones():
    async with nodes(Ledger) as both:
        state = await filled(both)
        assert state["entries"][1] == {"$type": "Charge", "amount": 2}
        assert state["times"][1] == {"$type": "Asia/Tokyo", "$value": "2026-01-02T00:00:00+09:00"}
        del state["times"][0], state["newer"]
        state["entries"].reverse()
        state["sides"].reverse()
        assert (await repair(both.host, "Ledger/a", put(state))).status == "OK"
        expected = Book([Charge(2), Refund(1)], [Left(2), Right(1)], [TOKYO], ANYTHING, KeyValue(lease=1))
        assert await both.host.actor(Ledger, "a").text() == ascii(expected)
        stored = both.store.document("Ledger/a")["state"]
        assert (stored["entries"][1]["reason"], "newer" in stored) == ("late", False)


@pytest.mark.parametrize(
    ("change", "status", "cause"),
    [
        (put({"entires": []}), "INVALID_ARGUMENT", "state.entires: the class has no such field"),
        (put({"entries": [{"$type": "Charge", "amuont": 1}]}), "INVALID_ARGUMENT", "state.entries[…].amuont"),
        (put({"message": {"laese": 1}}), "INVALID_ARGUMENT", "state.message.laese"),
        (put({"sides": [{"$type": "Left", "$value": [1, 1]}]}), "INVALID_ARGUMENT", "state.sides[…][1]"),
        (put({"newer": {"at": [2]}}), "INVALID_ARGUMENT", "state.newer.at[0]"),
        (put({"reason": "late"}), "INVALID_ARGUMENT", "state.reason"),
        (put({"entries": [{"amount": 1}]}), "INVALID_ARGUMENT", "fits both Charge and Refund"),
        (put({"times": [5]}), "INVALID_ARGUMENT", "state.times[0]: expected datetime"),
        (put({"entries": []}), "INVALID_ARGUMENT", "state.sides: it is missing"),
        (put(asdict(Book(anything="x" * 530_000))), "INVALID_ARGUMENT", "the limit is 524288"),
        (put(None), "INVALID_ARGUMENT", "state delete"),
        (put({}, schema=3), "INVALID_ARGUMENT", "schema version 3"),
        (put({}, schema=1), "INVALID_ARGUMENT", "KeyError"),
        (Repair("put", "{"), "INVALID_ARGUMENT", "not valid JSON"),
        (put({}, if_version=1), "ABORTED", "version 2, not 1"),
        (Repair("delete", if_version=0), "ABORTED", "version 2, not 0"),
        (Repair("cancel", "other"), "NOT_FOUND", "no reminder 'other'"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_rejected_manual_edit_of_actor_state_names_the_cause_and_changes_nothing(change, status, cause):
    async with nodes(Ledger) as both:
        await filled(both)
        before = dict(both.store.records)
        outcome = await repair(both.host, "Ledger/a", change)
        assert (outcome.status, both.store.records) == (status, before)
        assert cause in outcome.reason


async def test_state_put_upgrades_a_document_of_an_older_schema():
    async with nodes(Ledger) as both:
        await repair(both.host, "Ledger/a", put({"old": 5}, schema=1, if_version=0))
        document = both.store.document("Ledger/a")
        assert (document["schema"], document["state"]["anything"]) == (2, 5)


class Echo(Actor[Purse]):
    async def add(self, size: int) -> str:
        self.state.balance += 1
        return str(self.state.balance) * size


@pytest.mark.parametrize("archived", [False, True])
@pytest.mark.parametrize(
    "change",
    [DELETE, put({"balance": 0}), put({"balance": 0, "notes": ["x" * 520_000]})],
    ids=["delete", "put", "large"],
)
async def test_manual_state_edit_keeps_the_idempotency_keys(change, archived):
    async with nodes(Echo) as both:
        store = both.store
        for key in "123456":
            await both.host.actor(Echo, "ann", idempotency_key=key).add(15_000)
        if archived:
            record, filler = store.records["Echo/ann"], b'{"format":1,"state":"%s"}' % (b"x" * MAX_COMMIT_BYTES)
            writes = await fitted(
                store, [Write(record.actor, record.version, 0, record.data), Write("x", 0, 0, filler)]
            )
            store.apply(writes[:1])
            assert store.document("Echo/ann")["format"] == 2
            assert archive_of("Echo/ann") in store.records
        assert (await repair(both.host, "Echo/ann", change)).status == "OK"
        assert len(store.records["Echo/ann"].data) <= MAX_COMMIT_BYTES
        assert await both.host.actor(Echo, "ann", idempotency_key="3").add(15_000) == "3" * 15_000
        assert await both.host.actor(Echo, "ann").add(1) == "1"


async def test_replacing_actor_state_keeps_reminders_while_cancel_and_delete_commands_remove_them():
    async with nodes() as both:
        for key in ("put", "cancel", "delete"):
            await both.host.actor(Wallet, key).deposit(1)
            await both.host.actor(Wallet, key).promise(5)
        await repair(both.host, "Wallet/put", put({"balance": 0}))
        await repair(both.host, "Wallet/cancel", Repair("cancel", "promise"))
        await repair(both.host, "Wallet/delete", DELETE)
        assert [one.actor for one in await both.store.due(2**62, limit=9)] == ["Wallet/put"]
        assert list((await show(both.store, "Wallet/put"))["reminders"]) == ["promise"]
        assert await both.host.actor(Wallet, "cancel").balance() == 1
        assert (await repair(both.host, "Wallet/delete", DELETE)).status == "NOT_FOUND"


async def test_corrupt_reminder_must_be_cancelled_before_other_reminders():
    async with nodes() as both:
        await both.host.actor(Wallet, "ann").promise(5)
        document = both.store.document("Wallet/ann")
        document["reminders"]["bad"] = {"method": 5}
        both.store.put("Wallet/ann", document)
        assert (await repair(both.host, "Wallet/ann", Repair("cancel", "promise"))).status == "FAILED_PRECONDITION"
        assert (await repair(both.host, "Wallet/ann", Repair("cancel", "bad"))).status == "OK"
        assert list(both.store.document("Wallet/ann")["reminders"]) == ["promise"]


async def test_manual_state_edit_retries_on_conflict_and_reports_an_unknown_commit_outcome():
    async def delayed_commit(writes):
        both.store.put("Wallet/ann", {"format": 1, "schema": 1, "state": {}})
        return both.store.apply(writes)

    async with nodes() as both:
        both.store.script = [delayed_commit]
        assert (await repair(both.host, "Wallet/ann", put({}))).version == 2
        both.store.script = [delayed_commit]
        assert (await repair(both.host, "Wallet/ann", put({}, if_version=2))).status == "ABORTED"
        both.store.script = [CommitFailed("full"), CommitUnknown("silent")]
        assert "was not changed: full" in (await repair(both.host, "Wallet/ann", DELETE)).reason
        assert "may or may not" in (await repair(both.host, "Wallet/ann", DELETE)).reason


async def test_manual_state_edit_is_rejected_from_clients_and_actor_references():
    async with nodes() as both:
        await both.host.actor(Wallet, "ann").deposit(1)
        with pytest.raises(InvocationFailed, match="only cluster members"):
            await repair(both.client, "Wallet/ann", DELETE)
        with pytest.raises(InvocationFailed, match="only cluster members"):
            await both.host.ref("Wallet", "ann").invoke(REPAIR, *DELETE)
        assert await both.host.actor(Wallet, "ann").balance() == 1


class Alarm(Actor[Purse]):
    async def start(self, count: int, reason: str, size: int = 0) -> None:
        self.state.notes = ["x" * size]
        for number in range(count):
            self.set_reminder(str(number), self._ring, reason, after=1, every=3_600)

    async def _ring(self, reason: str) -> None:
        if not self.state.balance:
            raise InvocationFailed(reason * 1_000) if reason else ValueError("s3cret")


@pytest.mark.slow(all_loops=True)
async def test_reminder_records_its_last_failure_until_it_succeeds(actor_cluster):
    cluster = await actor_cluster(Alarm, store=(store := ScriptedStore()))
    await cluster.actor(Alarm, "private").start(1, "")
    await cluster.actor(Alarm, "many").start(20, "é", 524_288 - 2_900)  # with the failures, it exceeds the limit
    await anyio.sleep(2.5)
    [private] = (await show(store, "Alarm/private"))["reminders"].values()
    assert private["failures"] == 2
    assert private["last_failure"] == "the invocation failed with ValueError; see the log of its node"
    many = (await show(store, "Alarm/many"))["reminders"].values()
    assert {one["failures"] for one in many} == {2}
    assert [one["last_failure"] for one in many if one["last_failure"]] == ["é" * 255 + "…"] * 16
    await repair(cluster._node, "Alarm/private", put({"balance": "1", "notes": []}))
    await anyio.sleep(3)
    assert "error" not in store.document("Alarm/private")["reminders"]["0"]
