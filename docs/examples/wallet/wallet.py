"""A durable actor whose state has had three versions."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Any, ClassVar

from orbit_net.actors import Actor


@dataclass
class Purse:
    """Amounts in euros."""

    balance: Decimal = Decimal(0)
    limit: Decimal = Decimal(0)
    owner: str = ""


def cents_to_euros(data: Any) -> Any:
    """Convert stored state from version 1 to 2."""
    data["balance"] = str(Decimal(data["balance"]) / 100)
    data["limit"] = str(Decimal(data["limit"]) / 100)
    return data


def lower_case_owner(data: Any) -> Any:
    """Convert stored state from version 2 to 3."""
    data["owner"] = data["owner"].lower()
    return data


class Wallet(Actor[Purse]):
    """Version 1 stored its amounts in cents. Versions 1 and 2 stored the owner's name as it was typed."""

    schema_version = 3
    upgrade_steps: ClassVar = {1: cents_to_euros, 2: lower_case_owner}

    async def read(self) -> Purse:
        """Return the state."""
        return self.state
