"""An embedded node's two-phase commit."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._node.part import Part
from orbit_net._transports.transactions.behaviour import check_behaviour
from orbit_net._transports.transactions.claims.agreement import Agreement
from orbit_net._transports.transactions.core.behaviours import Behaviours
from orbit_net._transports.transactions.participating.host import log_failure
from orbit_net._transports.transactions.participating.participants import host_of
from orbit_net._transports.transactions.placement.hosts_resolver import FixedResolver, hosting_nodes
from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
from orbit_net.errors import ConfigurationError
from orbit_net.transactions import PostgresParticipant, TransactionNode

if TYPE_CHECKING:
    from orbit_net._node.arguments import NodeArguments
    from orbit_net._node.part import Supervisor
    from orbit_net._transports.common.replication import Group
    from orbit_net.transactions import Behaviour

_LOG_CHECK: Final = 0.25
"""Seconds between two checks whether the shared log is reachable, as between the attempts to reach it."""


class TransactionPart(Part):
    """The coordinator and the hosted participants, whose logs are in the node's folder or in its shared log.

    ``group`` has the replicated participants and the idempotency keys.
    """

    def __init__(self, arguments: NodeArguments, group: Group | None, supervisor: Supervisor) -> None:
        replicated = None if group is None else ReplicatedActors(group, replicated_behaviours(arguments))
        self.node = _new_node(arguments, replicated)
        agreement = host_of(self.node.participants).admission
        assert isinstance(agreement, Agreement)
        self.agreement = agreement
        self.services = [self.node.service]
        self.can_become_unready = arguments.shared_log is not None
        self._supervisor = supervisor

    async def open(self) -> None:
        """Recover the logs."""
        await self.node.open()

    def start(self, supervisor: Supervisor) -> None:
        """Stop the node if a log fails."""
        supervisor.start_vital(self.node.wait_stopped)

    async def wait_ready(self) -> None:
        """Wait until a shared log is reachable."""
        if self.can_become_unready:
            await self._wait_for_log(is_reachable=True)

    async def wait_unready(self) -> None:
        """Wait until the shared log is unreachable."""
        await self._wait_for_log(is_reachable=False)

    async def _wait_for_log(self, *, is_reachable: bool) -> None:
        while self.node.coordinator.serving is not is_reachable:
            self._supervisor.check_running()
            await anyio.sleep(_LOG_CHECK)

    async def advance(self) -> None:
        """Ask the peers to confirm a new folder."""
        await self.agreement.try_to_agree()

    async def aclose(self) -> None:
        """Close the logs."""
        await self.node.aclose()


def replicated_behaviours(arguments: NodeArguments) -> Behaviours:
    """Return the logic of the replicated types. Raises :class:`ConfigurationError`."""
    topology = arguments.topology
    by_type: dict[str, Behaviour] = {}
    for actor_type in topology.replicated_types:
        participant = arguments.served[actor_type]
        if isinstance(participant, PostgresParticipant):
            raise ConfigurationError(
                f"no node hosts {actor_type!r}, whose data is in a database: pass the same hosts to all nodes, as in "
                f"{ {actor_type: topology.own.key} }"
            )
        check_behaviour(participant)
        by_type[actor_type] = participant
    return Behaviours(by_type, log_failure, node=str(topology.own))


def _new_node(arguments: NodeArguments, replicated: ReplicatedActors | None) -> TransactionNode:
    topology = arguments.topology
    voters = sorted(topology.voters, key=lambda voter: voter != topology.own)
    nodes = hosting_nodes(topology.hosts, topology.addresses)
    resolver = FixedResolver(nodes, topology.why_no_host, voters, replicated)
    options: dict[str, Any] = {
        "security": arguments.security,
        "config": arguments.settings.transactions,
        "participant_config": arguments.settings.participants,
        "transport": arguments.settings.transport,
    }
    if arguments.folder is None:
        node = TransactionNode(topology.own, resolver, shared_log=arguments.shared_log, **options)
    else:
        directory = arguments.folder.transactions
        node = TransactionNode(topology.own, resolver, directory=directory, replaces=arguments.replaces, **options)
    for actor_type in topology.hosted_types:
        participant = arguments.served[actor_type]
        if arguments.folder is None and not isinstance(participant, PostgresParticipant):
            raise ConfigurationError(
                f"a node with shared_log cannot store the states of {actor_type!r}: make it a PostgresParticipant, "
                "or pass data= and run a single worker"
            )
        node.register(actor_type, participant)
    return node
