"""Keeps a node from starting if it may serve a renamed actor type from its initial state.

A rename looks like one type that has vanished and one that is new. If both are replicated, the group keeps the new one
closed. This check covers the cases in which one of them is hosted. It uses the node's record of hosts, and must run
before the node's claim adds the new type to that.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._transports.transactions.placement.retired import remedy_for_unlisted
from orbit_net._transports.transactions.postgres.participant import PostgresParticipant
from orbit_net._transports.transactions.storage.hosts import GROUP, Host, read_hosts
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._node.folder import DataFolder
    from orbit_net._node.topology import Topology


def check_not_renamed(topology: Topology, participants: Mapping[str, object], folder: DataFolder) -> None:
    """Raise :class:`ConfigurationError` for a new type beside one that is no longer listed. Blocks."""
    built_in = {name for name in topology.hosted_types if not isinstance(participants[name], PostgresParticipant)}
    if not built_in and not topology.replicated_types:
        return
    record = read_hosts(folder.transactions / "votes")
    recorded = {actor_type for host in record.values() for actor_type in host.types}
    new_hosted = built_in - recorded
    new_replicated = set(topology.replicated_types) - recorded

    former = record.get(str(topology.own), Host()).types
    if new_hosted and topology.is_voter:  # a restore records the group's types in every folder
        former |= record.get(GROUP, Host()).types
    vanished = former.difference(topology.hosts, topology.replicated_types, topology.retired_types)
    if vanished and (new := new_hosted | new_replicated):
        raise ConfigurationError(
            f"{topology.own} cannot start with the new actor type {min(new)!r}: {folder.path} was used with "
            f"{min(vanished)!r}, which now has no participant. {remedy_for_unlisted(vanished)}"
        )
