"""The record of a type's schemas in format 1 stays readable. The files in ``data`` never change."""

import json
from dataclasses import make_dataclass
from decimal import Decimal
from pathlib import Path

import pytest

from orbit_net._cluster.state.memory import MemoryStore
from orbit_net._cluster.state.store import Write
from orbit_net.actors import Actor, stored_as
from orbit_net.errors import ConfigurationError, InvocationFailed
from support.purses import EUROS, balance, purse
from support.stored_actors import ACTORS

RECORDS = Path(__file__).parent / "data" / "schemas-1.jsonl"


@pytest.mark.slow
@pytest.mark.anyio
async def test_schemas_in_format_1_match_the_unchanged_classes_and_refuse_a_changed_one(actor_cluster):
    store, lines = MemoryStore(), RECORDS.read_bytes().splitlines()
    store.apply([Write(f"#schema/{kind.__name__}", 0, 0, line) for kind, line in zip(ACTORS, lines, strict=True)])
    store.apply([Write("Wallet/ann", 0, 0, b'{"format":1,"schema":3,"state":{"balance":5,"fired":[]}}')])
    records = dict(store.records)
    cluster = await actor_cluster(*ACTORS, store=store)
    for name, record in records.items():
        assert json.loads(store.records[name].data) | {"steps": {}} == json.loads(record.data) | {"steps": {}}

    @stored_as("Wallet")
    class Changed(Actor[make_dataclass("Purse", [("credit", int, 0)])]):
        schema_version = 3

        async def get(self) -> None: ...

    with pytest.raises(ConfigurationError, match=r"state\.balance"):
        await cluster.restart(Changed)


@pytest.mark.anyio
async def test_recorded_steps_accept_the_same_hook_and_reject_a_missing_one(actor_cluster):
    store = MemoryStore()
    store.apply([Write("#schema/Box", 0, 0, RECORDS.with_name("schemas-1-steps.json").read_bytes())])
    store.apply([Write("Box", 0, 0, b'{"format":1,"schema":1,"state":{"balance":1250}}')])
    cluster = await actor_cluster(bare := purse(2, balance=Decimal), store=store)
    with pytest.raises(InvocationFailed, match=r"state\.balance"):
        await balance(cluster, bare)
    await cluster.restart(EUROS)
    assert await balance(cluster, EUROS) == Decimal("12.5")
