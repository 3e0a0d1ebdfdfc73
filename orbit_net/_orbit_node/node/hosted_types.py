"""The actor types that each node can take, for the decisions that concern a whole type and not one actor."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._transports.common.directory.placement import can_host
from orbit_net.model import AddressableReference, NoKey

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit_net._transports.common.directory.placement import Placement
    from orbit_net.model import NodeId, NodeInfo


def hosted_types(nodes: Collection[NodeInfo], placement: Placement | None) -> dict[NodeId, set[str]]:
    """Return the types of which each of a cluster's ``nodes`` accepts new actors."""
    hosted: dict[NodeId, set[str]] = {info.id: set() for info in nodes}
    for name in {name for info in nodes for name in info.capabilities.addressable_types}:
        reference = AddressableReference(name, NoKey())
        for info in _allowed(nodes, reference, placement):
            if can_host(info, reference):
                hosted[info.id].add(name)
    return hosted


def _allowed(
    nodes: Collection[NodeInfo], reference: AddressableReference, placement: Placement | None
) -> Collection[NodeInfo]:
    """Apply ``placement`` to an actor without a key. One that needs the key excludes no node from the whole type."""
    if placement is None:
        return nodes
    try:
        return [info for info in nodes if placement(reference, info)] or nodes
    except Exception:  # noqa: BLE001 - user code, whose errors surface when a real actor is placed
        return nodes
