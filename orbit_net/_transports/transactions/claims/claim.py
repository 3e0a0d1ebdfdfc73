"""A node's claim, and its conversion to and from protobuf."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit_net._base.log.escape import printable
from orbit_net._base.validation import instance, invalid_argument
from orbit_net.errors import DecodeError
from orbit_net.proto.orbit import embedded as proto

if TYPE_CHECKING:
    from collections.abc import Mapping

_HEX_DIGITS: Final = frozenset("0123456789abcdef")
_ID_DIGITS: Final = 16


@dataclass(frozen=True, slots=True)
class Claim:
    """The fields of ``claims.proto``. Nodes are named by the text of their IDs."""

    node: str
    hosts: Mapping[str, tuple[str, ...]]
    stored_types: frozenset[str] = frozenset()
    recorded_types: frozenset[str] = frozenset()
    log_id: int = 0
    folder: str = ""
    replaces: tuple[int, ...] = ()
    is_binding: bool = False
    is_starting: bool = False
    starts: tuple[int, ...] = ()
    steps: tuple[int, ...] = ()


def lost_ids(replaces: str | None) -> tuple[int, ...]:
    """Return the IDs in the argument. Peers know different ones if a replacement was itself lost before all had it."""
    instance("replaces", replaces, str)
    texts = (replaces or "").lower().replace(",", " ").split()
    if not all(_HEX_DIGITS.issuperset(text) and len(text) <= _ID_DIGITS for text in texts):
        raise invalid_argument("replaces", replaces, "the ID from the error that a start without it raises")
    return tuple(int(text, 16) for text in texts)


def claim_to_proto(claim: Claim, callee: str) -> proto.Claim:
    """Return the message of a claim to one peer."""
    placements = [
        proto.Placement(
            actor_type=actor_type,
            hosts=list(hosts),
            is_stored=actor_type in claim.stored_types,
            is_recorded=actor_type in claim.recorded_types,
        )
        for actor_type, hosts in claim.hosts.items()
    ]
    return proto.Claim(
        route=proto.Route(caller=claim.node, callee=callee),
        placements=placements,
        log_id=claim.log_id,
        folder=claim.folder,
        replaces=list(claim.replaces),
        is_binding=claim.is_binding,
        is_starting=claim.is_starting,
        starts=list(claim.starts),
        steps=list(claim.steps),
    )


def claim_from_proto(message: proto.Claim, node: str) -> Claim:
    """Return the claim of the caller ``node``. Raises :class:`DecodeError` for one that contradicts itself."""
    hosts = {each.actor_type: tuple(sorted(each.hosts)) for each in message.placements}
    stored_types = frozenset(each.actor_type for each in message.placements if each.is_stored)
    if any(not message.log_id or node not in hosts[actor_type] for actor_type in stored_types):
        raise DecodeError("a node that stores an actor type must be one of its hosts, and have a log_id")
    return Claim(
        node,
        hosts,
        stored_types,
        recorded_types=frozenset(each.actor_type for each in message.placements if each.is_recorded),
        log_id=message.log_id,
        folder=printable(message.folder),
        replaces=tuple(message.replaces),
        is_binding=message.is_binding,
        is_starting=message.is_starting,
        starts=tuple(message.starts),
        steps=tuple(message.steps),
    )
