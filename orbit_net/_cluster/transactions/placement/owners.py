"""Resolver lookups for stored states, whose keys are text and so may stand for several keys of the program."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

import anyio

from orbit_net._base.aio.user_errors import reraise_for_caller
from orbit_net._cluster.model.key import forms_of
from orbit_net.errors import AddressableNotFound, ClusterError, OrbitError
from orbit_net.model import AddressableReference, NodeId

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net.directory import NodeResolver


Subject = TypeVar("Subject")

_TIMEOUT: Final = 30.0
"""Seconds for one lookup, as for the lookup of a message without a timeout."""
LOOKUPS_PER_TURN: Final = 32
"""States to look up before other tasks run. A static resolver never waits, and needs about a millisecond for these."""


def forms(actor: AddressableReference) -> list[AddressableReference]:
    """Return every reference by which a program can reach the state of ``actor``."""
    return [AddressableReference(actor.addressable_type, key) for key in forms_of(str(actor.key))]


async def owner_of(resolver: NodeResolver, actor: AddressableReference) -> NodeId | None:
    """Return an actor's node, or None if it has none. Raises :class:`ClusterError` in an outage of the resolver."""
    owner = await _look_up(resolver.resolve_addressable, actor)
    return owner if isinstance(owner, NodeId) else None


async def is_listed(resolver: NodeResolver, node: NodeId) -> bool:
    """Return whether the resolver has a node's address. Raises :class:`ClusterError` in an outage of the resolver."""
    return await _look_up(resolver.resolve_node, node) is not None


async def _look_up(query: Callable[[Subject], Awaitable[object]], subject: Subject) -> object:
    """Return a lookup's result or None. Nothing is logged: a resolver may support only its program's type of key."""
    try:
        with anyio.fail_after(_TIMEOUT):
            return await query(subject)
    except AddressableNotFound:
        return None
    except BaseException as error:
        reraise_for_caller(error)
        if isinstance(error, OSError) or (isinstance(error, OrbitError) and error.retryable):
            raise ClusterError(f"the resolver failed to look up {subject}: {type(error).__name__}") from error
        return None
