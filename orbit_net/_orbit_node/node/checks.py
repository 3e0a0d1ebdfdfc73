"""An ``OrbitNode``'s part of the checks for its metrics and its status report."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Self

from orbit_net._actors.state.failing import count_failing
from orbit_net._operations.checks import Condition, StoredCounts, unexported_metrics
from orbit_net.model import NodeStatus
from orbit_net.telemetry import Metrics

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from orbit_net._operations.clock_check import VoterResponses
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net._orbit_node.node.readiness import Readiness
    from orbit_net.model import NodeId


class UnexportedMetrics(Metrics):
    """The metrics of a node without ``telemetry.metrics``, which start none of its costly checks."""

    def open(self) -> Self:
        """Start collecting metrics."""
        unexported_metrics.add(self)
        return super().open()

    def close(self) -> None:
        """Stop collecting metrics."""
        super().close()
        unexported_metrics.discard(self)


class OrbitNodeChecks:
    """The ``CheckedNode`` of an ``OrbitNode``."""

    def __init__(self, parts: NodeParts, readiness: Readiness) -> None:
        self.node_id = parts.node_id
        self.channels = parts.actor_parts.channels
        self._parts = parts
        self._readiness = readiness

    def condition(self, voters: VoterResponses | None) -> Condition:
        """Return the node's condition, from its directory and its checks of its peers."""
        return Condition(
            serves=self._readiness.serves,
            unreachable=self._parts.reach.withdrawn,
            failing_peers=self._failing_peers(),
            missing_voters=self._missing_voters(),
        )

    def _failing_peers(self) -> int:
        """Return the number of peers to which connections fail, except those that the directory knows to be stopped."""
        directory = self._parts.directory
        return sum(directory.trouble is not None or directory.knows(peer) for peer in self._parts.reach.faults)

    def _missing_voters(self) -> int:
        """Return the number of other voters that the directory does not list as running."""
        directory = self._parts.directory
        if directory.trouble is not None:  # its list is empty or outdated
            return 0
        running = {info.id for info in directory.nodes if info.status is not NodeStatus.STOPPED}
        return len(self.other_voters().keys() - running)

    def other_voters(self) -> Mapping[NodeId, str]:
        """Return the other voters of the node's Raft cluster."""
        voters = {voter for feature in self._parts.features for voter in feature.voters()}
        addresses = self._parts.members.addresses()
        return {voter: addresses.get(voter, "") for voter in voters - {self.node_id}}

    def stored_types(self) -> Collection[str]:
        """Return the node's durable actor types."""
        return self._parts.actor_parts.durable().durable_types if self._parts.store.is_needed else ()

    async def count_stored(self) -> StoredCounts | None:
        """Count the failing reminders in the state store. Counting its actors would read all of it."""
        if not (self._parts.store.is_needed and self._readiness.serves):
            return None
        failing = dict.fromkeys(self.stored_types(), 0)
        # Not through the store's guard, which would act on a failure of these reads.
        is_in_memory = self._parts.store.database is None
        store = self._parts.store.store if is_in_memory else await self._parts.store.existing()
        if store is not None:
            failing |= await count_failing(store, int(time.time() * 1_000))
        return StoredCounts(actors={}, sizes={}, failing_reminders=failing)
