"""The nodes and databases that have failed a Prepare, and the probes that show when they are back.

A transaction that needs one of them cannot commit. Each attempt would still make its healthy participants lock, vote
and sync, and would leave an Abort to be resent. So a repeated attempt first waits for a probe, which is a status query:
to the node's coordinator, or to an actor of the database. It takes no lock, and leaves nothing to undo.

- Only a probe that has started after an attempt can abort it. So no attempt is skipped that could have committed.
- All attempts that wait share one probe, so an outage costs the same however many calls it delays.
- A probe goes through the pool, where an open circuit breaker rejects it at no cost.
- If a probe is inconclusive or slow, the Prepare is sent.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

import anyio

from orbit_net._base.lru import BoundedDict
from orbit_net._cluster.transactions.core.messages import QueryStatus
from orbit_net._cluster.transactions.transport import coordinator_of
from orbit_net.errors import OrbitError, OrbitTimeout, RpcError, TransactionRefused
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit_net._cluster.transactions.sending.lookups import Owners, TimedLookup
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId

_PROBE_INTERVAL: Final = 0.05
"""Minimum seconds between two probes of one outage: little beside the pause between attempts, which is up to 0.5 s."""
_CHECK_TIMEOUT: Final = 1.0
"""Seconds for the lookups and probes of one attempt. A peer that is down usually fails them at once."""
_RETENTION: Final = 10.0
"""Seconds for which an outage is kept without new evidence. No call is still repeating its attempts then."""
_MAX_OUTAGES: Final = 1_024
"""Outages that are kept. An evicted one costs one more Prepare."""


class _Place(NamedTuple):
    """A node, or the database of one of its actor types. Without a node, it stands for the resolver."""

    node: NodeId | None
    actor_type: str | None = None


@dataclass(slots=True)
class _Outage:
    """``error`` is the result of the last probe that has ended, which started at ``probed_at``."""

    seen_at: float
    probed_at: float = -inf
    error: OrbitError | None = None
    probing: anyio.Lock = field(default_factory=anyio.Lock)


def is_unreachable(error: OrbitError) -> bool:
    """Return whether an error shows that a node is down, and not that it is slow, overloaded or refusing."""
    if isinstance(error, RpcError):
        return error.status is Status.UNAVAILABLE
    return error.retryable and not isinstance(error, (OrbitTimeout, TransactionRefused))


class Outages:
    """The outages that one sender knows of.

    ``query`` sends a probe once, within a timeout, and returns its error. ``has_stream`` returns whether a node has an
    open stream for batched messages, which works whatever the circuit breaker says.
    """

    def __init__(
        self,
        lookup: TimedLookup,
        query: Callable[[NodeId, AddressableReference, QueryStatus], Awaitable[OrbitError | None]],
        has_stream: Callable[[NodeId], bool],
    ) -> None:
        self._lookup = lookup
        self._query = query
        self._has_stream = has_stream
        self._known: BoundedDict[_Place, _Outage] = BoundedDict(_MAX_OUTAGES)

    def record(self, node: NodeId | None, actor_type: str | None = None) -> None:
        """Record that a node, or with ``actor_type`` a database of it, has failed a Prepare."""
        place, now = _Place(node, actor_type), anyio.current_time()
        self._known.setdefault(place, _Outage(now)).seen_at = now

    async def find(self, identity: TransactionId, actors: Sequence[AddressableReference]) -> str | None:
        """Return why a Prepare for one of the actors would fail, or None."""
        now = anyio.current_time()
        for place in [place for place, outage in self._known.items() if outage.seen_at + _RETENTION < now]:
            del self._known[place]
        if not self._known:
            return None
        reasons: list[str] = []

        async def check(owners: Owners) -> None:
            for actor, owner in zip(actors, owners, strict=True):
                if owner is not None and not reasons and (reason := await self._check(identity, actor, owner, now)):
                    reasons.append(reason)

        # Each attempt resolves again, since an actor or a node may come back in another place.
        with anyio.CancelScope(deadline=now + _CHECK_TIMEOUT) as limit:
            await self._lookup.with_owners(actors, limit.deadline, check)
        return reasons[0] if reasons else None

    async def _check(
        self, identity: TransactionId, actor: AddressableReference, owner: NodeId | OrbitError, since: float
    ) -> str | None:
        if isinstance(owner, OrbitError):
            if not is_unreachable(owner):
                return None
            self.record(None)
            return f"failed to reach {actor}: {owner}"
        if error := await self._probe(_Place(owner), coordinator_of(owner), identity, since):
            return f"failed to reach {actor}: {error}"
        if error := await self._probe(_Place(owner, actor.addressable_type), actor, identity, since):
            return f"{actor} cannot prepare: {error}"
        return None

    async def _probe(
        self, place: _Place, target: AddressableReference, identity: TransactionId, since: float
    ) -> OrbitError | None:
        """Return the error of a probe that has started after ``since``. None means that no outage is known."""
        outage = self._known.get(place)
        if outage is None:
            return None
        async with outage.probing:
            if outage.probed_at < since and self._known.get(place) is outage:
                await anyio.sleep_until(outage.probed_at + _PROBE_INTERVAL)
                began = anyio.current_time()
                outage.error = await self._failure(place, target, identity)
                outage.probed_at, outage.seen_at = began, anyio.current_time()
                if outage.error is None:
                    self._known.pop(place, None)
            return outage.error

    async def _failure(self, place: _Place, target: AddressableReference, identity: TransactionId) -> OrbitError | None:
        assert place.node is not None
        is_database = place.actor_type is not None
        if not is_database and self._has_stream(place.node):
            return None
        error = await self._query(place.node, target, QueryStatus(identity))
        if error is None:
            return None
        is_down = isinstance(error, TransactionRefused) and error.retryable if is_database else is_unreachable(error)
        return error if is_down else None

    def __repr__(self) -> str:
        return f"<Outages, {len(self._known)} known>"
