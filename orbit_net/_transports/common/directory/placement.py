"""Actor placement by rendezvous hashing over the eligible nodes. It is deterministic, so all nodes agree.

A new actor is placed on an active node that is not full. A node is full when its number of actors has reached its
``NodeCapabilities.max_addressables`` or its ``ActorSettings.max_actors``.

The ``placement`` of an ``OrbitNode``, or of an ``ActorNode``'s directory, is a function that takes an actor and a node,
and returns whether that node may host the actor. All nodes must use the same function. An ``OrbitNode`` also calls it
with ``NoKey()``, to find the peers that could take over a whole type. With ``by_tags``, a type name that no node hosts
logs a warning, once an actor of an unrestricted type is placed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from hashlib import blake2b
from types import FunctionType
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit_net._base.validation import invalid_argument
from orbit_net.model import AddressableReference, NodeInfo, NodeStatus

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit_net.model import NodeId


_log: Final = logging.getLogger("orbit_net.directory")
_UNCHECKED: Final = "_unchecked_types"
"""The attribute in which a function from :func:`by_tags` keeps its keys for :func:`check_type_names`."""

Placement: TypeAlias = Callable[[AddressableReference, NodeInfo], bool]
"""A predicate that decides whether a node may host an actor. It must not block, and must be the same on every node."""


def by_tags(required: Mapping[str, Mapping[str, str]]) -> Placement:
    """Return an actor placement policy that restricts actor types to the nodes with given tags.

    The keys are the names of actor types. A name that no node hosts logs a warning when the first actor of an
    unrestricted type is placed.

    Example::

        StaticNodeResolver(nodes, placement=by_tags({"Report": {"disk": "fast"}}))
    """
    keys: Iterable[object] = required if isinstance(required, dict) else ()  # a lazy mapping may not list its keys
    for key in keys:
        if not isinstance(key, str):
            raise invalid_argument("a key of by_tags()", key, "the name of an actor type, as a str")
        if not hasattr(required[key], "items"):
            raise invalid_argument(f"by_tags()[{key!r}]", required[key], "a mapping of tag names to values")

    def allows(reference: AddressableReference, info: NodeInfo) -> bool:
        return info.capabilities.has_tags(required.get(reference.addressable_type, {}))

    vars(allows)[_UNCHECKED] = set(keys)
    return allows


def check_type_names(placement: Placement | None, reference: AddressableReference, nodes: Iterable[NodeInfo]) -> None:
    """Warn once of each key of :func:`by_tags` that no node hosts, as the first actor without a rule is placed.

    A misspelt key does no harm before that, and at a node's start the hosts of a type may not have joined yet.
    """
    unchecked = vars(placement).get(_UNCHECKED) if isinstance(placement, FunctionType) else None
    if not unchecked or reference.addressable_type in unchecked:
        return
    hosted = {name for info in nodes for name in info.capabilities.addressable_types}
    if reference.addressable_type in hosted:
        for name in sorted(unchecked - hosted):
            _log.warning("by_tags() names the actor type %r, which no known node hosts: check its spelling", name)
        unchecked.clear()


def can_host(info: NodeInfo, reference: AddressableReference, placement: Placement | None = None) -> bool:
    """Return whether a node is eligible for a new activation of this actor."""
    capabilities = info.capabilities
    return (
        info.status is NodeStatus.ACTIVE
        and reference.addressable_type in capabilities.addressable_types
        and capabilities.max_addressables != 0
        and (placement is None or placement(reference, info))
    )


NO_WAIT: Final = "; this node is draining, and does not wait for a host"
"""The end of the message of :func:`why_no_host` on such a node."""


def why_no_host(reference: AddressableReference, nodes: Iterable[NodeInfo]) -> str:
    """Return the error message for an actor for which none of ``nodes`` is eligible."""
    text = f"no active node hosts the actor type of {reference}"
    hosts = [info for info in nodes if reference.addressable_type in info.capabilities.addressable_types]
    if not hosts:
        return (
            f"{text}: check its spelling, and that a running node has registered its class, lists it in "
            "NodeCapabilities.addressable_types, or has it in participants or hosts"
        )
    if any(can_host(info, reference) for info in hosts):
        return f"{text}, except those that placement= excludes: check it and the nodes' tags"
    return text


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
