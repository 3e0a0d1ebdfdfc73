"""Connects a node's transactions to its Raft group."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._transports.transactions.behaviour import check_behaviour
from orbit_net._transports.transactions.claims.group_placement import GroupPlacement
from orbit_net._transports.transactions.coordinating.coordinator import engine_of
from orbit_net._transports.transactions.core.behaviours import Behaviours
from orbit_net._transports.transactions.participating.host import log_failure
from orbit_net._transports.transactions.participating.participants import host_of
from orbit_net._transports.transactions.postgres.participant import PostgresParticipant
from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
from orbit_net._transports.transactions.replicated.execution import Executor
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._node.topology import Topology
    from orbit_net._transports.common.replication import Group, Routes
    from orbit_net._transports.transactions.behaviour import Behaviour
    from orbit_net._transports.transactions.claims.client import ClaimClient
    from orbit_net._transports.transactions.claims.record import ClaimRecord
    from orbit_net._transports.transactions.node import TransactionNode


def behaviours_of(topology: Topology, participants: Mapping[str, Behaviour | PostgresParticipant]) -> Behaviours:
    """Return the logic of the replicated types. Raises :class:`ConfigurationError`."""
    by_type: dict[str, Behaviour] = {}
    for actor_type in topology.replicated_types:
        participant = participants[actor_type]
        if isinstance(participant, PostgresParticipant):
            raise ConfigurationError(
                f"no node hosts {actor_type!r}, whose data is in a database: pass the same hosts to all nodes, as in "
                f"{ {actor_type: topology.own.key} }"
            )
        check_behaviour(participant)
        by_type[actor_type] = participant
    return Behaviours(by_type, log_failure, node=str(topology.own))


def routes_of(topology: Topology, participants: Mapping[str, Behaviour | PostgresParticipant]) -> Routes:
    """Return the routes by which the node evaluates requests while it is the leader."""
    return Executor(str(topology.own), behaviours_of(topology, participants)).routes()


def replicated_actors(
    topology: Topology, participants: Mapping[str, Behaviour | PostgresParticipant], group: Group
) -> ReplicatedActors:
    """Return the actors of the replicated types among ``participants``."""
    return ReplicatedActors(group, behaviours_of(topology, participants))


class Replication:
    """The parts of a member whose ``node`` has replicated actors, and that need a task each."""

    def __init__(self, topology: Topology, node: TransactionNode, record: ClaimRecord, client: ClaimClient) -> None:
        decisions = engine_of(node.coordinator).group
        assert decisions is not None
        self.decisions = decisions
        host = host_of(node.participants)
        self.placement = GroupPlacement(
            decisions.actors, topology, topology.voters, client, record, host, retired=topology.retired_types
        )
