"""The check that the voters who remain after a removal can commit it.

A change of members takes effect when it is appended (thesis §4.1). Without a majority of the remaining voters, it can
be neither committed nor undone. So the leader first waits for responses to a new round of heartbeats. A
member whose disk hangs still responds, so it must also have stored the log.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._transports.raft.core.messages import Role

if TYPE_CHECKING:
    from orbit_net._transports.raft.core.raft import RaftCore


class RemovalCheck:
    """Counts the members that respond from now on, for the removal of the member ``name``."""

    def __init__(self, core: RaftCore, name: str) -> None:
        self._core = core
        self._name = name
        self._term, self._last_index = core.term, core.log.last_index
        self._rounds = {peer: progress.acked for peer, progress in core.progress.items()}

    def objection(self) -> str | None:
        """Return why the member must not be removed yet, or None."""
        core = self._core
        voters = core.log.membership.voters
        if core.role is not Role.LEADER or self._name not in voters:
            return None
        earlier = self._rounds if core.term == self._term else {}  # each term counts its rounds from 0
        responding = {core.id}
        for peer, progress in core.progress.items():
            has_log = progress.match >= min(self._last_index, core.log.last_index)
            if progress.admitted and has_log and progress.acked > earlier.get(peer, 0):
                responding.add(peer)
        remaining = voters - {self._name}
        silent = remaining - responding
        if not silent or 2 * len(silent) < len(remaining):
            return None
        return (
            f"cannot remove {self._name}: the remaining voters have no majority without {', '.join(sorted(silent))}, "
            "which are down, behind or cannot vote yet. Nothing has changed; restart or remove those first"
        )
