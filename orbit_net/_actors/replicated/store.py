"""The actors' rows as a state store, for the code that checks schemas, lists and repairs. Calls do not use it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple

import anyio.lowlevel

from orbit_net._actors.replicated.rows import DUE, RECORD, due_row, read_due_row
from orbit_net._actors.state.listing import is_tombstone
from orbit_net._actors.state.store import CommitFailed, CommitUnknown, Conflict, Due, Record, is_actor
from orbit_net._base.strict_json import read_own_json
from orbit_net._transports.common.replication import Verdict
from orbit_net._transports.group.swap import SwapRequest, version_of
from orbit_net.errors import OutcomeUnknown, RaftError, StorageError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._actors.state.store import Write
    from orbit_net._transports.group.client import SystemClient
    from orbit_net._transports.group.view import TableView

TIMEOUT: Final = 5.0
"""Seconds for one request to the group: more than an election."""
ACCEPT_OPTION: Final = "--target HOST:PORT"
"""Tells ``orbit-net state accept`` where this store is."""
REMINDERS: Final = ',"reminders":{'
"""A part of each record that has reminders, and of few others."""


def record_in(row: str, text: str | None) -> Record | None:
    """Return the record of a row. Its version is a digest, so a commit compares contents."""
    if text is None:
        return None
    actor = row.removeprefix(RECORD)
    due = _schedule(text).due if is_actor(actor) else None
    return Record(actor, version_of(text), 0, text.encode(), due)


class _Schedule(NamedTuple):
    """The time of a record's first reminder, and the last time from which one was scheduled."""

    due: int | None = None
    since: int = 0


def _schedule(text: str) -> _Schedule:
    if REMINDERS not in text:
        return _Schedule()
    reminders = read_own_json(text).get("reminders", {}).values()
    due = min(map(_next_attempt, reminders), default=None)
    return _Schedule(due, max((each.get("since") or 0 for each in reminders), default=0))


def _next_attempt(reminder: Mapping[str, Any]) -> int:
    time: int = reminder["due"] if reminder["retry"] is None else reminder["retry"]
    return time


class TableStore:
    """The ``StateStore`` on a member of ``group``."""

    def __init__(self, group: SystemClient, view: TableView) -> None:
        self._group = group
        self._view = view

    async def catch_up(self) -> None:
        """Wait until the replica has every acknowledged write. Raises :class:`StorageError`."""
        try:
            await self._group.read_index(TIMEOUT)
        except RaftError as error:
            raise StorageError(f"the Raft group is unavailable: {error}") from error

    async def load(self, actor: str) -> Record | None:
        """Return a record."""
        await self.catch_up()
        return record_in(RECORD + actor, self._group.table.get(RECORD + actor))

    async def commit(self, writes: Sequence[Write]) -> Sequence[int]:
        """Check all versions and apply all writes. A tombstone removes its row."""
        rows: dict[str, str | None] = {}
        for actor, _, _, data, due, previous_due in writes:
            if data is None:  # only its version is checked
                continue
            text = data.decode()
            is_deleted = is_actor(actor) and is_tombstone(Record(actor, 1, 0, data, due))
            rows[RECORD + actor] = None if is_deleted else text
            if previous_due is not None:
                rows[due_row(previous_due, actor)] = None
            if due is not None:
                rows[due_row(due, actor)] = str(_schedule(text).since)
        await self.swap({RECORD + each.actor: each.version for each in writes}, rows)
        return [each.version if each.data is None else version_of(rows[RECORD + each.actor]) for each in writes]

    async def swap(self, versions: Mapping[str, int], writes: Mapping[str, str | None]) -> None:
        """Write rows of any kind, if others have these ``versions``. Raises like :meth:`commit`."""
        try:
            if not self._group.is_usable:
                await self._group.wait_usable(TIMEOUT)
            outcome = await self._group.submit(SwapRequest("swap", versions, writes), None, TIMEOUT)
        except OutcomeUnknown as error:
            raise CommitUnknown(f"the Raft group has not reported the outcome: {error}") from error
        except RaftError as error:
            raise CommitFailed(f"the Raft group has not taken the write: {error}") from error
        if outcome.verdict is Verdict.FAILED:
            raise Conflict("a record has changed")
        if outcome.verdict is not Verdict.SUCCEEDED:
            raise CommitFailed(f"the Raft group has refused the write: {outcome.result}")

    async def due(self, until: int, *, after: Due | None = None, limit: int) -> Sequence[Due]:
        """Return entries of the reminder index, as this member has it now."""
        start = DUE if after is None else due_row(*after) + "\0"
        return [Due(*read_due_row(row)) for row in await self._view.between(start, due_row(until + 1, ""), limit)]

    async def scan(self, *, after: str = "", limit: int) -> Sequence[Record]:
        """Return records in the order of their IDs."""
        await self.catch_up()
        rows = await self._view.between(f"{RECORD}{after}\0", None, limit)
        return [record for row in rows if (record := record_in(row, self._group.table[row])) is not None]


class ReplicaStore(TableStore):
    """Reads the replica as it is. That is enough after one :meth:`TableStore.catch_up`, if each write is conditional.

    A member reports a conflict only once it has applied the entry that it conflicts with.
    """

    async def catch_up(self) -> None:
        """Let other tasks run, and wait for nothing."""
        await anyio.lowlevel.checkpoint()
