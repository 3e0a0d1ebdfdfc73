"""Tracks whether a node has caught up with its Raft leader, which is a condition of readiness."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import anyio

from orbit_net._base.aio.tasks import Signal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._cluster.raft.consensus import Position


_ROUND: Final = 2.0
"""Seconds within which a node must apply the leader's log to count as caught up."""
_MAX_LAG: Final = 10.0
"""Seconds within which a node that has caught up must apply a committed entry. Also the interval of that check."""
_POLL: Final = 0.02
_RETRY: Final = 0.2


class LeaderLog(NamedTuple):
    """The last index and the commit index of the leader's log."""

    last: int
    commit: int


class CatchUp:
    """Compares the node's applied index with the leader's log, in rounds (Raft thesis §4.2.1).

    A follower cannot see its lag in Raft's messages, because a heartbeat's commit index is capped at what the follower
    was sent. So each round requests the leader's last index. The node has caught up when it applies that index within
    one short round, so a long transfer is followed by a round for the writes made meanwhile.

    The node is behind again only after a much longer lag, so load does not make readiness flap. Nothing changes while
    no leader responds.

    Args:
        position: Returns this node's position in Raft.
        leader_log: Returns the leader's indexes, or None if no leader responds.
    """

    def __init__(self, position: Callable[[], Position], leader_log: Callable[[], Awaitable[LeaderLog | None]]) -> None:
        self.is_done = False
        self._position = position
        self._leader_log = leader_log
        self._target: int | None = None
        self._was_reset = Signal()

    def reset(self) -> None:
        """Require the node to catch up again, as after a long time without a leader."""
        if self.is_done:
            self.is_done, self._target = False, None
            self._was_reset.set()

    def reason(self) -> str | None:
        """Return how far behind the node is, or None if it has caught up."""
        if self.is_done:
            return None
        if self._target is None:
            return "Raft is catching up: waiting for the leader to report its last index"
        own = self._position()
        behind = max(0, self._target - own.applied)
        text = f"Raft is catching up: {behind} {'entry' if behind == 1 else 'entries'} behind the leader"
        text += f" (applied {own.applied} of {self._target})"
        return (
            text if own.is_admitted else f"{text}; the node started with an empty log, so its vote does not count yet"
        )

    async def run(self, changed: Callable[[], None]) -> None:
        """Track the node until cancelled. ``changed`` is called when it has caught up or fallen behind."""
        while True:
            while not await self._round():
                pass
            self.is_done = True
            changed()
            await self._keep_up()
            changed()

    async def _round(self) -> bool:
        """Return whether the node applies the leader's current log in time."""
        while not self._position().has_leader:  # noqa: ASYNC110 - only while the node is not ready
            await anyio.sleep(_POLL)
        if not self._position().can_commit:
            return True  # members without a log hold the majority or the leadership: there is nothing to wait for
        if (leader := await self._leader_log()) is None:
            await anyio.sleep(_RETRY)
            return False
        # Not the commit index: that of a new leader is too low until an entry of its own term is committed.
        self._target, deadline = leader.last, anyio.current_time() + _ROUND
        while anyio.current_time() < deadline:
            own = self._position()
            if own.applied >= leader.last and own.is_admitted:
                return True
            await anyio.sleep(_POLL)
        return False

    async def _keep_up(self) -> None:
        """Return when the node has fallen behind, or was reset."""
        committed = 0
        while self.is_done:
            with anyio.move_on_after(_MAX_LAG):
                await self._was_reset.wait()
                return
            if (leader := await self._leader_log()) is not None:
                if self._position().applied < committed:
                    self.is_done, self._target = False, leader.last
                committed = leader.commit
