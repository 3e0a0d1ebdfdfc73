"""Reads the same wallet as each version has stored it. A lost line of an upgrade step fails this test."""

from dataclasses import make_dataclass
from decimal import Decimal
from typing import Any

import pytest
from wallet import Purse, Wallet

from orbit_net.actors import Actor, stored_as

STORED = {
    1: {"balance": 1250, "limit": 50000, "owner": "Ann"},
    2: {"balance": "12.5", "limit": "500", "owner": "Ann"},
}


@pytest.mark.anyio
@pytest.mark.parametrize("version", range(1, Wallet.schema_version))
async def test_each_stored_version_keeps_its_meaning(actor_cluster: Any, version: int) -> None:
    """Store the old JSON, deploy the current class, and compare every field."""
    old_purse = make_dataclass("OldPurse", [(name, Any, None) for name in STORED[version]])

    @stored_as("Wallet")
    class OldWallet(Actor[old_purse]):  # type: ignore[valid-type]
        schema_version = version
        upgrade_steps = dict.fromkeys(range(1, version))

        async def store(self) -> None:
            self.state = old_purse(**STORED[version])

    cluster = await actor_cluster(OldWallet)
    await cluster.actor(OldWallet, "ann").store()
    await cluster.restart(Wallet)
    assert await cluster.actor(Wallet, "ann").read() == Purse(Decimal("12.50"), Decimal(500), "ann")
