"""Detects peers that keep crashing, from the directory's events. No I/O, and no clock.

A node that stops on purpose announces the stop beforehand, normally by setting its status in the directory to DRAINING.
A node that stops without draining instead sets the flag ``stopping`` in one final reachability query to each peer. The
peers treat that flag like the status DRAINING. If a node's registration in the directory ends without either
announcement, the node counts as crashed, until it turns out to have run normally while it could not renew its lease.

A peer that has crashed twice is on *probation* after its restart: it gets no actors while another node can take them.

A probation lasts twice the peer's longest uptime between crashes, but at least 60 s and at most 600 s. For example, a
peer crashes, runs for 45 s, and crashes again. Its probation ends once it has stayed up for 90 s.

The probation must outlast the next crash, even one that the actors cause.

An outage of the directory ends all registrations, although no node has crashed. So a peer that has lost its own lease
counts no crashes until it has held a new lease for one lease period. It also clears the crashes of a node that was
steady while its lease ran out. With the key space as the directory, it clears those of a node that reports that it
cannot connect, because the leader may be behind the same firewall.

Each peer keeps its crash counts only in memory, and loses them when it restarts. A restarted peer may therefore give
actors to the crashing node again, in two ways:

- The peer may place new actors on that node.
- With rebalancing, the peer may hand some of its running actors to the crashing node when that node rejoins. This does
  little harm: the peer has itself just restarted, so it runs few actors.

A node on probation still gets an actor in two cases:

- No other node can host the actor.
- The call for a new actor arrives at the crashing node itself. That node places the actor as usual, and so may choose
  itself.

An exception that propagates out of ``async with OrbitNode(...)`` counts as a crash too. The count of crashes is cleared
by a drain, by an ``aclose()`` that no exception has caused, and by ten minutes of uptime.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Final

from orbit_net._base.lru import BoundedDict
from orbit_net.model import NodeId, NodeStatus

_MIN_CRASHES: Final = 2
"""One crash predicts no other."""
_MIN_PROBATION: Final = 60.0
"""Seconds that a crashing node must stay up at least. That outlasts a start, and the first calls after it."""
_UPTIME_FACTOR: Final = 2
"""A crashing node must stay up this many times as long as it did between its crashes."""
_STABLE: Final = 600.0
"""Seconds of uptime that clear a node's crashes, as they reset the restart backoff of Kubernetes."""
_MAX_NODES: Final = 1_024
"""Nodes whose crashes are retained. A crashed node may never return under its name."""


@dataclass(slots=True)
class _History:
    ended_at: float
    crashes: int = 0
    longest_uptime: float = 0.0

    @property
    def probation(self) -> float:
        if self.crashes < _MIN_CRASHES:
            return 0.0
        return min(max(_MIN_PROBATION, _UPTIME_FACTOR * self.longest_uptime), _STABLE)


class Crashes:
    """The recent crashes of the peers of the node ``own``, whose directory has a lease of ``lease`` seconds."""

    def __init__(self, own: NodeId, lease: float) -> None:
        self._own = own
        self._lease = lease
        self._up_since: dict[NodeId, float] = {}
        self._histories: BoundedDict[NodeId, _History] = BoundedDict(_MAX_NODES)
        self._outage_until = -inf

    def see(self, node: NodeId, status: NodeStatus, now: float) -> None:
        """Record a change of a node's status."""
        if node == self._own:
            # If this node has lost its lease too, the directory was down. The peers need a moment to register again.
            if status is NodeStatus.STOPPED:
                self._outage_until = inf
            elif self._outage_until == inf:
                self._outage_until = now + self._lease
        elif status is NodeStatus.ACTIVE:
            self._up_since.setdefault(node, now)
        elif status is NodeStatus.DRAINING:
            self._up_since.pop(node, None)
            self.clear(node)
        elif (since := self._up_since.pop(node, None)) is not None and now >= self._outage_until:
            self._crashed(node, now, uptime=now - since)

    def heard(self, node: NodeId, now: float, *, steady_for: float) -> None:
        """Clear the crashes of a node that is back, and reports that it was steady while its last lease ran out."""
        history = self._histories.get(node)
        if history is not None and node in self._up_since and now - steady_for < history.ended_at - self._lease:
            self.clear(node)

    def clear(self, node: NodeId) -> None:
        """Discard a node's crashes."""
        self._histories.pop(node, None)

    def _crashed(self, node: NodeId, now: float, uptime: float) -> None:
        history = self._histories.get(node)
        if history is None or uptime >= _STABLE:
            self._histories[node] = _History(now, crashes=1)
        else:
            self._histories[node] = _History(now, history.crashes + 1, max(history.longest_uptime, uptime))

    def on_probation(self, now: float) -> dict[NodeId, float]:
        """Return the running peers that must stay up for longer, each with the seconds that remain."""
        remaining = {}
        for node, since in self._up_since.items():
            history = self._histories.get(node)
            if history is not None and now < since + history.probation:
                remaining[node] = since + history.probation - now
        return remaining
