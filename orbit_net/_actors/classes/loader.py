"""Stores the batches of ``load()`` and ``orbit-net state import`` on the node that receives them.

Each write is conditional, or sets the whole content. So a batch whose outcome is unknown can be sent again.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Final

from grpclib.const import Status

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.incoming import read_row
from orbit_net._actors.classes.repair import Repair
from orbit_net._actors.state.ids import type_in
from orbit_net._actors.state.listing import is_tombstone
from orbit_net._actors.state.loads import BATCH_TEXT, BadRow, Loaded
from orbit_net._actors.state.store import MAX_ID
from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.slices import Breaks
from orbit_net._base.log.escape import quoted
from orbit_net.errors import ConfigurationError, StorageError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.classes.incoming import Incoming
    from orbit_net._actors.classes.repair import Outcome
    from orbit_net._actors.state.loads import Batch
    from orbit_net._actors.state.store import StateStore

_log: Final = logging.getLogger("orbit_net.messaging")

_CONCURRENCY: Final = 64
"""Repairs in flight, which a store joins into few commits."""
_ATTEMPTS: Final = 3
"""Repairs of one actor that may find its record changed."""


class Loader(ABC):
    """The part of a load that both kinds of node share."""

    @abstractmethod
    async def _admitted(self, actor_type: str) -> ActorDefinition | None:
        """Return the node's class with state for a type, once its schema is recorded; None if it has none."""

    @abstractmethod
    def _store(self) -> StateStore:
        """Return the actors' records."""

    @abstractmethod
    async def _repair(self, row: Incoming, repair: Repair) -> Outcome:
        """Apply a repair to the actor of a row."""

    async def load(self, batch: Batch) -> Loaded:
        """Store the rows before the first bad one.

        Raises :class:`StorageError` if a repetition may succeed, and otherwise :class:`ConfigurationError`.
        """
        valid: list[Incoming] = []
        loaded = Loaded(bad=await self._validate(batch, valid))
        if not batch.check_only:
            for part in _parts(valid):
                await self._write(part, loaded, replace=batch.replace)
        return loaded

    async def _validate(self, batch: Batch, valid: list[Incoming]) -> BadRow | None:
        """Add the rows to ``valid``, up to the first bad one."""
        definitions: dict[str, ActorDefinition | None] = {}
        breaks = Breaks()
        for position, row in enumerate(batch.rows):
            if len(row.actor) > MAX_ID:
                return BadRow(position, f"the actor's ID takes {len(row.actor)} bytes; the limit is {MAX_ID}")
            name = type_in(row.actor)
            if name is None:
                return BadRow(position, "that is not the ID of an actor")
            if name not in definitions:
                definitions[name] = await self._admitted(name)
            definition = definitions[name]
            if definition is None:
                reason = f"the node has no actor class {quoted(name, 200)} with state: check the name, and the node"
                return BadRow(position, reason, lacks_class=True)
            try:
                valid.append(read_row(row, name, definition, batch))
            except Mismatch as error:
                return BadRow(position, str(error))
            except Exception as error:  # noqa: BLE001 - an upgrade step may raise anything
                _log.error("failed to convert the state that an operator gave for %s", row.actor, exc_info=True)
                return BadRow(position, f"converting it failed with {type(error).__name__}; see the log of the node")
            if breaks.is_due():
                await breaks.take()
        return None

    async def _write(self, rows: Sequence[Incoming], loaded: Loaded, *, replace: bool) -> None:
        """Store the rows of distinct actors, each by a repair."""
        left = iter(rows)

        async def work() -> None:
            for row in left:
                await self._write_one(row, loaded, replace=replace)

        if rows:
            await gather(work, [()] * min(len(rows), _CONCURRENCY))

    async def _write_one(self, row: Incoming, loaded: Loaded, *, replace: bool) -> None:
        for _ in range(_ATTEMPTS):
            # A read first, since a repair would deactivate an actor that stays as it is.
            record = await self._store().load(row.actor)
            if record is not None and not is_tombstone(record):
                if row.is_stored_as(record):
                    return
                if not replace:
                    loaded.differing.append(row.actor)
                    return
            version = 0 if record is None else record.version
            repair = Repair("restore" if row.names_reminders else "load", row.text, 0, None if replace else version)
            outcome = await self._repair(row, repair)
            status = Status[outcome.status]
            if status is Status.OK:
                loaded.written += 1
                return
            if status is Status.UNAVAILABLE:
                raise StorageError(outcome.reason)
            if status is not Status.ABORTED:
                raise ConfigurationError(outcome.reason)
        raise StorageError(f"{row.actor} was not changed: another writer keeps changing it")


def _parts(rows: Sequence[Incoming]) -> Iterator[list[Incoming]]:
    """Cut rows into parts of limited size. A repeated actor starts a new one, so that its rows apply in order."""
    part: dict[str, Incoming] = {}
    size = 0
    for row in rows:
        # The ID is also in the condition of the write.
        length = len(row.text) + 2 * len(row.actor)
        if part and (row.actor in part or size + length > BATCH_TEXT):
            yield list(part.values())
            part = {}
            size = 0
        part[row.actor] = row
        size += length
    if part:
        yield list(part.values())
