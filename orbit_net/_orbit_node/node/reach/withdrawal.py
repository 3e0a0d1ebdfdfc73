"""Decides when a node hands its actors to peers because they cannot connect to it, and when it hosts actors again.

Handing the actors over is called *withdrawing*, and hosting actors again is called *returning*. A withdrawn node keeps
running. This module performs no I/O, and reads no clock.

A node withdraws if all three of these conditions have held for a whole lease period:

- Enough peers report the fault. More than half of its judges or of its fellow voters, and at least two, report that
  they cannot connect to this node. If only callers report that, they must be more than half of all peers: a node of 0.6
  always looks like a caller. Hosts that have never reached this node may be separated from it by design, so they must
  also outnumber the idle peers that can connect.
- A peer can take over. It is a fellow voter or host that has not withdrawn, and this node can connect to it. So a node
  that is cut off in both directions does not withdraw. Nor does any node when the ports of all nodes are blocked.
- This node is steady. Its timers are on time, and its server rejects no connections. Without this condition, a stalled
  node with a full accept queue would conclude that its port is blocked.

A node's *judges* are the peers that need it, and whose report it has fetched within the last lease. Voters count even
without a lease, because the unreachable node may be their leader. In that case all followers lose their leases, which
only the leader can renew, but their reports are still needed.

Just after a partition has healed, peers still report the failures from the partition. Those failures must not cause a
withdrawal. So a peer's report counts only from the moment that this node could connect to that peer again.

A withdrawn node *returns*, and hosts actors again, when at least as many peers report successful connections as report
failures. That must hold for one lease period, or for longer after repeated withdrawals, because each move of actors
costs calls.

It is not enough that the reports of failure have lost their majority. Suppose that C has withdrawn because A and B
cannot connect to it. A then restarts, and for a while reports nothing. Only B still reports a failure, yet C is as
unreachable as before. With one report of failure and none of success, C stays withdrawn.

Times and limits
----------------

By default, each node checks its connections every 5 s. With default settings, a node starts to withdraw 10 to 25 s
after its port is blocked, or within 40 s if only new connections are. If the blocked node is the key space's Raft
leader, the other nodes lose their leases first.

The wait before a return doubles with each repeated withdrawal, up to 32 lease periods. A withdrawal counts as repeated
if it comes within 60 lease periods of the node's last return.

A withdrawn node keeps only the actors whose type no reachable peer hosts. It also keeps the state that it stores for
two-phase commit.

These nodes never withdraw:

- a node with ``withdraw = false`` under ``[directory]``, although peers that cannot connect to it still place new
  actors elsewhere;
- a node in a cluster of two, or with fewer than two peers that report. Clients report nothing, and a peer that has
  never called the node may not either. Stop such a node yourself;
- a node whose work no peer can take, or whose callers cannot connect to such a peer either;
- a node that has no actor types and no Raft;
- a node with wrong credentials, because it cannot fetch its peers' reports of the failed connections;
- a node whose timers are late, or whose server rejects connections;
- two of three nodes that are both blocked, because they cannot exchange their reports;
- an Orbit-RS node.

Behind a proxy that accepts connections for a node, its peers notice a fault only once their established connections
fail.

With the ``static`` directory, nodes do not check their connections, because a takeover is safe only with leases. An
``ActorNode`` that you create yourself does not check connections either.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit_net._orbit_node.node.reach.evidence import Verdict

_MIN_REPORTERS: Final = 2
"""With a single report, the fault may as well be the reporter's."""
_MAX_HOLD: Final = 32
"""The longest wait for a return, in leases: about five minutes by default."""
_RELAPSE: Final = 60
"""Leases after a return within which another withdrawal doubles the wait: ten minutes by default."""


def is_outvoted(verdicts: Collection[Verdict], peers: int) -> bool:
    """Return whether enough of a number of ``peers`` report a failure."""
    reporters = sum(1 for verdict in verdicts if verdict.error)
    return reporters >= _MIN_REPORTERS and reporters > peers / 2


class Withdrawal:
    """The state of one node, whose directory has a lease of ``lease`` seconds."""

    def __init__(self, lease: float) -> None:
        self.is_withdrawn = False
        self._lease = lease
        self._hold = lease
        self._unreachable_at = -inf
        self._returned_at = -inf

    def update(self, now: float, verdicts: Collection[Verdict], *, peers: int, steady_for: float) -> None:
        """Withdraw or return.

        Args:
            now: The current time.
            verdicts: The reports of the peers that judge this node, if it can connect to them and they have not
                withdrawn. So a fault that affects all nodes makes none withdraw.
            peers: The number of all peers that judge this node.
            steady_for: Seconds for which this node has been neither stalled nor overloaded.
        """
        if self.is_withdrawn:
            self._consider_return(now, verdicts)
            return
        lasting = [verdict for verdict in verdicts if verdict.failing_for >= self._lease]
        if is_outvoted(lasting, peers) and steady_for >= self._lease:
            is_relapse = now - self._returned_at < _RELAPSE * self._lease
            if is_relapse:
                self._hold = min(2 * self._hold, _MAX_HOLD * self._lease)
            else:
                self._hold = self._lease
            self._unreachable_at = now
            self.is_withdrawn = True

    def _consider_return(self, now: float, verdicts: Collection[Verdict]) -> None:
        # Less evidence keeps a node out than puts it out, so that the restart of a reporter does not bring it back.
        failing = sum(1 for verdict in verdicts if verdict.error)
        reached = sum(1 for verdict in verdicts if verdict.reached)
        if failing > reached:
            self._unreachable_at = now
        elif now - self._unreachable_at >= self._hold:
            self._returned_at = now
            self.is_withdrawn = False
