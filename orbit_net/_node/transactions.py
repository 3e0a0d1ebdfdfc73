"""Assembly of a node's two-phase commit components."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.validation import invalid_argument
from orbit_net._transports.transactions.claims.agreement import Agreement
from orbit_net._transports.transactions.coordinating.coordinator import engine_of
from orbit_net._transports.transactions.placement.hosts_resolver import resolver_of
from orbit_net.errors import ConfigurationError
from orbit_net.transactions import PostgresParticipant, TransactionNode

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._node.folder import DataFolder
    from orbit_net._node.topology import Topology
    from orbit_net._transports.transactions.claims.client import ClaimClient
    from orbit_net._transports.transactions.claims.service import ClaimService
    from orbit_net.security import ClusterSecurity
    from orbit_net.transactions import Behaviour

_HEX_DIGITS = frozenset("0123456789abcdef")
_LOG_ID_DIGITS = 16


def assemble_transactions(
    topology: Topology,
    storage: DataFolder | str,
    participants: Mapping[str, Behaviour | PostgresParticipant],
    *,
    security: ClusterSecurity | None,
    service: ClaimService,
    client: ClaimClient,
    replaces: str | None,
) -> tuple[TransactionNode, Agreement]:
    """Return the components of a node whose ``storage`` is a folder, or the connection string of a shared log."""
    resolver = resolver_of(topology.hosts, topology.addresses)
    if isinstance(storage, str):
        node = TransactionNode(topology.own, resolver, shared_log=storage, security=security)
        _tolerate_outage_at_start(node)
        folder = ""
    else:
        directory = storage.transactions
        node = TransactionNode(topology.own, resolver, directory=directory, security=security)
        folder = str(storage.path.absolute())
    for actor_type in topology.hosted_types:
        if not folder and not isinstance(participants[actor_type], PostgresParticipant):
            raise ConfigurationError(
                f"a node with shared_log cannot store the states of {actor_type!r}: make it a PostgresParticipant, "
                "or pass data= and run a single worker"
            )
        node.register(actor_type, participants[actor_type])
    lost_logs = _log_ids(replaces)
    return node, Agreement(topology, node, resolver, service=service, client=client, folder=folder, replaces=lost_logs)


def _tolerate_outage_at_start(node: TransactionNode) -> None:
    """uvicorn and gunicorn stop all workers if one fails to start."""
    from orbit_net._transports.transactions.replicas.coordinator import CoordinatorReplica  # noqa: PLC0415 - rarely used

    replica = engine_of(node.coordinator)
    assert isinstance(replica, CoordinatorReplica)
    replica.tolerate_outage_at_start()


def _log_ids(replaces: str | None) -> tuple[int, ...]:
    """Return the IDs in the argument. Peers know different ones if a replacement was itself lost before all had it."""
    texts = (replaces or "").lower().replace(",", " ").split()
    if not all(_HEX_DIGITS.issuperset(text) and len(text) <= _LOG_ID_DIGITS for text in texts):
        raise invalid_argument("replaces", replaces, "the ID from the error that a start without it raises")
    return tuple(int(text, 16) for text in texts)
