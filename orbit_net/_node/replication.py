"""Connects a node's transactions to its Raft group."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._transports.transactions.behaviour import check_behaviour
from orbit_net._transports.transactions.coordinating.coordinator import engine_of
from orbit_net._transports.transactions.core.behaviours import Behaviours
from orbit_net._transports.transactions.node import TransactionNode
from orbit_net._transports.transactions.participating.host import log_failure
from orbit_net._transports.transactions.participating.participants import host_of
from orbit_net._transports.transactions.postgres.participant import PostgresParticipant
from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
from orbit_net._transports.transactions.replicated.attempts import GroupCoordinator
from orbit_net._transports.transactions.replicated.engine import GroupEngine
from orbit_net._transports.transactions.replicated.execution import Executor
from orbit_net._transports.transactions.replicated.placement import GroupPlacement
from orbit_net._transports.transactions.sending.grpc_transport import messenger_of
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._node.topology import Topology
    from orbit_net._transports.common.replication import Execute, Group
    from orbit_net._transports.transactions.behaviour import Behaviour
    from orbit_net._transports.transactions.claims.client import ClaimClient
    from orbit_net._transports.transactions.claims.service import ClaimService


class GroupTransactionNode(TransactionNode):
    """The two-phase commit components of a member of a Raft group."""

    _coordinator_class = GroupCoordinator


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


def executor_of(topology: Topology, participants: Mapping[str, Behaviour | PostgresParticipant]) -> Execute:
    """Return the function by which the node evaluates requests while it is the leader."""
    return Executor(str(topology.own), behaviours_of(topology, participants)).execute


class Replication:
    """Gives the coordinator of ``node`` the ``group``, with the replicated types among ``participants``."""

    def __init__(
        self,
        topology: Topology,
        participants: Mapping[str, Behaviour | PostgresParticipant],
        node: TransactionNode,
        group: Group,
        claims: ClaimService,
        client: ClaimClient,
    ) -> None:
        engine, messenger = engine_of(node.coordinator), messenger_of(node.sender)
        assert isinstance(engine, GroupEngine)
        assert messenger is not None
        actors = ReplicatedActors(group, behaviours_of(topology, participants))
        engine.join(actors)
        messenger.state_in_group = engine.state_in_group
        self.engine = engine
        host = host_of(node.participants)
        self.placement = GroupPlacement(
            actors, topology, topology.voters, client, claims.record, host, retired=topology.retired_types
        )
        claims.record.expect_in_group(topology.replicated_types)
        claims.replicated_types = topology.replicated_types
        claims.moving_types = lambda: self.placement.moving
