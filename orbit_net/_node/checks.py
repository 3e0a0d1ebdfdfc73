"""An embedded node's part of the checks for its metrics and its status report."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._operations.checks import Condition

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from orbit_net._actors.replicated.engine import GroupActors
    from orbit_net._actors.replicated.states import GroupStates
    from orbit_net._node.group import GroupMember
    from orbit_net._node.members import Members
    from orbit_net._operations.checks import StoredCounts
    from orbit_net._operations.clock_check import VoterResponses
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net.model import NodeId


class EmbeddedChecks:
    """The ``CheckedNode`` of an ``EmbeddedNode``."""

    def __init__(
        self,
        node_id: NodeId,
        members: Members,
        group: GroupMember | None,
        actors: GroupActors | None,
        states: GroupStates | None,
        channels: ChannelFactory,
        is_ready: Callable[[], bool],
    ) -> None:
        self.node_id = node_id
        self.channels = channels
        self._members = members
        self._group = group
        self._actors = actors
        self._states = states
        self._is_ready = is_ready

    def condition(self, voters: VoterResponses | None) -> Condition | None:
        """Return the node's condition. It has no directory, so of the silent voters only its leader is known to run."""
        if self._group is None:
            return Condition(serves=self._is_ready())
        if voters is None:
            return None
        running = voters.silent & {self._group.node.get_leader()}
        return Condition(self._is_ready(), failing_peers=len(running), missing_voters=len(voters.silent - running))

    def other_voters(self) -> Mapping[NodeId, str]:
        """Return the other voters of the node's group."""
        voters = () if self._group is None else self._group.node.get_cluster_nodes()
        addresses = self._members.addresses()
        return {voter: addresses.get(voter, "") for voter in voters if voter != self.node_id}

    def stored_types(self) -> Collection[str]:
        """Return the node's actor classes."""
        return () if self._actors is None else self._actors.classes

    async def count_stored(self) -> StoredCounts | None:
        """Count the actors in the node's replica, unless that may be incomplete."""
        if self._actors is None or self._states is None or not self._is_ready():
            return None
        return await self._states.census.counts(self._actors.classes)
