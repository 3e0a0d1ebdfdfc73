"""Resolver lookups for stored states, whose keys are text and so may stand for several keys of the program."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.user_errors import reraise_for_caller
from orbit_net._transports.common.model.key import forms_of
from orbit_net.errors import AddressableNotFound, ClusterError, OrbitError
from orbit_net.model import AddressableReference, NodeId

if TYPE_CHECKING:
    from orbit_net._transports.common.directory.resolver import NodeResolver


_TIMEOUT: Final = 30.0
"""Seconds for one lookup, as for the lookup of a message without a timeout."""
LOOKUPS_PER_TURN: Final = 32
"""States to look up before other tasks run. A static resolver never waits, and needs about a millisecond for these."""


def forms(actor: AddressableReference) -> list[AddressableReference]:
    """Return every reference by which a program can reach the state of ``actor``."""
    return [AddressableReference(actor.addressable_type, key) for key in forms_of(str(actor.key))]


async def owner_of(resolver: NodeResolver, actor: AddressableReference) -> NodeId | None:
    """Return an actor's node, or None if it has none. Raises :class:`ClusterError` in an outage of the resolver.

    Nothing is logged: a resolver may support only its program's type of key.
    """
    try:
        with anyio.fail_after(_TIMEOUT):
            owner: object = await resolver.resolve_addressable(actor)
    except AddressableNotFound:
        return None
    except BaseException as error:
        reraise_for_caller(error)
        if isinstance(error, OSError) or (isinstance(error, OrbitError) and error.retryable):
            raise ClusterError(f"the resolver failed to look up {actor}: {type(error).__name__}") from error
        return None
    return owner if isinstance(owner, NodeId) else None
