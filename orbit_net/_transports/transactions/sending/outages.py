"""The nodes and databases that have failed a Prepare, and the probes that show when they are back.

A transaction that needs one of them cannot commit. Each attempt would still make its healthy participants lock, vote
and sync, and would leave an Abort to be resent. So a repeated attempt first waits for a probe, which is a status query:
to the node's coordinator, or to an actor of the database. It takes no lock, and leaves nothing to undo.

- Only a probe that fails after an attempt's start can abort it. So no attempt is skipped that could have committed.
- One task probes for all attempts that wait, so an outage costs the same however many calls it delays.
- A call that has been skipped may wait for the end of the outage, instead of trying again and again.
- A probe goes through the pool and is retried, as the Prepare would be. So it needs no other connection, and opens the
  circuit breaker no sooner. An open breaker rejects it at no cost.
- If a probe is inconclusive or slow, the Prepare is sent.
"""

from __future__ import annotations

from contextlib import contextmanager
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

import anyio

from orbit_net._base.aio.tasks import Signal, start_shared
from orbit_net._base.lru import BoundedDict
from orbit_net._transports.transactions.core.messages import QueryStatus
from orbit_net._transports.transactions.transport import coordinator_of
from orbit_net.errors import OrbitError, OrbitTimeout, RpcError, TransactionRefused
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Sequence

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._transports.transactions.sending.lookups import Owners, TimedLookup
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId

_PROBE_INTERVAL: Final = 0.1
"""Seconds between two probes of one outage: less than the usual pause between attempts, which is up to 0.5 s."""
_TIMEOUT: Final = 1.0
"""Seconds for a probe, and for all lookups and probes of one attempt. A peer that is down usually fails at once."""
_LOOKUP_INTERVAL: Final = 0.5
"""Seconds between the checks whether the actor of a waiting call has moved: the longest pause between attempts."""
_RETENTION: Final = 10.0
"""Seconds for which an outage is kept without new evidence. No call is still repeating its attempts then."""
_MAX_OUTAGES: Final = 1_024
"""Outages that are kept. An evicted one costs one more Prepare."""


class Obstacle(NamedTuple):
    """Why a Prepare would fail. ``wait``, if there is one, returns when that may have changed."""

    reason: str
    wait: Callable[[], Awaitable[None]] | None = None


class _Place(NamedTuple):
    """A node, or the database of one of its actor types. Without a node, it stands for the resolver."""

    node: NodeId | None
    actor_type: str | None = None


class _Outage:
    """The outage of one place.

    Attributes:
        error: The result of the last probe, which ended at ``probed_at``.
        probed: Set after each probe.
        ended: Set by the first probe that does not confirm the outage.
        waiting: The number of callers that need probes.
    """

    def __init__(self, place: _Place, now: float) -> None:
        self.place = place
        self.seen_at = now
        self.probed_at = -inf
        self.error: OrbitError | None = None
        self.probed = Signal()
        self.ended = anyio.Event()
        self.waiting = 0
        self.has_task = False


def is_unreachable(error: OrbitError) -> bool:
    """Return whether an error shows that a node is down, and not that it is slow, overloaded or refusing."""
    if isinstance(error, RpcError):
        return error.status is Status.UNAVAILABLE
    return error.retryable and not isinstance(error, (OrbitTimeout, TransactionRefused))


