"""The records of an actor's evicted idempotency keys keep their IDs and their format."""

import json
from pathlib import Path

import pytest

from orbit_net._actors.classes.records.receipts import Receipt
from orbit_net._actors.state.store import Write
from orbit_net._orbit_node.durable.turns import overflow
from orbit_net._orbit_node.stores.memory import MemoryStore

FIXTURE = Path(__file__).parent / "data" / "evicted-keys-1.json"
THEN = 1_800_000_000_000
RECEIPTS = {
    "order-7": Receipt(THEN, "5c1e0d7a9b3f2e41", '"15"'),
    "bestellung-ü": Receipt(THEN + 1, "", None, None, "0a1b2c3d4e5f6071"),
}


@pytest.mark.anyio
async def test_format_1_is_read_and_written():
    records, old, new = json.loads(FIXTURE.read_bytes()), MemoryStore(), MemoryStore()
    old.apply([Write(name, 0, 0, text.encode()) for name, text in records.items()])
    assert {key: await overflow.find(old, "Wallet/ann", key, THEN) for key in RECEIPTS} == RECEIPTS
    await overflow.keep(new, "Wallet/ann", RECEIPTS, THEN)
    assert {name: record.data.decode() for name, record in new.records.items()} == records
