"""Ties a node's right to run actors to its membership lease, so that its actors stop when the lease ends.

A node trusts its lease for 90 % of the lease time. It measures that time on a monotonic clock, from when it sent the
last successful renewal. If the time runs out without a new renewal:

- No further method starts.
- The node's actors end as in a crash, without ``on_deactivate``.
- Running methods are cancelled, and their callers get ``ConnectionLost``. With ``cancel_lost=False`` the methods
  continue instead, and can check ``current_invocation().lost``.

A node renews its lease after a third of the lease time. If the renewal gets no prompt response, the node also sends it
to the directory's other endpoints, one after another, and uses the first response. So one broken connection does not
make the node lose its lease.

Even with leases, an actor's old host may write to storage after the actor has a new host. That can happen with:

- a write that is already in flight;
- a method that ignores cancellation;
- a machine that was suspended;
- a partitioned process that you have replaced with another of the same name.

Only a fencing token stops such writes. It grows with each activation of an actor. Different actors may have the same
token.

A backup of etcd may be too old to show that a node owns the actors that it is running. Such a node ends its actors, as
if it had lost its lease, and registers again.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING

from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import Callable


@set_module("orbit_net.directory")
class Incarnation:
    """The period in which a node holds one cluster membership lease, and so may run the actors assigned to it.

    ``until`` is a conservative expiry time on the event loop's clock: before it, no other node can own these actors. It
    is checked before each actor invocation, because timers fire late in a paused process. When the period ends, the
    actors are deactivated. It cannot be resumed: a new lease has a new ``Incarnation``.
    """

    __slots__ = ("lease", "until")

    def __init__(self, lease: int, until: float) -> None:
        self.lease = lease
        self.until = until

    def prolong(self, until: float) -> None:
        """Extend the validity of the node's membership lease after a renewal, unless it has ended."""
        if self.until < until and self.until != -inf:
            self.until = until

    def end(self) -> None:
        """Mark the node's membership lease as ended, permanently."""
        self.until = -inf

    def is_over(self, now: float) -> bool:
        """Return whether the node's membership lease has expired or was ended by :meth:`end`."""
        if now < self.until:
            return False
        self.until = -inf
        return True

    def __repr__(self) -> str:
        return f"<Incarnation under lease {self.lease:x}{', over' if self.until == -inf else ''}>"


class _KeySlot:
    """Holds a claim's key outside its fields, so that comparisons, copies and ``asdict`` leave the key out."""

    __slots__ = ("_key",)


@set_module("orbit_net.directory")
@dataclass(frozen=True, slots=True)
class ActorClaim(_KeySlot):
    """This node's right to run one actor for as long as its membership lease, ``incarnation``, lasts.

    ``fence`` is a fencing token: it is greater than that of every earlier claim on the actor, on any node.
    """

    incarnation: Incarnation
    fence: int


@dataclass(eq=False, slots=True)
class HeldKey:
    """The directory key, written at ``revision`` under ``lease``, that assigns an actor to this node.

    It ``is_lost`` once a third party has deleted or replaced it. ``on_lost`` is called then, and must not block.
    """

    revision: int
    lease: int
    is_lost: bool = False
    on_lost: Callable[[], object] | None = None


def watched_claim(incarnation: Incarnation, fence: int, key: HeldKey) -> ActorClaim:
    """Return a claim that also ends when ``key`` is lost. The key passes through any wrapper of a directory."""
    claim = ActorClaim(incarnation, fence)
    object.__setattr__(claim, "_key", key)
    return claim


def key_of_claim(claim: ActorClaim | None) -> HeldKey | None:
    """Return the key on which a claim depends, or None if its directory does not watch it."""
    return getattr(claim, "_key", None)
