"""Assembly of a node's two-phase commit components."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._transports.transactions.claims.agreement import Agreement
from orbit_net._transports.transactions.coordinating.coordinator import engine_of
from orbit_net._transports.transactions.participating.participants import host_of
from orbit_net._transports.transactions.placement.hosts_resolver import resolver_of
from orbit_net._transports.transactions.sending.grpc_transport import messenger_of
from orbit_net.errors import ConfigurationError
from orbit_net.transactions import PostgresParticipant, TransactionNode

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._node.folder import DataFolder
    from orbit_net._node.settings import PartSettings
    from orbit_net._node.topology import Topology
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
    has_group: bool,
) -> tuple[TransactionNode, Agreement]:
    """Return the components of a node whose ``storage`` is a folder, or the connection string of a shared log."""
    resolver = resolver_of(topology.hosts, topology.addresses, topology.why_no_host)
    options: dict[str, Any] = {
        "security": security,
        "config": settings.transactions,
        "participant_config": settings.participants,
        "transport": settings.transport,
    }
    if isinstance(storage, str):
        node = TransactionNode(topology.own, resolver, shared_log=storage, **options)
        _tolerate_outage_at_start(node)
    else:
        node_class = _group_node_class() if has_group else TransactionNode
        node = node_class(topology.own, resolver, directory=storage.transactions, replaces=replaces, **options)
    messenger = messenger_of(node.sender)
    assert messenger is not None
    messenger.voters = sorted(topology.voters, key=lambda voter: voter != topology.own)
    for actor_type in topology.hosted_types:
        if isinstance(storage, str) and not isinstance(participants[actor_type], PostgresParticipant):
            raise ConfigurationError(
                f"a node with shared_log cannot store the states of {actor_type!r}: make it a PostgresParticipant, "
                "or pass data= and run a single worker"
            )
        node.register(actor_type, participants[actor_type])
    agreement = host_of(node.participants).admission
    assert isinstance(agreement, Agreement)
    if not isinstance(storage, str):  # a backup reaches only one of the workers of a shared log
        engine_of(node.coordinator).before_begin = agreement.pause.wait_resumed
    return node, agreement


def _group_node_class() -> type[TransactionNode]:
    from orbit_net._node.replication import GroupTransactionNode  # noqa: PLC0415 - only if used

    return GroupTransactionNode


def _tolerate_outage_at_start(node: TransactionNode) -> None:
    """uvicorn and gunicorn stop all workers if one fails to start."""
    from orbit_net._transports.transactions.replicas.coordinator import CoordinatorReplica  # noqa: PLC0415 - rarely used

    replica = engine_of(node.coordinator)
    assert isinstance(replica, CoordinatorReplica)
    replica.tolerate_outage_at_start()
