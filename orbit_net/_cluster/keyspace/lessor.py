"""The leader's clock: leases run out when it says so."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import Signal
from orbit_net._cluster.keyspace.core.commands import encode_request
from orbit_net._cluster.keyspace.core.lease_clock import LeaseClock
from orbit_net.errors import NotLeader, OrbitError
from orbit_net.proto.etcdserverpb import LeaseRevokeRequest

if TYPE_CHECKING:
    from orbit_net._cluster.keyspace.core.keyspace import Keyspace
    from orbit_net.raft import RaftConsensus


_AT_ONCE: Final = 100
"""Leases that are ended at the same time."""
_PAUSE: Final = 0.5
"""Seconds until a lease is ended that could not be."""


class Lessor:
    """Renews leases, and ends those that have run out, while this node leads.

    A new leader cannot know how much was left of each: all have their whole time again, as in etcd. So a lease may live
    longer than it was promised to, and never shorter.
    """

    def __init__(self, consensus: RaftConsensus, keyspace: Keyspace) -> None:
        self._consensus = consensus
        self._keyspace = keyspace
        self._clock = LeaseClock()
        self._term: int | None = None  # in which the clock was started
        self._earlier = Signal()

    def update(self) -> None:
        """Take notice that there may be another leader. Does not block."""
        self._earlier.set()

    def on_lease(self, lease: int, seconds: int) -> None:
        """A lease was granted for so many seconds, or, with 0, has ended."""
        if not self._leads():
            return
        if not seconds:
            self._clock.remove(lease)
            return
        end, due = anyio.current_time() + seconds, self._clock.next_end()
        self._clock.add(lease, end)
        if due is None or end < due:
            self._earlier.set()

    def _leads(self) -> bool:
        """Whether this node leads; the clock is that of its present term then."""
        if not self._consensus.is_leader():
            if self._term is not None:
                self._term, self._clock = None, LeaseClock()
            return False
        # Between two of its terms another one may have led, and renewed what has run out by the old clock.
        term = self._consensus.get_current_term()
        if term != self._term:
            now = anyio.current_time()
            leases = self._keyspace.leases.seconds.items()
            self._term, self._clock = term, LeaseClock((lease, now + seconds) for lease, seconds in leases)
        return True

    async def renew(self, lease: int) -> int:
        """Give a lease its whole time again, and return that in seconds; 0 if there is none. Raises as a read does."""
        # From before the others were asked: if one of them leads by now, its clock began later.
        asked = anyio.current_time()
        await self._consensus.read_index()
        if not await self._lives(lease):
            return 0
        seconds = self._keyspace.leases.seconds[lease]
        self._clock.renew(lease, asked + seconds)
        return seconds

    async def remaining(self, lease: int) -> int | None:
        """Return the seconds that a lease has left, None if there is no such lease. Raises as a read does."""
        await self._consensus.read_index()
        if not await self._lives(lease):
            return None
        return int(self._clock.remaining(lease, anyio.current_time()))

    async def _lives(self, lease: int) -> bool:
        if lease not in self._keyspace.leases.seconds:
            return False
        if not self._leads():
            raise NotLeader
        if lease in self._clock:
            return True
        # It has run out, and is being ended: the client is to hear that when it is so.
        await self._revoke(lease)
        return False

    async def run(self) -> None:
        """End what has run out, until cancelled."""
        while True:
            due = None
            if self._leads():
                expired = self._clock.take_expired(anyio.current_time(), _AT_ONCE)
                if expired:
                    await gather(self._end, [(lease,) for lease in expired])
                    continue
                due = self._clock.next_end()
            with anyio.move_on_at(math.inf if due is None else due):
                await self._earlier.wait()

    async def _end(self, lease: int) -> None:
        try:
            await self._revoke(lease)
        except OrbitError:
            if self._leads() and lease in self._keyspace.leases.seconds and lease not in self._clock:
                self._clock.add(lease, anyio.current_time() + _PAUSE)

    async def _revoke(self, lease: int) -> None:
        try:
            await self._consensus.propose(encode_request(LeaseRevokeRequest(id=lease)))
        except GRPCError:
            return  # it has ended already

    def __repr__(self) -> str:
        return f"<Lessor in term {self._term}, {self._clock!r}>"
