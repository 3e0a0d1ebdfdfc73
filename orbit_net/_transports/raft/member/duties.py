"""The duties of a server that is a member of a Raft group: its start, its readiness and its hand-over.

``RaftMember``, ``EmbeddedNode`` and ``OrbitNode`` all use this class. The rules that protect the log, such as that of
founding, are below it, so that a bare ``RaftConsensus`` has them too.

An election does not end readiness. It affects all members together, so a load balancer would have no backend left.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._transports.raft.consensus import node_of
from orbit_net._transports.raft.core.tracker import Replication
from orbit_net.errors import NotLeader, OrbitError, OutcomeUnknown, ProposalDropped, RaftError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._transports.raft.consensus import RaftConsensus
    from orbit_net.model import NodeId

_log: Final = logging.getLogger("orbit_net.raft")


_ELECTIONS: Final = 5
"""Longest election timeouts without a leader after which a member is not ready: several failed elections."""
_HAND_OVER: Final = 5.0
"""Seconds for the transfer of leadership before a stop: more than the longest election."""
_PAUSE: Final = 0.1
"""Seconds between two checks of a starting member: two heartbeats."""
_INTERVAL: Final = 1.0
"""Seconds between two checks of a running member: the shortest election timeout."""


class MemberDuties:
    """The duties of the server that runs ``consensus``. It is cut off after ``elections`` timeouts without a leader."""

    def __init__(self, consensus: RaftConsensus, *, elections: float | None = None) -> None:
        self._node = node_of(consensus)
        self._name = str(consensus.node_id)
        self._patience = (elections or _ELECTIONS) * consensus.config.election_timeout[1]
        self._led_at = -inf
        self._unanswered_since = inf
        """When the oldest forwarded read since the last successful one started."""

    def skip_first_timeout(self) -> None:
        """Start an election now if there is no leader to wait for: the log is empty, or has no other voter."""
        driver = self._node.started()
        if not driver.core.log.last_index or driver.core.log.voters == {self._name}:
            driver.in_next_turn(driver.core.timer.expire)

    async def watch_forwarding(self) -> None:
        """Check that a follower's requests reach its leader, until Raft stops. Returns at once without forwarding."""
        driver = self._node.started()
        # The leader's heartbeats arrive on its own connection, so they do not show that this node can forward.
        while self._node.config.forward and not driver.stopped:
            await anyio.sleep(_INTERVAL)
            if driver.is_leader or not self._node.position().can_commit:
                self._unanswered_since = inf
            else:
                with suppress(OrbitError):  # Raft has stopped, which wait_stopped() reports
                    await self._read()

    # --- readiness -------------------------------------------------------------------------------

    async def _read(self) -> bool:
        """Return whether a linearizable read succeeds. Raises if Raft has stopped."""
        self._unanswered_since = min(self._unanswered_since, self._node.running().timers.now())
        try:
            await self._node.read_index()
        except (NotLeader, OutcomeUnknown, ProposalDropped):
            return False
        self._unanswered_since = inf
        self._led_at = self._node.started().timers.now()
        return True

    def why_cut_off(self) -> str | None:
        """Return a reason if the member has long had no leader, or has long failed to forward requests to it."""
        if self._node.driver is None:
            return "Raft has no known leader"
        now = self._node.driver.timers.now()
        if self._node.last_leader() is not None:
            self._led_at = now
        if now - self._led_at > self._patience:
            return "Raft has no known leader"
        if now - self._unanswered_since > self._patience:
            return "Raft cannot forward requests to its leader: check this node's connections to the other members"
        return None

    @property
    def _is_voter(self) -> bool:
        return self._name in self._node.started().core.log.membership.voters

    async def wait_caught_up(self) -> None:
        """Wait until the member has every acknowledged write, and its vote counts. Raises if Raft stops.

        A follower needs ``RaftConfig.forward`` for this.
        """
        while True:
            if await self._read() and self._is_voter and self._name not in self._node.catching_up:
                return
            await anyio.sleep(_PAUSE)

    async def wait_cut_off(self) -> None:
        """Wait until the member has been removed, or is cut off from the leader."""
        while self._is_voter and self.why_cut_off() is None:  # noqa: ASYNC110 - time alone changes the answer
            await anyio.sleep(_INTERVAL)

    # --- hand-over -------------------------------------------------------------------------------

    async def hand_over(self) -> None:
        """Transfer the leadership, if the other voters can go on without this one. That spares them an election."""
        if not self._node.is_leader():
            return
        # Shielded: a cancellation is how a nursery stops its node.
        with anyio.move_on_after(_HAND_OVER, shield=True), suppress(RaftError):  # no successor responds
            if self._has_other_majority():
                await self._node.transfer_leadership()

    def _has_other_majority(self) -> bool:
        core = self._node.started().core
        connected = {peer for peer, progress in core.progress.items() if progress.state is Replication.REPLICATE}
        return 2 * len(connected & core.log.voters) > len(core.log.voters)

    def successors(self) -> list[NodeId]:
        """Return the other voters, the most up-to-date first."""
        matches = self._node.status().matches
        others = [node for node in self._node.get_cluster_nodes() if node != self._node.node_id]
        return sorted(others, key=lambda node: matches.get(str(node), 0), reverse=True)

    async def hand_over_to(self, successors: Iterable[NodeId]) -> NodeId | None:
        """Transfer the leadership to the first of ``successors`` that takes it, and return that one."""
        for successor in successors:
            try:
                await self._node.transfer_leadership(successor)
            except RaftError as error:
                _log.debug("%s", error)
            else:
                return successor
        return None
