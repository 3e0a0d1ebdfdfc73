"""The context that a running actor method can query: the actor's identity and its fencing token."""

from __future__ import annotations

from typing import TYPE_CHECKING

import anyio

from orbit_net._base.public import set_module
from orbit_net._cluster.actors.chain import calling
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from orbit_net.directory import ActorClaim
    from orbit_net.model import AddressableReference


@set_module("orbit_net.messaging")
class CurrentInvocation:
    """The context of the running actor. It is the same in its hooks and in tasks that its methods start.

    Example: a store that keeps the ``fence`` with the state rejects writes from a superseded activation::

        fence = current_invocation().fence
        saved = await database.execute(
            "UPDATE accounts SET total = ?, fence = ? WHERE key = ? AND fence <= ?", total, fence, key, fence
        )
        if not saved:
            raise InvocationFailed("this account has moved to another node")
    """

    __slots__ = ("_claim", "reference")

    def __init__(self, reference: AddressableReference, claim: ActorClaim | None) -> None:
        self.reference = reference
        self._claim = claim

    @property
    def fence(self) -> int:
        """The fencing token, which is greater in each activation of the actor than in all earlier ones, on any node.

        It is 0 if the directory has no leases.
        """
        return 0 if self._claim is None else self._claim.fence

    @property
    def lost(self) -> bool:
        """Whether this node has lost its cluster membership lease, so that another node may run the same actor."""
        return self._claim is not None and self._claim.incarnation.is_over(anyio.current_time())

    def __repr__(self) -> str:
        return f"<CurrentInvocation of {self.reference}, fence {self.fence}{', lost' if self.lost else ''}>"


def current_invocation() -> CurrentInvocation:
    """Return the context of the running actor. Raises :class:`ConfigurationError` outside an actor."""
    waiting = calling.get()
    if waiting is None:
        raise ConfigurationError("current_invocation() can be called only inside an actor's methods and hooks")
    return CurrentInvocation(waiting.reference, waiting.claim)
