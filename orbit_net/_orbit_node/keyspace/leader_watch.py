"""Notifies the etcd-compatible server's lease expiry, compaction and watches when the Raft leader changes."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.tasks import Signal
from orbit_net._operations.etcd.errors import NO_LEADER, STOPPED

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.raft.node import RaftNode


_TIMEOUTS = 3
"""Election timeouts without a leader after which ``hasleader`` watches fail, as in etcd."""


class LeaderWatch:
    """Calls ``update()`` whenever the node gains or loses a leader, between :meth:`start` and :meth:`stop`."""

    def __init__(self, raft: RaftNode, update: Callable[[], None]) -> None:
        self._raft = raft
        self._update = update
        self._changed = Signal()

    def start(self) -> None:
        """Start following the leader."""
        self._raft.leader_listeners.append(self._notify)

    def stop(self) -> None:
        """Stop following the leader. Idempotent."""
        with suppress(ValueError):
            self._raft.leader_listeners.remove(self._notify)

    def _notify(self) -> None:
        self._update()
        self._changed.set()

    async def until_lost(self) -> None:
        """Wait until there has been no leader for three election timeouts, then raise etcd's "no leader" error."""
        timeout = _TIMEOUTS * self._raft.config.election_timeout[1]
        while True:
            while self._raft.last_leader() is not None:
                await self._changed.wait()
            with anyio.move_on_after(timeout):
                while self._raft.last_leader() is None:
                    await self._changed.wait()
                continue
            raise GRPCError(*NO_LEADER)

    async def until_stopped(self) -> None:
        """Wait until Raft has stopped on this node, and raise :class:`GRPCError` or the cause."""
        await self._raft.wait_stopped()
        raise GRPCError(*STOPPED)

    def __repr__(self) -> str:
        return f"<LeaderWatch of {self._raft.node_id}: {self._raft.get_leader()}>"
