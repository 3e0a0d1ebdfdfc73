"""Resolver lookups for transaction messages, which end at the deadline of their message."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, TypeAlias

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.gather import drain
from orbit_net._base.aio.tasks import Signal
from orbit_net._transports.common.directory.lookup import Lookup, check_lookup, checked_answer
from orbit_net.errors import OrbitError, RpcError
from orbit_net.model import NodeId
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit_net.errors import ClusterError
    from orbit_net.model import AddressableReference


Owners: TypeAlias = "list[NodeId | OrbitError | None]"
"""For each actor of a broadcast: its node, the error of its lookup, or None if it is not part of this batch."""


def lookup_timed_out(about: object) -> RpcError:
    """Return the error for a lookup that the resolver did not finish in time."""
    return RpcError(Status.DEADLINE_EXCEEDED, f"timed out waiting for the resolver to find {about}")


class TimedLookup(Lookup):
    """A :class:`Lookup` with deadlines, for which a resolver's :class:`OSError` is a retryable outage."""

    __slots__ = ()

    def _failure(self, error: BaseException, about: object) -> ClusterError:
        failure = super()._failure(error, about)
        failure.retryable = isinstance(error, OSError)
        return failure

    async def address_of(self, node: NodeId, deadline: float) -> str:
        """Return the target of a node. Raises :class:`OrbitError`."""
        with anyio.CancelScope(deadline=deadline):
            return await self.resolve_node(node)
        raise lookup_timed_out(node)

    async def locate(self, actor: AddressableReference, deadline: float) -> tuple[NodeId, str]:
        """Return an actor's node and that node's target. Raises :class:`OrbitError`."""
        with anyio.CancelScope(deadline=deadline):
            node = await self.resolve_addressable(actor)
            return node, await self.resolve_node(node)
        raise lookup_timed_out(actor)

    async def with_owners(
        self, actors: Sequence[AddressableReference], deadline: float, send: Callable[[Owners], Awaitable[None]]
    ) -> None:
        """Resolve actors concurrently, and await ``send`` with the results. Each actor is in exactly one batch.

        There is usually one batch. If lookups are still running after half of the time, the finished ones form a batch,
        so that a lookup that hangs fails only its own actor.
        """
        owners: Owners = [None] * len(actors)
        unknown: Sequence[int] = range(len(actors))
        if self._caches:
            owners = list(map(self.cached_owner, actors))
            unknown = [index for index, owner in enumerate(owners) if owner is None]
        if not unknown:
            await send(owners)
            return
        # The extra item makes drain() start a task for the finished lookups, even if only the last lookup waits.
        queue: deque[int | None] = deque(unknown if len(actors) == 1 else [*unknown, None])
        halfway = (current_backend().clock() + deadline) / 2
        unresolved = len(unknown)
        unresolved_at_last_batch = len(actors)
        all_resolved = Signal()

        async def resolve() -> None:
            nonlocal unresolved
            query = self._owner_query()
            with anyio.CancelScope(deadline=deadline):
                while queue and (index := queue.popleft()) is not None:
                    result: NodeId | OrbitError | None = None
                    # Hot path: this is _ask(), whose coroutine would cost more than a resolver that has the answer.
                    try:
                        pending = query(actors[index])
                        try:
                            owner = await pending
                        except TypeError:
                            check_lookup(query, pending)
                            raise
                        result = owner if type(owner) is NodeId else checked_answer(owner, NodeId)
                    except OrbitError as error:
                        result = error
                    except BaseException as error:  # noqa: BLE001 - a resolver may be a user's
                        self._log_failure(error, actors[index])
                        result = self._failure(error, actors[index])
                        result.__cause__ = error
                    finally:
                        owners[index] = lookup_timed_out(actors[index]) if result is None else result
                        unresolved -= 1

        async def resolve_and_send() -> None:
            nonlocal owners, unresolved_at_last_batch
            while queue:
                await resolve()
            if unresolved:
                with anyio.CancelScope(deadline=halfway):
                    await all_resolved.wait()
            else:
                all_resolved.set()
            if unresolved < unresolved_at_last_batch:
                unresolved_at_last_batch = unresolved
                batch = owners
                owners = [None] * len(actors)
                await send(batch)

        await drain(resolve_and_send, queue)
