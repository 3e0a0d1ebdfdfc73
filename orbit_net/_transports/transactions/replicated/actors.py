"""A member's access to the replicated actors: waits until the group can serve them, and reads their states."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.slices import for_each
from orbit_net._base.aio.tasks import Signal
from orbit_net._transports.transactions.core.read import InitialText, check_unchanged, reading
from orbit_net._transports.transactions.replicated.requests import unavailable
from orbit_net._transports.transactions.replicated.rows import state_row
from orbit_net._transports.transactions.transaction_id import as_text, name_of
from orbit_net.errors import OrbitError, TransactionAborted, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from orbit_net._transports.common.replication import Group
    from orbit_net._transports.transactions.core.behaviours import Behaviours
    from orbit_net._transports.transactions.core.messages import TransactionOperation
    from orbit_net._transports.transactions.core.read_set import ReadSet
    from orbit_net.model import AddressableReference

_MIN_READ: Final = 0.5
"""Seconds for a read index, however long the wait for a leader has taken."""


class ReplicatedActors:
    """The actors of the types that ``behaviours`` has. The coroutines raise :class:`TransactionAborted`.

    Attributes:
        closed: For each type whose states the group may lack, the reason.
        moving: The types whose states this node is to move into the group.
    """

    def __init__(self, group: Group, behaviours: Behaviours) -> None:
        self.group = group
        self.types: Collection[str] = behaviours.by_type.keys()
        self.closed = dict.fromkeys(self.types, "the node has not caught up with its Raft group")
        self.moving: set[str] = set()
        self._behaviours = behaviours
        self._opened = Signal()

    def open(self, actor_type: str) -> None:
        """Let transactions use a type."""
        self.closed.pop(actor_type, None)
        self._opened.set()

    @property
    def is_usable(self) -> bool:
        """Whether :meth:`wait_usable` would return immediately for any actors."""
        return self.group.is_usable and not self.closed

    async def wait_usable(self, actors: Iterable[AddressableReference], timeout: float) -> None:
        """Wait until the group can take a request for ``actors``."""
        deadline = anyio.current_time() + timeout
        try:
            await self.group.wait_usable(timeout)
        except OrbitError as error:
            raise unavailable(error) from error
        for actor_type in {actor.addressable_type for actor in actors}:
            with anyio.CancelScope(deadline=deadline):
                while actor_type in self.closed:
                    await self._opened.wait()
            if actor_type in self.closed:
                reason = f"the Raft group does not serve {actor_type!r} yet: {self.closed[actor_type]}"
                raise TransactionAborted(reason, retryable=True)

    async def catch_up(self, actors: Iterable[AddressableReference], timeout: float) -> None:
        """Wait until this member has applied everything that was committed before the call."""
        if not self.is_usable:
            deadline = anyio.current_time() + timeout
            await self.wait_usable(actors, timeout)
            timeout = max(deadline - anyio.current_time(), min(timeout, _MIN_READ))
        try:
            await self.group.read_index(timeout)
        except OrbitError as error:
            raise unavailable(error) from error

    async def snapshot(
        self, actors: Collection[AddressableReference], timeout: float
    ) -> dict[AddressableReference, str]:
        """Return the states of any number of actors at one instant. Raises like :meth:`text`, too."""
        rows: list[str] = []
        await for_each(actors, lambda actor: rows.append(row_of(actor)))
        await self.catch_up(actors, timeout)
        found = zip(actors, list(map(self.group.table.get, rows)), strict=True)  # in one step
        texts = {}

        def add(pair: tuple[AddressableReference, str | None]) -> None:
            actor, stored = pair
            texts[actor] = self._initial(actor) if stored is None else stored

        await for_each(found, add)
        return texts

    async def read(self, actor: AddressableReference, reads: ReadSet, timeout: float) -> str:
        """Return an actor's current state for a transaction with ``reads``. Raises :class:`TransactionRefused`."""
        try:
            await self.catch_up([actor], timeout)
        except TransactionAborted as error:  # the transaction is still open
            raise TransactionRefused(f"cannot read {actor}: {error}", retryable=error.retryable) from error
        reads.note_row(row_of(actor), self.group.table)
        return self.text(actor)

    def text(self, actor: AddressableReference) -> str:
        """Return an actor's state in this member's replica. Raises :class:`TransactionRefused` if ``initial`` fails."""
        stored = self.group.table.get(row_of(actor))
        return InitialText(self._initial(actor)) if stored is None else stored

    def _initial(self, actor: AddressableReference) -> str:
        actor = as_text(actor)
        return self._behaviours.attempt(actor, None, [reading("read", actor)])[0]

    def check_unchanged(self, reads: Iterable[TransactionOperation]) -> None:
        """Raise :class:`StaleRead` if this member's replica differs from what was read."""
        for read in reads:
            text = self.text(read.target_actor)
            check_unchanged(read.target_actor, text, [read], is_unwritten=isinstance(text, InitialText))


def row_of(actor: AddressableReference) -> str:
    """Return the row of an actor's state."""
    return state_row(*name_of(actor))
