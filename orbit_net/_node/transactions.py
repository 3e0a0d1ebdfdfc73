"""Assembly of a node's two-phase commit components."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._transports.transactions.claims.agreement import Agreement
from orbit_net._transports.transactions.participating.participants import host_of
from orbit_net._transports.transactions.placement.hosts_resolver import FixedResolver, hosting_nodes
from orbit_net.errors import ConfigurationError
from orbit_net.transactions import PostgresParticipant, TransactionNode

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._node.folder import DataFolder
    from orbit_net._node.settings import PartSettings
    from orbit_net._node.topology import Topology
    from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
    from orbit_net.security import ClusterSecurity
    from orbit_net.transactions import Behaviour


def assemble_transactions(
    topology: Topology,
    storage: DataFolder | str,
    participants: Mapping[str, Behaviour | PostgresParticipant],
    settings: PartSettings,
    *,
    security: ClusterSecurity | None,
    replaces: str | None,
    replicated: ReplicatedActors | None,
) -> tuple[TransactionNode, Agreement]:
    """Return the components of a node whose ``storage`` is a folder, or the connection string of a shared log."""
    voters = sorted(topology.voters, key=lambda voter: voter != topology.own)
    nodes = hosting_nodes(topology.hosts, topology.addresses)
    resolver = FixedResolver(nodes, topology.why_no_host, voters, replicated)
    options: dict[str, Any] = {
        "security": security,
        "config": settings.transactions,
        "participant_config": settings.participants,
        "transport": settings.transport,
    }
    if isinstance(storage, str):
        node = TransactionNode(topology.own, resolver, shared_log=storage, **options)
    else:
        node = TransactionNode(topology.own, resolver, directory=storage.transactions, replaces=replaces, **options)
    for actor_type in topology.hosted_types:
        if isinstance(storage, str) and not isinstance(participants[actor_type], PostgresParticipant):
            raise ConfigurationError(
                f"a node with shared_log cannot store the states of {actor_type!r}: make it a PostgresParticipant, "
                "or pass data= and run a single worker"
            )
        node.register(actor_type, participants[actor_type])
    agreement = host_of(node.participants).admission
    assert isinstance(agreement, Agreement)
    return node, agreement
