"""The application of the rolling upgrade under load. It also runs on the last release.

Calls go only from payers to payees, so they form no cycle.
"""

from dataclasses import dataclass, field
from datetime import datetime
from zoneinfo import ZoneInfo

import orbit_net
from orbit_net.actors import Actor, transactional

ZONE = ZoneInfo("Europe/Zurich")
TEXT = "Zürich 中 😀"
_ENTRIES_PER_ACTIVATION = 5
_TICK_SECONDS = 2.0
"""At a shorter period the reminders' transactions saturate a busy machine, and starve the calls."""


@dataclass
class Charge:
    number: int
    at: datetime
    item: str


@dataclass
class Refund:
    number: int
    at: datetime
    reason: str


@dataclass
class Book:
    entries: list[Charge | Refund] = field(default_factory=list)
    changed: datetime | None = None
    ticks: list[str] = field(default_factory=list)
    versions: list[str] = field(default_factory=list)
    """The releases that have saved this state, in order, without immediate repetitions."""


class Account(Actor[Book]):
    async def enter(self, entry: Charge | Refund) -> int:
        """Append an entry, and return its position."""
        self._record_change()
        self.state.entries.append(entry)
        if len(self.state.entries) % _ENTRIES_PER_ACTIVATION == 0:
            self.deactivate()  # so that a restarted node gets actors
        return len(self.state.entries) - 1

    async def forward(self, payee: str, entry: Charge | Refund) -> int:
        """Append an entry here and at the payee, in two saves."""
        await self.actor(Account, payee).enter(entry)
        return await self.enter(entry)

    @transactional
    async def transfer(self, payee: str, entry: Charge | Refund) -> int:
        """Append an entry here and at the payee, in one save."""
        return await self.forward(payee, entry)

    async def subscribe(self, payee: str) -> None:
        self.set_reminder(TEXT, self._tick, payee, TEXT, every=_TICK_SECONDS)

    @transactional
    async def _tick(self, payee: str, text: str) -> None:
        tick = f"{text} {len(self.state.ticks)}"
        await self.add_tick(tick)
        await self.actor(Account, payee).add_tick(tick)

    async def add_tick(self, tick: str) -> None:
        self._record_change()
        self.state.ticks.append(tick)

    async def unsubscribe(self) -> bool:
        return self.cancel_reminder(TEXT)

    async def read(self) -> Book:
        return self.state

    def _record_change(self) -> None:
        self.state.changed = datetime(2026, 7, 1, 12, tzinfo=ZONE)
        if self.state.versions[-1:] != [orbit_net.__version__]:
            self.state.versions.append(orbit_net.__version__)


def new_node(config):
    """Return a node that also hosts the participants of ``administration.app``, which its folder has as ``app``."""
    import app

    node = app.new_node(config)
    node.register(Account)
    return node
