"""A node of the replicated dict on PySyncObj.

PySyncObj acknowledges entries without syncing its journal, and has no setting or hook for that. For equal durability,
the subclass overrides two private methods of the pinned version. A write that was not synced fails the measurement.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated

from benchmarks.workloads import Workloads, check

from .nodes import Place
from .store import ELECTION_TIMEOUT, commands


class _Store(SyncObj):
    def __init__(self, place: Place) -> None:
        self.synced = 0  # the last durable index; attributes that are set this early are not replicated
        config = SyncObjConf(
            bindAddress=place.address(),  # by default it accepts pickles on all interfaces
            journalFile=f"{place.folder}/journal",
            fullDumpFile=f"{place.folder}/dump",
            raftMinTimeout=ELECTION_TIMEOUT[0],
            raftMaxTimeout=ELECTION_TIMEOUT[1],
            logCompactionMinEntries=10_000,  # as in RaftConfig
            connectionRetryTime=0.5,
        )
        super().__init__(place.address(), [place.address(name) for name in place.hosts if name != place.name], config)
        self._values: dict[str, str] = {}

    @replicated
    def put(self, key: str, value: str) -> bool:
        """Set a value, and return whether its entry is durable."""
        self._values[key] = value
        return self.synced > self.raftLastApplied

    def is_leader(self) -> bool:
        return self._isLeader()

    def _sync(self) -> None:
        journal = self._SyncObj__raftLog
        _, last, _ = journal[-1]
        if last != self.synced:
            journal.flush()
            self.synced = last

    def _SyncObj__sendNextNodeIdx(self, *arguments: Any, **options: Any) -> Any:  # noqa: N802
        self._sync()
        return super()._SyncObj__sendNextNodeIdx(*arguments, **options)

    def _SyncObj__applyLogEntries(self) -> Any:  # noqa: N802
        self._sync()
        return super()._SyncObj__applyLogEntries()


@asynccontextmanager
async def connect(argument: str) -> AsyncGenerator[Workloads, None]:
    async def put(key: str, value: str) -> None:
        done = loop.create_future()
        store.put(key, value, callback=lambda *outcome: loop.call_soon_threadsafe(done.set_result, outcome))
        check(await done, (True, FAIL_REASON.SUCCESS))

    store, loop = _Store(Place.parse(argument)), asyncio.get_running_loop()
    try:
        yield commands(put, store.is_leader)
    finally:
        store.destroy_synchronous()
