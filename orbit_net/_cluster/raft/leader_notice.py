"""Tells the log of elections and leaders."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from orbit_net._base.log.rate_limit import OUTAGE, LogGate
from orbit_net._cluster.raft.core.messages import Role

if TYPE_CHECKING:
    from orbit_net.model import NodeId


_log: Final = logging.getLogger("orbit_net.raft")


class LeaderNotice:
    """Compares what the node ``name`` knows after each turn with what it knew before."""

    __slots__ = ("_leader", "_name", "_standing", "_stood", "_term")

    def __init__(self, name: str) -> None:
        self._name = name
        self._term = 0
        self._leader: NodeId | None = None
        self._stood = 0
        self._standing = LogGate(OUTAGE)

    def update(self, role: Role, term: int, leader: NodeId | None, now: float) -> None:
        """Write what is new: a candidacy and a leader as INFO, a leader that is lost as WARNING.

        Where nobody is elected, a node stands again and again: that is one line a minute.
        """
        if role is Role.CANDIDATE and term != self._stood:
            self._stood = term
            level, extra = self._standing.level(now, logging.INFO), {"node": self._name, "term": term}
            _log.log(level, "%s stands for election in term %d", self._name, term, extra=extra)
        if (term, leader) == (self._term, self._leader):
            return
        before, former = self._term, self._leader
        self._term, self._leader = term, leader
        if leader is not None:
            self._standing.reset()
            extra = {"node": self._name, "leader": str(leader), "term": term}
            _log.info("%s: %s leads term %d", self._name, leader, term, extra=extra)
        elif former is not None and str(former) == self._name:
            extra = {"node": self._name, "term": before}
            _log.info("%s leads term %d no more", self._name, before, extra=extra)
        elif former is not None:
            extra = {"node": self._name, "leader": str(former), "term": before}
            _log.warning("%s has lost %s, the leader of term %d", self._name, former, before, extra=extra)

    def __repr__(self) -> str:
        return f"<LeaderNotice of {self._name}: {self._leader} in term {self._term}>"
