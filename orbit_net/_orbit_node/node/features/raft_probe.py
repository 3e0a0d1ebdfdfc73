"""Compares a node's Raft state with that of the others, from their status reports."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, NamedTuple

import anyio
from grpclib.const import Status

from orbit_net._base.aio.tasks import Signal
from orbit_net._orbit_node.node.peer_probe import get_progress, peer_channels
from orbit_net._transports.raft.core.quorum import majority_active
from orbit_net.errors import OrbitError, RpcError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.node import GetReportResponse, NodePhase

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net._transports.raft.node import Position, RaftNode


_log: Final = logging.getLogger("orbit_net.node")

_TIMEOUT: Final = 5.0
_QUORUM_TIMEOUT: Final = 1.0
"""The most seconds that the check of the quorum may delay a drain."""
_RETRY: Final = 0.1
_DENIALS: Final = frozenset({Status.PERMISSION_DENIED, Status.UNAUTHENTICATED, Status.UNIMPLEMENTED})
"""A member that answers so is running, but gives no report. Any other error says nothing about its log."""
_ROUND: Final = 2.0
"""Seconds within which a node must apply the leader's log to count as caught up."""
_MAX_LAG: Final = 10.0
"""Seconds within which a node that has caught up must apply a committed entry. Also the interval of that check."""
_POLL: Final = 0.02
_ROUND_RETRY: Final = 0.2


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
            await anyio.sleep(_ROUND_RETRY)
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


class RaftProbe:
    """Queries the other members of a node's Raft cluster. Open ``channels`` first."""

    def __init__(self, parts: NodeParts, raft: RaftNode) -> None:
        self.channels = peer_channels(parts)
        self._parts = parts
        self._raft = raft
        self._has_warned = False

    async def leader_log(self) -> LeaderLog | None:
        """Return the leader's indexes, or None if no leader responds.

        If the leader rejects the request, this node's own indexes stand in, so that it can still become ready.
        """
        leader = self._raft.last_leader()
        if leader is None:
            return None
        if leader != self._raft.node_id:
            try:
                report = await self._report(leader)
            except RpcError as error:
                if not self._has_warned:
                    self._has_warned, node = True, self._raft.node_id
                    text = "%s failed to get the Raft leader's report, so it may be ready before it has caught up: %s"
                    _log.warning(text, node, error, extra={"node": str(node)})
            else:
                if report is None or report.raft is None or report.raft.role != "leader":
                    return None
                return LeaderLog(report.raft.last_index, report.raft.commit_index)
        status = self._raft.status()
        return LeaderLog(status.last_index, status.commit)

    async def quorum_warning(self) -> str | None:
        """Return a warning if the other voters cannot commit without this node."""
        status, own = self._raft.status(), str(self._raft.node_id)
        membership = status.membership
        if not membership.is_voter(own) or membership.members == {own}:
            return None
        others = (membership.voters | membership.outgoing) - {own}
        obstacles = dict.fromkeys(others, "does not respond")

        async def check(name: str) -> None:
            while True:
                try:
                    report = await self._report(NodeId.parse(name))
                except RpcError:
                    break  # it rejects the request, so it is running
                if report is None or report.raft is None:
                    return
                if report.phase == NodePhase.DRAINING:
                    obstacles[name] = "is shutting down"
                    return
                if (behind := status.commit - report.raft.last_index) > 0:
                    obstacles[name] = f"lacks {behind} of the committed entries"
                elif report.raft.catching_up or name in self._raft.catching_up:
                    obstacles[name] = "is catching up"
                else:
                    break
                await anyio.sleep(_RETRY)  # a healthy follower is only moments behind
            del obstacles[name]
            if majority_active(membership, others - obstacles.keys()):
                tasks.cancel_scope.cancel()

        with anyio.move_on_after(_QUORUM_TIMEOUT):
            async with anyio.create_task_group() as tasks:
                for name in others:
                    tasks.start_soon(check, name)
        if majority_active(membership, others - obstacles.keys()):
            return None
        causes = "".join(f"; {NodeId.parse(name).key} {obstacle}" for name, obstacle in sorted(obstacles.items()))
        return (
            f"Raft has no quorum without this node ({len(others) - len(obstacles)} of {len(others) + 1} voters remain"
            f"{causes}), so nothing commits until a majority is running and has caught up"
        )

    async def _report(self, node: NodeId) -> GetReportResponse | None:
        """Return a member's report, or None if it does not respond. Raises :class:`RpcError` if it rejects the call."""
        parts, config = self._parts, self._parts.config
        # A node that is behind may have an outdated address in any of these.
        targets = [address for name, address in self._raft.status().membership.addresses if name == str(node)]
        targets += [address for name, address in config.peers.items() if name == node.key]
        targets += [info.target for info in parts.directory.nodes if info.id == node]
        for target in dict.fromkeys(targets):
            try:
                with anyio.move_on_after(_TIMEOUT):
                    report = await get_progress(self.channels.get(target))
                    if (report.node_id, report.namespace) == (node.key, node.namespace):
                        return report
            except OrbitError as error:
                if isinstance(error, RpcError) and error.status in _DENIALS:
                    raise
            self.channels.drop(target)  # the next attempt connects without a backoff
        return None
