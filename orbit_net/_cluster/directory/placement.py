"""Actor placement by rendezvous hashing over the eligible nodes. It is deterministic, so all nodes agree."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import TYPE_CHECKING, TypeAlias

from orbit_net.model import AddressableReference, NodeInfo, NodeStatus

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit_net.model import NodeId


Placement: TypeAlias = Callable[[AddressableReference, NodeInfo], bool]
"""A predicate that decides whether a node may host an actor. It must not block, and must be the same on every node."""


def by_tags(required: Mapping[str, Mapping[str, str]]) -> Placement:
    """Return an actor placement policy that restricts actor types to the nodes with given tags.

    Example::

        StaticNodeResolver(nodes, placement=by_tags({"Report": {"disk": "fast"}}))
    """

    def allows(reference: AddressableReference, info: NodeInfo) -> bool:
        return info.capabilities.has_tags(required.get(reference.addressable_type, {}))

    return allows


def can_host(info: NodeInfo, reference: AddressableReference, placement: Placement | None = None) -> bool:
    """Return whether a node is eligible for a new activation of this actor."""
    capabilities = info.capabilities
    return (
        info.status is NodeStatus.ACTIVE
        and reference.addressable_type in capabilities.addressable_types
        and capabilities.max_addressables != 0
        and (placement is None or placement(reference, info))
    )


def choose(reference: AddressableReference, nodes: Iterable[NodeId]) -> NodeId | None:
    """Return the node for an actor by rendezvous hashing, or None if there are no nodes.

    Removing a node moves only its own actors, evenly to the rest (Thaler and Ravishankar, *Using name-based mappings to
    increase hit rates*, 1998).
    """
    # Include the key's type: the string "42" and the integer 42 are different actors.
    actor = f"{reference.addressable_type}\0{type(reference.key).__name__}\0{reference.key}"
    return max(nodes, key=lambda node: (_weight(f"{node}\0{actor}"), node), default=None)


def _weight(text: str) -> bytes:
    return blake2b(text.encode("utf-8", "surrogatepass"), digest_size=8).digest()
