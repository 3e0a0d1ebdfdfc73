"""The replicated table of etcd leases and their attached keys."""

from __future__ import annotations

import heapq
from typing import TYPE_CHECKING

from grpclib.exceptions import GRPCError

from orbit_net._operations.etcd.errors import LEASE_EXISTS, LEASE_NOT_FOUND
from orbit_net._orbit_node.keyspace.core.mvcc import STEP

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator

    from orbit_net.proto.mvccpb import KeyValue


class Leases:
    """The TTL and the keys of each lease. Expiry times are not replicated: only the leader tracks them."""

    def __init__(self) -> None:
        self.seconds: dict[int, int] = {}
        """The TTL of each lease in seconds."""
        self._keys: dict[int, set[bytes]] = {}

    def grant(self, lease: int, seconds: int) -> None:
        """Create a lease. Raises :class:`GRPCError` if the ID is in use."""
        if lease in self.seconds:
            raise GRPCError(*LEASE_EXISTS)
        self.seconds[lease] = seconds

    def revoke(self, lease: int) -> None:
        """Delete a lease whose keys have been deleted."""
        del self.seconds[lease]

    def check(self, lease: int) -> None:
        """Raise :class:`GRPCError` if the lease does not exist. ID 0 means no lease and is always valid."""
        if lease and lease not in self.seconds:
            raise GRPCError(*LEASE_NOT_FOUND)

    def keys(self, lease: int) -> Iterable[bytes]:
        """Return a lease's keys, sorted so that every node deletes them in the same order."""
        return sorted(self._keys.get(lease, ()))

    def sort_keys(self, lease: int) -> Generator[int, None, Iterator[bytes]]:
        """Return the same as :meth:`keys`, sorting in steps. Yields the number of keys of each step."""
        keys, runs = list(self._keys.get(lease, ())), []
        for start in range(0, len(keys), STEP):
            runs.append(sorted(keys[start : start + STEP]))
            yield len(runs[-1])
        return heapq.merge(*runs)

    def move(self, before: KeyValue | None, after: KeyValue) -> None:
        """Move a changed key from its old lease to its new one."""
        former = 0 if before is None else before.lease
        if former == after.lease:
            return
        if before is not None:
            self.detach(before)
        if after.lease:
            self._keys.setdefault(after.lease, set()).add(after.key)

    def detach(self, pair: KeyValue) -> None:
        """Detach a key from its lease, if it has one."""
        if pair.lease:
            keys = self._keys[pair.lease]
            keys.discard(pair.key)
            if not keys:
                del self._keys[pair.lease]

    def __repr__(self) -> str:
        return f"<Leases: {len(self.seconds)}, {len(self._keys)} with keys>"
