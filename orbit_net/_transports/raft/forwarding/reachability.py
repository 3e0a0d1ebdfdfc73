"""Moves the leadership away from a leader to which the followers cannot connect.

Heartbeats and their responses travel on the leader's own connections, so check-quorum does not notice that no follower
can forward a request. A follower whose link keeps failing therefore flags its responses. The leader hands over once the
flagging voters are a majority, because they must be able to commit without it.

If forwarding fails on every node, a transfer cures nothing. So a node hands over in only one term, until it has seen
that forwarding works somewhere.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Final

from orbit_net._transports.raft.core import quorum
from orbit_net.errors import RaftError

if TYPE_CHECKING:
    from orbit_net._transports.raft.running.driver import Driver

_log: Final = logging.getLogger("orbit_net.raft")

_PATIENCE: Final = 3.0
"""Seconds of failures before a follower reports them, and between two transfers. A server may start after its node."""


class LeaderReachability:
    """Both sides of the check, for the node that ``driver`` runs. A report counts for ``lifetime`` seconds."""

    def __init__(self, driver: Driver, lifetime: float) -> None:
        self._driver = driver
        self._lifetime = lifetime
        self._failing_term = 0
        self._failing_since = inf
        self._reported_term: int | None = None
        self._reported_at: dict[str, float] = {}
        self._transfer_term: int | None = None
        self._transfer_at = -inf

    def record_success(self) -> None:
        """Record that a forwarded request has passed between this node and another, in either direction."""
        self._failing_term = 0
        self._reported_term = None
        self._transfer_term = None

    # --- on a follower ---------------------------------------------------------------------------

    def record_failure(self, term: int) -> None:
        """Record that the link to the leader of ``term`` has failed."""
        now = self._driver.timers.now()
        if term != self._failing_term:
            self._failing_term = term
            self._failing_since = now
        if now - self._failing_since >= _PATIENCE:
            self._reported_term = term

    def is_leader_unreachable(self) -> bool:
        """Return whether this node's responses must be flagged."""
        return self._reported_term == self._driver.core.term

    # --- on the leader ---------------------------------------------------------------------------

    def receive_report(self, member: str, term: int) -> None:
        """Record a flagged response of ``term``, and start a transfer if that is due."""
        core, now = self._driver.core, self._driver.timers.now()
        if not self._driver.is_leader or term != core.term:
            return
        self._reported_at[member] = now
        if self._transfer_term not in (None, term) or now - self._transfer_at < _PATIENCE:
            return
        reporters = {name for name, at in self._reported_at.items() if now - at < self._lifetime}
        if not quorum.majority_active(core.log.membership, reporters):
            return
        self._transfer_term = term
        self._transfer_at = now
        _log.warning(
            "%s transfers the Raft leadership: %s cannot connect to it. Check its address, its server and the firewall",
            core.id,
            ", ".join(sorted(reporters)),
        )
        self._driver.in_next_turn(self._transfer)

    def _transfer(self) -> None:
        with suppress(RaftError):  # another transfer runs, or the term has ended
            self._driver.core.transfer_leadership()
