"""Records of durable actors in format 1 open whole. The file in ``data`` never changes."""

import json
import time
from decimal import Decimal
from pathlib import Path

import anyio
import pytest

from orbit_net._cluster.state.memory import MemoryStore
from orbit_net._cluster.state.store import Write
from support.wallets import Wallet

RECORDS = Path(__file__).parent / "data" / "actor-records-1.jsonl"


class Saver(Wallet):
    """The class that wrote them."""


@pytest.mark.anyio
async def test_format_1_keeps_state_keys_reminders_and_deletions(actor_cluster, monkeypatch):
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