class Outages:
    """The outages that one sender knows of. Their probes run in ``tasks``.

    ``query`` sends a probe, and returns its error. ``has_stream`` returns whether a node has an open stream for
    batched messages, which works whatever the circuit breaker says.
    """

    def __init__(
        self,
        lookup: TimedLookup,
        tasks: TaskOwner,
        query: Callable[[NodeId, AddressableReference, QueryStatus], Awaitable[OrbitError | None]],
        has_stream: Callable[[NodeId], bool],
    ) -> None:
        self._lookup = lookup
        self._tasks = tasks
        self._query = query
        self._has_stream = has_stream
        self._known: BoundedDict[_Place, _Outage] = BoundedDict(_MAX_OUTAGES)

    def record(self, node: NodeId | None, actor_type: str | None = None) -> None:
        """Record that a node, or with ``actor_type`` a database of it, has failed a Prepare."""
        place, now = _Place(node, actor_type), anyio.current_time()
        if place not in self._known:
            self._known[place] = _Outage(place, now)
        self._known[place].seen_at = now

    # --- callers ---------------------------------------------------------------------------------

    async def find(self, identity: TransactionId, actors: Sequence[AddressableReference]) -> Obstacle | None:
        """Return why a Prepare for one of the actors would fail, or None."""
        now = anyio.current_time()
        for place in [place for place, outage in self._known.items() if outage.seen_at + _RETENTION < now]:
            del self._known[place]
        if not (self._known and self._tasks.running):
            return None
        found: list[Obstacle] = []

        async def check(owners: Owners) -> None:
            for actor, owner in zip(actors, owners, strict=True):
                if owner is not None and not found and (obstacle := await self._check(identity, actor, owner, now)):
                    found.append(obstacle)

        # Each attempt resolves again, since an actor may come back on another node.
        with anyio.CancelScope(deadline=now + _TIMEOUT) as limit:
            await self._lookup.with_owners(actors, limit.deadline, check)
        return found[0] if found else None

    async def _check(
        self, identity: TransactionId, actor: AddressableReference, owner: NodeId | OrbitError, since: float
    ) -> Obstacle | None:
        """Return what a probe reports for an actor's node or database, if it has ended after ``since``."""
        if isinstance(owner, OrbitError):
            if not is_unreachable(owner):
                return None
            self.record(None)
            return Obstacle(f"failed to reach {actor}: {owner}")
        for actor_type in (None, actor.addressable_type):
            outage = self._known.get(_Place(owner, actor_type))
            if outage is None:
                continue
            with self._probing(outage, actor, identity):
                while outage.probed_at < since and not outage.ended.is_set():
                    await outage.probed.wait()
            if outage.error is not None:
                failure = f"failed to reach {actor}" if actor_type is None else f"{actor} cannot prepare"
                return Obstacle(f"{failure}: {outage.error}", partial(self._wait, outage, actor, identity))
        return None

    async def _wait(self, outage: _Outage, actor: AddressableReference, identity: TransactionId) -> None:
        """Return when an outage has ended, or an actor is no longer known to be on its node."""
        with self._probing(outage, actor, identity):
            while await self._is_on(actor, outage.place.node):
                with anyio.move_on_after(_LOOKUP_INTERVAL):
                    await outage.ended.wait()
                    return

    async def _is_on(self, actor: AddressableReference, node: NodeId | None) -> bool:
        try:
            return node == (self._lookup.cached_owner(actor) or await self._lookup.resolve_addressable(actor))
        except OrbitError:
            return False

    # --- probes ----------------------------------------------------------------------------------

    @contextmanager
    def _probing(self, outage: _Outage, actor: AddressableReference, identity: TransactionId) -> Iterator[None]:
        """Have an outage probed during the block."""
        outage.waiting += 1
        try:
            if not outage.has_task and self._tasks.running:
                outage.has_task = True
                start_shared(self._tasks, self._keep_probing, outage, actor, QueryStatus(identity))
            yield
        finally:
            outage.waiting -= 1

    async def _keep_probing(self, outage: _Outage, actor: AddressableReference, query: QueryStatus) -> None:
        try:
            while outage.waiting and not outage.ended.is_set():
                began = anyio.current_time()
                outage.error = await self._probe(outage.place, actor, query)
                outage.probed_at = outage.seen_at = anyio.current_time()
                if outage.error is None:
                    outage.ended.set()
                    if self._known.get(outage.place) is outage:
                        del self._known[outage.place]
                outage.probed.set()
                await anyio.sleep_until(began + _PROBE_INTERVAL)
        finally:
            outage.has_task = False

    async def _probe(self, place: _Place, actor: AddressableReference, query: QueryStatus) -> OrbitError | None:
        """Return the error that confirms an outage, or None."""
        assert place.node is not None
        error = None
        with anyio.move_on_after(_TIMEOUT):  # the expiry of a call's own timeout would count against the breaker
            if place.actor_type is not None:
                error = await self._query(place.node, actor, query)
                return error if isinstance(error, TransactionRefused) and error.retryable else None
            if not self._has_stream(place.node):
                error = await self._query(place.node, coordinator_of(place.node), query)
        return error if error is not None and is_unreachable(error) else None

    def __repr__(self) -> str:
        return f"<Outages, {len(self._known)} known>"
