"""The Raft part of a node's status report."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._transports.group.client import SystemClient
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.node import RaftMemberReport, RaftReport
from orbit_net.raft import Role

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._transports.raft.node import RaftNode

_ROLES: Final = {"pre-candidate": "candidate"}


def raft_report(raft: RaftNode, addresses: Mapping[NodeId, str], *, catching_up: bool) -> RaftReport | None:
    """Return the role, the indexes and the members, or None before Raft has started."""
    try:
        status = raft.status()
    except ConfigurationError:  # Raft has not loaded its log yet
        return None
    own, membership = str(raft.node_id), status.membership
    role = "learner" if own in membership.learners else status.role.value
    matches = {**status.matches, own: status.last_index} if status.role is Role.LEADER else {}
    return RaftReport(
        role=_ROLES.get(role, role),
        term=status.term,
        leader="" if status.leader is None else NodeId.parse(status.leader).key,
        last_index=status.last_index,
        commit_index=status.commit,
        applied_index=status.applied,
        catching_up=catching_up,
        idempotency_keys=len(raft.system.receipts.by_name),
        key_retention=int(SystemClient(raft).retention()),
        members=[
            RaftMemberReport(
                node_id=NodeId.parse(name).key,
                votes=name in membership.voters,
                match_index=matches.get(name, 0),
                address=addresses.get(NodeId.parse(name), ""),
            )
            for name in sorted(membership.members)
        ],
    )
