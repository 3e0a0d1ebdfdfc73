"""What a method of an actor may know of the activation that it runs in."""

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
    """The actor that runs, and by what right; the same for its hooks, and for tasks that its methods have started.

    Example: a store that keeps the ``fence`` beside the state refuses an activation that others have replaced::

        fence = current_invocation().fence
        saved = await database.execute(
            "UPDATE accounts SET total = ?, fence = ? WHERE key = ? AND fence <= ?", total, fence, key, fence
        )
        if not saved:
            raise InvocationFailed("this account lives elsewhere by now")
    """

    __slots__ = ("_claim", "reference")

    def __init__(self, reference: AddressableReference, claim: ActorClaim | None) -> None:
        self.reference = reference
        self._claim = claim

    @property
    def fence(self) -> int:
        """A number that is larger in each activation of the actor than in all before, on whatever node.

        0 where the directory has no leases, so that nothing tells one activation from the next.
        """
        return 0 if self._claim is None else self._claim.fence

    @property
    def lost(self) -> bool:
        """Whether another node may run the actor by now, because this one has lost its lease."""
        return self._claim is not None and self._claim.incarnation.is_over(anyio.current_time())

    def __repr__(self) -> str:
        return f"<CurrentInvocation of {self.reference}, fence {self.fence}{', lost' if self.lost else ''}>"


def current_invocation() -> CurrentInvocation:
    """Return what the running method of an actor may know. Raises :class:`ConfigurationError` outside of actors."""
    waiting = calling.get()
    if waiting is None:
        raise ConfigurationError("current_invocation() is for the methods of actors, and for what they await")
    return CurrentInvocation(waiting.reference, waiting.claim)
