"""How long a node may run what it was given: one life of the node, which is one lease."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from orbit_net._base.public import set_module


@set_module("orbit_net.directory")
class Incarnation:
    """One lease of one node. Everything that is activated under it ends with it, and nothing begins after ``until``.

    ``until`` is the safe time, in the event loop's seconds: before it, no other node can have been given an actor of
    this one. It is looked at when something is to begin, for timers of a process that stood still are late. What has
    ended does not come back, whatever etcd says later: some of its actors have ended already.
    """

    __slots__ = ("lease", "until")

    def __init__(self, lease: int, until: float) -> None:
        self.lease = lease
        self.until = until

    def prolong(self, until: float) -> None:
        """Take notice that the lease was renewed; no effect on one that has ended."""
        if self.until < until and self.until != -inf:
            self.until = until

    def end(self) -> None:
        """Let nothing begin any more."""
        self.until = -inf

    def is_over(self, now: float) -> bool:
        """Whether it has ended, by the time or by :meth:`end`."""
        if now < self.until:
            return False
        self.until = -inf
        return True

    def __repr__(self) -> str:
        return f"<Incarnation under lease {self.lease:x}{', over' if self.until == -inf else ''}>"


@set_module("orbit_net.directory")
@dataclass(frozen=True, slots=True)
class ActorClaim:
    """The right of this node to run one actor, for as long as the ``incarnation`` lasts.

    ``fence`` is larger than that of every earlier claim on the actor, on whatever node.
    """

    incarnation: Incarnation
    fence: int
