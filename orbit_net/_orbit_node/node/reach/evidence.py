"""Decides which failed connections are evidence that a peer is unreachable. No I/O, and no clock.

A timeout alone proves nothing: this node may have been paused, or the peer may be busy. So a failure counts only if
this node was running normally. It also matters at which stage the connection has failed:

- A failed TCP connection counts. A busy peer cannot cause it, because the kernel accepts connections even for a slow
  process.
- A failed handshake may only mean that the peer is slow. So it counts only if the peer later reports that it was
  running normally at the time.

  The peer can still send that report, over a connection that it opens itself. For example, the peer may be healthy, but
  behind a proxy that accepts incoming connections and fails to forward them.
- Wrong credentials count, because slowness cannot cause them.

A name that does not resolve and a different node at the peer's address count too. A slow or rejected call does not. A
node was running normally, or *steady*, if its timers fired on time and its server rejected no connections during the
whole attempt.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from orbit_net.model import NodeId

_MAX_LAG: Final = 0.5
"""Seconds by which a timer may be late. With less lag, the event loop runs often enough to finish a handshake."""
_MIN_FAILURES: Final = 2
"""Consecutive failures that make a peer unreachable. At 5 % packet loss, one attempt in a hundred fails."""


class Steadiness:
    """Measures for how long this process has been neither stalled nor overloaded."""

    def __init__(self, now: float) -> None:
        self._since = now
        self._due = inf

    def tick(self, now: float, next_at: float, *, is_overloaded: bool = False) -> None:
        """Record that a periodic timer has fired, and when it is due next."""
        if is_overloaded or now - self._due > _MAX_LAG:
            self._since = now
        self._due = next_at

    def duration(self, now: float) -> float:
        """Return the seconds since the last stall. After a stall, other tasks may run before the timer does."""
        return 0.0 if now - self._due > _MAX_LAG else now - self._since


class Fault(Enum):
    """The stage at which a connection failed."""

    ADDRESS = auto()
    """No TCP connection was made, or another node has the address."""
    HANDSHAKE = auto()
    """A TCP connection was made, but no gRPC connection."""
    CREDENTIALS = auto()
    """The peer has responded with another secret, or with a certificate that this node does not accept."""


class Failure(NamedTuple):
    """A failed connection attempt, which started no earlier than ``started``."""

    fault: Fault
    error: str
    started: float


class Verdict(NamedTuple):
    """One node's report on its connections to another. With the defaults, it has no evidence either way."""

    reached: bool = False
    error: str = ""
    failing_for: float = 0.0
    """Seconds between the first and the last of the consecutive failures."""


@dataclass(slots=True)
class _Streak:
    first_at: float
    last_at: float
    last: Failure
    count: int = 0
    peer_was_steady: bool = False

    @property
    def is_evidence(self) -> bool:
        return self.count >= _MIN_FAILURES and (self.last.fault is not Fault.HANDSHAKE or self.peer_was_steady)


class Evidence:
    """The outcomes of this node's connection attempts, by peer."""

    def __init__(self) -> None:
        self._reached: set[NodeId] = set()
        self._working_since: dict[NodeId, float] = {}
        self._streaks: dict[NodeId, _Streak] = {}

    def succeeded(self, peer: NodeId, now: float) -> None:
        """Record a working connection."""
        self._reached.add(peer)
        self._working_since.setdefault(peer, now)
        self._streaks.pop(peer, None)

    def failed(self, peer: NodeId, failure: Failure, now: float, *, steady_for: float) -> None:
        """Record a failure, unless this node, which has been steady for ``steady_for`` seconds, stalled meanwhile."""
        self._reached.discard(peer)
        if steady_for < now - failure.started:
            self._working_since.pop(peer, None)
            return
        streak = self._streaks.setdefault(peer, _Streak(now, now, failure))
        streak.last_at = now
        streak.last = failure
        streak.count += 1
        if streak.count >= _MIN_FAILURES:
            self._working_since.pop(peer, None)

    def heard(self, peer: NodeId, now: float, *, steady_for: float) -> None:
        """Record a peer's own report of how long it has been steady."""
        if (streak := self._streaks.get(peer)) is not None:
            streak.peer_was_steady = steady_for >= now - streak.last.started

    def registered(self, peer: NodeId) -> None:
        """Trust a peer that has just registered, until the next failure.

        The streak is kept, because an unreachable node may lose its lease and register again and again.
        """
        if (streak := self._streaks.get(peer)) is not None:
            streak.count = min(streak.count, _MIN_FAILURES - 1)
            streak.peer_was_steady = False

    def forget(self, peer: NodeId) -> None:
        """Discard everything about a peer that has left or has another address."""
        self._reached.discard(peer)
        self._working_since.pop(peer, None)
        self._streaks.pop(peer, None)

    def is_reached(self, peer: NodeId) -> bool:
        """Return whether the last attempt succeeded."""
        return peer in self._reached

    def one_way(self, peer: NodeId, verdict: Verdict, now: float) -> Verdict:
        """Limit a peer's report to the time in which this node could connect to that peer.

        When a partition heals, the first responses still report all of it, although it was no fault of this node.
        """
        working_for = now - self._working_since.get(peer, now)
        return verdict._replace(failing_for=min(verdict.failing_for, working_for))

    def failing(self) -> dict[NodeId, float]:
        """Return the unreachable peers, each with the time of its first failure."""
        return {peer: streak.first_at for peer, streak in self._streaks.items() if streak.is_evidence}

    def verdict(self, peer: NodeId) -> Verdict:
        """Return what this node reports to a peer."""
        streak = self._streaks.get(peer)
        if streak is None or not streak.is_evidence:
            return Verdict(reached=peer in self._reached)
        return Verdict(error=streak.last.error, failing_for=streak.last_at - streak.first_at)
