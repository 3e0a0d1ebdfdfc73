"""The record of a type's schemas in format 1 stays readable. The file in ``data`` never changes."""

from dataclasses import make_dataclass
from pathlib import Path

import pytest

from orbit_net._cluster.state.memory import MemoryStore
from orbit_net._cluster.state.store import Write
from orbit_net.actors import Actor, stored_as
from orbit_net.errors import ConfigurationError
from support.stored_actors import ACTORS

RECORDS = Path(__file__).parent / "data" / "schemas-1.jsonl"


@pytest.mark.anyio
async def test_schemas_in_format_1_match_the_unchanged_classes_and_refuse_a_changed_one(actor_cluster):
    store, lines = MemoryStore(), RECORDS.read_bytes().splitlines()
    store.apply([Write(f"#schema/{kind.__name__}", 0, 0, line) for kind, line in zip(ACTORS, lines, strict=True)])
    store.apply([Write("Wallet/ann", 0, 0, b'{"format":1,"schema":3,"state":{"balance":5,"fired":[]}}')])
    records = dict(store.records)
    cluster = await actor_cluster(*ACTORS, store=store)
    assert store.records == records

    @stored_as("Wallet")
    class Changed(Actor[make_dataclass("Purse", [("credit", int, 0)])]):
        schema_version = 3

        async def get(self) -> None: ...

    with pytest.raises(ConfigurationError, match=r"state\.balance"):
        await cluster.restart(Changed)
