"""Records of durable actors in each format open whole. The files in ``data`` never change."""

import json
import time
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import anyio
import pytest

from orbit_net._actors.state.store import Write
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net.actors import Actor
from support.wallets import Wallet

RECORDS = Path(__file__).parent / "data" / "actor-records-1.jsonl"


class Saver(Wallet):
    """The class that wrote them."""


@pytest.mark.anyio
async def test_actor_records_in_format_version_1_load_with_state_reminders_and_deletions(actor_cluster, monkeypatch):
    store, records = MemoryStore(), [json.loads(line) for line in RECORDS.read_text("utf-8").splitlines()]
    store.apply([Write(one["actor"], 0, 0, one["data"].encode(), one["due"]) for one in records])
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda: records[0]["due"] / 1_000 - 60)
        cluster = await actor_cluster(Saver, store=store)
    assert await cluster.actor(Saver, "ann é/1", idempotency_key="order-7").deposit(Decimal("10.50")) == Decimal(
        "10.50"
    )
    await anyio.sleep(3_600 + 120)
    assert [await cluster.actor(Saver, key).balance() for key in ("ann é/1", 5, None)] == [11, 2, 0]


@dataclass
class Charge:
    amount: int


@dataclass
class Refund:
    amount: int


@dataclass
class Book:
    entries: list[Charge | Refund] = field(default_factory=list)
    opened: datetime | None = None
    extra: Any = None


class Ledger(Actor[Book]):
    async def add(self, entry: Charge | Refund) -> int:
        self.state.entries.append(entry)
        return len(self.state.entries)

    async def describe(self) -> str:
        return repr(self.state)


@pytest.mark.anyio
async def test_actor_records_in_format_version_2_load_with_type_tags_and_idempotency_keys(actor_cluster, monkeypatch):
    lines = RECORDS.with_name("actor-records-2.jsonl").read_text("utf-8").splitlines()
    store, records = MemoryStore(), [json.loads(line) for line in lines]
    assert json.loads(records[0]["data"])["format"] == 2
    store.apply([Write(one["actor"], 0, 0, one["data"].encode(), one["due"]) for one in records])
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda: records[0]["due"] / 1_000 - 60)
        cluster = await actor_cluster(Ledger, store=store)
    assert await cluster.actor(Ledger, "a", idempotency_key="archived").add(Charge(1)) == 1
    assert await cluster.actor(Ledger, "a", idempotency_key="newer").add(Refund(2)) == 2
    await anyio.sleep(120)
    opened = datetime(2026, 7, 1, 9, tzinfo=ZoneInfo("Europe/Paris"))
    assert await cluster.actor(Ledger, "a").describe() == repr(
        Book([Charge(1), Refund(2), Refund(3)], opened, (1, [2]))
    )


@pytest.mark.anyio
async def test_record_with_the_time_of_a_deletion_loses_only_the_earlier_receipts(actor_cluster, monkeypatch):
    data = RECORDS.with_name("actor-record-1-deleted.json").read_bytes()
    store = MemoryStore()
    store.apply([Write("Ledger/a", 0, 0, data)])
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda: json.loads(data)["deleted"] / 1_000)
        cluster = await actor_cluster(Ledger, store=store)
    await anyio.sleep(37 * 3_600)
    assert await cluster.actor(Ledger, "a").describe() == repr(Book(extra="new"))
    assert list(json.loads((await store.load("Ledger/a")).data)["keys"]["receipts"]) == ["after"]
