"""Compacts the revision history of the etcd-compatible store automatically."""

from __future__ import annotations

from typing import TYPE_CHECKING

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.tasks import Signal
from orbit_net._cluster.keyspace.core.changes import size_of
from orbit_net._cluster.keyspace.core.commands import encode_request
from orbit_net.errors import OrbitError
from orbit_net.proto.etcdserverpb import CompactionRequest

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._cluster.keyspace.core.keyspace import Keyspace
    from orbit_net.proto.mvccpb import KeyValue
    from orbit_net.raft import RaftConsensus


_PAUSE = 0.5
"""Seconds before a failed compaction is retried."""


class Retention:
    """Compacts the older half of the history when it exceeds ``limit`` revisions or ``size`` bytes.

    Only the leader does so, through a Raft command, so that all nodes compact to the same revision.
    """

    def __init__(self, consensus: RaftConsensus, keyspace: Keyspace, limit: int, size: int) -> None:
        self._consensus = consensus
        self._keyspace = keyspace
        self._limit = limit
        self._size = size
        self._grown = 0
        self._changed = Signal()

    def on_change(self, revision: int, keys: Sequence[KeyValue]) -> None:
        """Account for a new revision."""
        self._grown += size_of(keys)
        if self._is_due():
            self._changed.set()

    def update(self) -> None:
        """Signal that the leader may have changed. Does not block."""
        self._changed.set()

    def _is_due(self) -> bool:
        versions = self._keyspace.versions
        long = versions.revision - max(versions.compacted, 1) > self._limit or self._grown > self._size
        return long and self._consensus.is_leader()

    async def run(self) -> None:
        """Compact whenever it is due, until cancelled."""
        while True:
            while not self._is_due():
                await self._changed.wait()
            revision, size = self._keyspace.versions.recent(self._limit // 2, self._size // 2)
            try:
                if revision > self._keyspace.versions.compacted:
                    await self._consensus.propose(encode_request(CompactionRequest(revision=revision)))
                self._grown = size
            except GRPCError:
                continue  # already compacted by another request
            except OrbitError:
                await anyio.sleep(_PAUSE)

    def __repr__(self) -> str:
        return f"<Retention of {self._limit} revisions and {self._size} bytes>"
