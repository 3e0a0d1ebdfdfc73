"""Rejects invocations while a node is not in the actor directory, so that their callers can try another node.

A node *joins* by connecting to the directory and registering there. Even before it has joined, the node accepts
connections and reports its ID, so callers may send it invocations. But the node cannot look up an actor's owner until
it can connect to the directory, which may never happen.

An invocation that waited for such a lookup would time out, and its caller could not know that it has not run. A
rejection shows that the invocation has not run, so a retry is safe.

These invocations are not rejected:

- An invocation that needs no lookup, because the node has cached the actor's owner. The node forwards it even without a
  lease.
- An invocation from a sender without a node ID, such as ``orbit-net invoke`` or Orbit-RS. Those senders do not retry,
  so a rejection would not help them. The node therefore lets their invocations wait for the lookup.
- An invocation that reaches a node which is shutting down and has revoked its lease. The node forwards it.

A healthy node joins within 1 s of its start. So an invocation that arrives in that first second normally waits for the
node to join. If the node has still not joined when the second ends, it rejects the waiting invocations.

This wait must leave the caller at least 1 s to retry on another node. So an invocation waits only if its deadline is at
least 2 s after the node's start. With an earlier deadline, it is rejected immediately.

A node that is outside the Raft cluster also rejects some invocations, but for another reason: its lookups are slow. A
node is outside while it waits for ``members add``, or after it was removed. To look up an actor, such a node has to
query the Raft members, which may take seconds. To let the caller try a faster node, a node outside the Raft cluster
rejects the first attempt of an invocation that needs a lookup. If the caller retries on the same node, the node looks
the actor up and forwards the invocation.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._orbit_node.node.readiness import Stage

if TYPE_CHECKING:
    from orbit_net._orbit_node.node.directories import JoinedDirectory
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net._orbit_node.node.readiness import Readiness

_GRACE: Final = 1.0
"""Seconds after its start for which a node lets invocations wait. A healthy node joins sooner, election included."""


class JoinGate:
    """Decides whether a node's router rejects the invocations that need the directory."""

    def __init__(self, parts: NodeParts, directory: JoinedDirectory, readiness: Readiness) -> None:
        self._node_id = parts.node_id
        self._router = parts.actor_parts.router
        self._features = parts.features
        self._directory = directory
        self._readiness = readiness
        self._grace_ends = anyio.current_time() + _GRACE

    def rejection(self, deadline: float, attempts: int) -> str | None:
        """Return why an invocation after so many ``attempts`` is rejected, or None if it may wait for a lookup."""
        if self._directory.trouble is None:
            # Its lookups first try its own key space, which has no leader. They succeed in the end, so a caller that
            # knows no other node gets its retry served.
            is_outside = not attempts and any(feature.is_outside_cluster for feature in self._features)
            return self._reason("it is not a member of the Raft cluster") if is_outside else None
        if self._directory.has_joined:
            if self._readiness.stage in (Stage.LEAVING, Stage.GONE):
                return None  # it has revoked its lease, and forwards its last invocations
        elif anyio.current_time() < self._grace_ends <= deadline - _GRACE:  # there is time for another node afterwards
            return None
        return self._reason(self._directory.trouble)

    def _reason(self, cause: object) -> str:
        return f"{self._node_id} cannot look up actors: {cause}"

    async def run(self) -> None:
        """Reject the invocations that have waited in vain for the node to join."""
        await anyio.sleep_until(self._grace_ends)
        if not self._directory.has_joined:
            self._router.reject_unresolved(self._reason(self._directory.trouble))
