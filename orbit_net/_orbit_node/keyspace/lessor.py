"""Renews etcd leases and revokes expired ones while this node is the Raft leader (etcd's *lessor*)."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import Signal
from orbit_net._orbit_node.keyspace.core.commands import encode_request
from orbit_net._orbit_node.keyspace.core.lease_clock import LeaseClock
from orbit_net.errors import NotLeader, OrbitError
from orbit_net.proto.etcdserverpb import LeaseRevokeRequest

if TYPE_CHECKING:
    from orbit_net._orbit_node.keyspace.core.keyspace import Keyspace
    from orbit_net._transports.raft.node import RaftNode


_CONCURRENT_REVOCATIONS: Final = 100
"""Maximum leases that are revoked concurrently."""
_PAUSE: Final = 0.5
"""Seconds before a failed revocation is retried."""


class Lessor:
    """Tracks lease expiry on the leader, renews leases, and revokes the expired ones.

    As in etcd, a new leader restarts every lease with its full TTL. So a lease can last longer than its TTL, but never
    shorter.
    """

    def __init__(self, raft: RaftNode, keyspace: Keyspace) -> None:
        self._raft = raft
        self._keyspace = keyspace
        self._clock = LeaseClock()
        self._term: int | None = None  # the term in which the clock was started
        self._earlier = Signal()

    def update(self) -> None:
        """Signal that the leader may have changed. Does not block."""
        self._earlier.set()

    def on_lease(self, lease: int, seconds: int) -> None:
        """Start the timer of a granted lease, or with 0 seconds stop that of a revoked one."""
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
        """Return whether this node is the leader, and restart the clock if its term is new."""
        if not self._raft.is_leader():
            if self._term is not None:
                self._term, self._clock = None, LeaseClock()
            return False
        # Between two terms of this node, another leader may have renewed leases.
        term = self._raft.get_current_term()
        if term != self._term:
            now = anyio.current_time()
            leases = self._keyspace.leases.seconds.items()
            self._term, self._clock = term, LeaseClock((lease, now + seconds) for lease, seconds in leases)
        return True

    async def renew(self, lease: int) -> int:
        """Renew a lease and return its TTL, or 0 if it does not exist. Raises like ``read_index``."""
        # Count from before the quorum check, so that any newer leader's clock starts later.
        asked = anyio.current_time()
        await self._raft.read_index(forward=False)
        if not await self._is_alive(lease):
            return 0
        seconds = self._keyspace.leases.seconds[lease]
        self._clock.renew(lease, asked + seconds)
        return seconds

    async def remaining(self, lease: int) -> int | None:
        """Return a lease's remaining seconds, or None if it does not exist. Raises like ``read_index``."""
        await self._raft.read_index(forward=False)
        if not await self._is_alive(lease):
            return None
        return int(self._clock.remaining(lease, anyio.current_time()))

    async def _is_alive(self, lease: int) -> bool:
        if lease not in self._keyspace.leases.seconds:
            return False
        if not self._leads():
            raise NotLeader
        if lease in self._clock:
            return True
        # It has expired. Report that only once the revocation is committed.
        await self._revoke(lease)
        return False

    async def run(self) -> None:
        """Revoke expired leases until cancelled."""
        while True:
            due = None
            if self._leads():
                expired = self._clock.take_expired(anyio.current_time(), _CONCURRENT_REVOCATIONS)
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
            await self._raft.propose(encode_request(LeaseRevokeRequest(id=lease)), forward=False)
        except GRPCError:
            return  # already revoked

    def __repr__(self) -> str:
        return f"<Lessor in term {self._term}, {self._clock!r}>"
