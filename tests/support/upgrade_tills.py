"""The actor class of the rolling upgrade of ``EmbeddedNode`` processes. It also runs on the last release."""

from dataclasses import dataclass, field
from decimal import Decimal

from orbit_net.actors import Actor, transactional


@dataclass
class Sale:
    """Its default and its trailing zero give a call several digests."""

    number: int
    price: Decimal = Decimal(0)
    note: str = ""


@dataclass
class Sales:
    sold: list[int] = field(default_factory=list)
    booked: list[int] = field(default_factory=list)
    mailed: list[int] = field(default_factory=list)


class Till(Actor[Sales]):
    async def sell(self, sale: Sale) -> str:
        self.set_reminder(f"book {sale.number}", self._book, sale.number, after=0.1)
        return await self.count(sale.number)

    async def count(self, number: int) -> str:
        self.state.sold.append(number)
        return f"№ {len(self.state.sold)}"

    async def read(self) -> Sales:
        return self.state

    @transactional
    async def _book(self, number: int) -> None:
        self.state.booked.append(number)
        self.set_reminder(f"mail {number}", self._mail, number, after=0.1)

    async def _mail(self, number: int) -> None:
        self.state.mailed.append(number)
