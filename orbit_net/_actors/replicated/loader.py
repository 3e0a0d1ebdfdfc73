"""Stores the batches of a load in a Raft group. The member validates them, and the leader only compares and copies."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._actors.classes.loader import Loader
from orbit_net._actors.classes.repair import apply
from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.replicated.store import TIMEOUT, record_in
from orbit_net._actors.state.loads import Loaded
from orbit_net._actors.state.store import CommitFailed, CommitUnknown, Write
from orbit_net._base.aio.slices import Breaks
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.classes.incoming import Incoming
    from orbit_net._actors.classes.repair import Outcome, Repair
    from orbit_net._actors.replicated.engine import GroupActors
    from orbit_net._actors.state.store import StateStore
    from orbit_net._transports.group.view import TableView

_ADMISSION_CHECK: Final = 0.01


class GroupLoader(Loader):
    """The loader of the member that runs ``actors``, and has the replica ``view``."""

    def __init__(self, actors: GroupActors, view: TableView) -> None:
        self._actors = actors
        self._view = view

    async def _admitted(self, actor_type: str) -> ActorDefinition | None:
        actors = self._actors
        if actor_type not in actors.classes:
            return None
        deadline = anyio.current_time() + TIMEOUT
        while not actors.is_admitted:
            if anyio.current_time() >= deadline:
                raise StorageError(f"the Raft group has not recorded the actor class {actor_type} yet")
            await anyio.sleep(_ADMISSION_CHECK)
        actors.schemas.written.add(actor_type)
        return actors.classes[actor_type].definition

    def _store(self) -> StateStore:
        return self._actors.store

    async def _repair(self, row: Incoming, repair: Repair) -> Outcome:
        return await apply(self._actors.store, row.actor, repair, row.definition, None)

    async def _write(self, rows: Sequence[Incoming], loaded: Loaded, *, replace: bool) -> None:
        """Store the rows in one swap, except those that must be merged with a stored record."""
        store = self._actors.store
        await store.catch_up()
        writes: list[Write] = []
        swapped: list[Incoming] = []
        merged: list[Incoming] = []
        breaks = Breaks()
        for row in rows:
            if breaks.is_due():
                await breaks.take()
            record = record_in(row.actor, self._view.table.get(RECORD + row.actor))
            if record is not None and row.is_stored_as(record):
                continue
            if record is not None and not replace:
                loaded.differing.append(row.actor)
            elif record is not None and record.due is not None:
                merged.append(row)
            else:
                version = 0 if record is None else record.version
                writes.append(Write(row.actor, version, 0, row.text.encode(), row.document.due))
                swapped.append(row)
        try:
            if writes:
                await store.commit(writes)
        except CommitFailed:  # a call has changed one of the actors, which must not hold up the others
            merged += swapped
        except CommitUnknown:
            # The swap may have applied, so each of its rows counts as written unless it turns out to differ.
            repeated = Loaded()
            await super()._write(swapped, repeated, replace=replace)
            loaded.written += len(swapped) - len(repeated.differing)
            loaded.differing += repeated.differing
        else:
            loaded.written += len(writes)
        await super()._write(merged, loaded, replace=replace)
