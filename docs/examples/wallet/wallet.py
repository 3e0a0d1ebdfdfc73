"""A durable actor whose state has had three versions."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from orbit_net.actors import Actor


@dataclass
class Purse:
    """Amounts in euros."""

    balance: Decimal = Decimal(0)
    limit: Decimal = Decimal(0)
    owner: str = ""


class Wallet(Actor[Purse]):
    """Version 1 stored its amounts in cents. Versions 1 and 2 stored the owner's name as it was typed."""

    schema_version = 3

    @classmethod
    def upgrade_state(cls, data: Any, version: int) -> Any:
        """Convert stored state to the next version."""
        if version == 1:
            data["balance"] = str(Decimal(data["balance"]) / 100)
            data["limit"] = str(Decimal(data["limit"]) / 100)
        if version == 2:
            data["owner"] = data["owner"].lower()
        return data

    async def read(self) -> Purse:
        """Return the state."""
        return self.state
