"""The services by which the command line reaches an embedded node's Raft group."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._node.group_changes import ForwardedChanges
from orbit_net._node.key_value_service import KeyValueStoreService
from orbit_net._operations.etcd.cluster import ClusterService
from orbit_net._operations.etcd.guard import CallGuard
from orbit_net._operations.etcd.leader_route import LeaderRoute, forwarding_settings
from orbit_net._operations.etcd.leadership import LeadershipService
from orbit_net._operations.etcd.member_list import MemberList
from orbit_net._operations.raft_report import raft_report
from orbit_net._rpc.client.channel_factory import ChannelFactory
from orbit_net.client import TransportConfig
from orbit_net.raft import KeyValueStore

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._node.group import GroupMember
    from orbit_net._node.topology import Topology
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.node import RaftReport


class GroupServices:
    """Builds ``services`` for ``group``, and lets its changes in Python take the same route to the leader.

    ``check_operator`` raises unless the current call may change the group. The revision in a response is the index of
    the last entry that the node has applied.
    """

    def __init__(self, group: GroupMember, topology: Topology, check_operator: Callable[[], None]) -> None:
        self._group = group
        self._topology = topology
        raft, security = group.node, group.node.recognition.security
        addresses = {node: str(address) for node, address in topology.addresses.items()}
        tls = None if security is None else security.tls
        members = MemberList(raft, addresses, "http" if tls is None else "https")
        channels = ChannelFactory(
            settings=forwarding_settings(raft, group.transport_config or TransportConfig()), tls=tls
        )
        self.route = LeaderRoute(raft, members, channels, lambda: raft.started().applied)
        self.changes = ForwardedChanges(raft, self.route)
        raft.changes = self.changes  # a cycle: the route to the leader needs the node whose changes take it
        guard = CallGuard(raft)
        cluster = ClusterService(guard, raft, self.route, members, check_operator)
        self.services: list[object] = [cluster, LeadershipService(guard, raft, self.route, members, check_operator)]
        if isinstance(raft.state_machine, KeyValueStore):
            self.services.append(
                KeyValueStoreService(guard, group.raft, raft.state_machine, self.route, check_operator)
            )

    def report(self, addresses: Mapping[NodeId, str], *, is_ready: bool) -> RaftReport | None:
        """Return the Raft part of the node's report."""
        return raft_report(self._group.node, addresses, catching_up=not is_ready)

    def degraded(self) -> list[str]:
        """Return a reason if the node is its group's only voter, although the program lists others."""
        own = self._topology.own
        others = [voter.key for voter in self._topology.voters if voter != own]
        if not (others and self._group.system.members() and self._group.system.voters == {str(own)}):
            return []
        names = ", ".join(others)
        remedy = f"It adds {names} once they all run with empty folders. Or add them with `orbit-net members add`"
        if len(self._group.system.members()) > 1:  # with a learner, the group no longer grows by itself
            remedy = f"Make {names} voters with `orbit-net members add`"
        risk = "it is the only voter of its Raft group, so one lost disk loses all data"
        return [f"{risk}. {remedy}, or drop them from voters"]

    def why_not_ready(self) -> str:
        """Return the reason why a node that is not ready is not."""
        raft = self._group.node
        members = self._group.system.members()
        if not members:
            return (
                "the node has an empty Raft log: it waits for all voters to found the group, for its leader, or to be "
                "added with `orbit-net members add`"
            )
        if str(raft.node_id) not in members:
            return "the node is not a member of the Raft group: stop it, or add it with `orbit-net members add`"
        if raft.position().is_learner:
            return "the node is a Raft learner: promote it with `orbit-net members add`"
        if raft.get_leader() is None:
            return "Raft has no known leader"
        return self._group.why_cut_off() or "Raft is catching up"
