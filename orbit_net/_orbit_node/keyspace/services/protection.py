"""The rules of a node's ``directory.protected``, which keep clients of the key space from stopping the cluster.

With this setting, only the cluster's nodes may write the cluster's own keys or use the nodes' leases. Those keys and
leases are called *protected*.

A client's request is checked against these rules only once, by the node that receives it. That node forwards the
request under its own identity, so the Raft leader treats it as a node's request and does not check it again.

The check must work even on a node whose copy of the keys lags behind the leader's. So the rules avoid depending on
stored keys:

- A protected key is recognized by its prefix.
- A protected lease is recognized by its ID, which comes from a reserved range. So it is protected even before any key
  is attached to it.

One rule does use a stored key. While the protection is being turned on node by node, some nodes still have leases with
ordinary IDs. So a lease is also protected if a node's registration key is attached to it.

Only operators may compact the store and move the leader. Only members may send these requests:

- A put of a key under ``<directory.prefix>/``, or a deletion whose range includes such keys. That also holds within any
  branch of a transaction.
- Revoking or renewing a node's lease, or attaching a key to it.
- Granting a lease with a chosen ID from ``0x7fff000000000000`` up. The leases of members get these IDs.
- A put while the store is over three quarters of its quota. Others get etcd's "database space exceeded".

Other callers get PERMISSION_DENIED, which ``authorize`` cannot override.

The protection has these consequences:

- Joining the directory means writing a protected key. So a program that is not a member, such as an embedded
  ``ActorNode`` outside the Raft cluster, cannot join the directory.
- A node that has been removed from Raft may keep writing protected keys until it has left the directory. It needs those
  writes to hand over its actors.
- A client's request has lower limits on its size and cost than a member's request. Many concurrent requests from
  clients can still delay the nodes' own writes.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from orbit_net._operations.etcd.key_range import overlaps
from orbit_net._orbit_node.etcd.client import end_of
from orbit_net.server import current_call

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from grpclib.exceptions import GRPCError

    from orbit_net._orbit_node.keyspace.core.keyspace import Keyspace
    from orbit_net.net import Peer
    from orbit_net.proto.etcdserverpb import DeleteRangeRequest, PutRequest


_log: Final = logging.getLogger("orbit_net.security")

_LEASE_BITS: Final = 48
"""Random bits of a member's lease ID. A client that picks random IDs itself hits the range once in 32,768 grants."""
_FIRST_RESERVED: Final = 2**63 - 2**_LEASE_BITS
"""The reserved IDs are the largest. Those that the key space picks for clients end at 2**62."""
_CLIENT_SHARE: Final = 0.75
"""The part of the storage quota up to which clients may write. A node that cannot write cannot register."""


class Protection:
    """Checks the current call of the key space. Each check raises PERMISSION_DENIED.

    Args:
        keyspace: This node's state.
        prefix: The prefix of the cluster's own keys.
        nodes: The prefix of the nodes' registrations.
        is_member: Returns whether a peer is authenticated as a node of the cluster.
        is_operator: Returns whether a peer is a member, or on this node's machine.
        refusal: Logs the rejection of a peer, and returns the error for it.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        *,
        prefix: bytes,
        nodes: bytes,
        is_member: Callable[[Peer], bool],
        is_operator: Callable[[Peer], bool],
        refusal: Callable[[Peer, str], GRPCError],
    ) -> None:
        self._keyspace = keyspace
        self._prefix = prefix
        self._nodes = nodes
        self._is_member = is_member
        self._is_operator = is_operator
        self._refusal = refusal

    def check_put(self, request: PutRequest) -> None:
        """Check the key, and the lease that it is attached to."""
        self._check_keys(request.key, b"")
        self.check_lease(request.lease)

    def check_deletion(self, request: DeleteRangeRequest) -> None:
        """Check the whole range, whether or not it holds a key of the cluster now."""
        self._check_keys(request.key, request.range_end)

    def _check_keys(self, key: bytes, range_end: bytes) -> None:
        if overlaps(self._prefix, key, range_end) and not self.comes_from_member():
            raise self._denied(
                f"only the cluster's nodes may write the keys under {self._prefix.decode()}",
                "use other keys, or authenticate as a node",
            )

    def check_lease(self, lease: int) -> None:
        """Check a request that grants, renews or revokes a lease, or attaches a key to it. 0 stands for no lease."""
        if lease and not self.comes_from_member() and self._belongs_to_nodes(lease):
            raise self._denied(
                f"the lease {lease:x} is reserved for the cluster's nodes", "grant a lease without choosing its ID"
            )

    def warn_of_revocation(self, lease: int) -> None:
        """Log that a client revokes a node's lease. This is all that a node without ``directory.protected`` does."""
        if lease and self._is_registered(lease) and not self.comes_from_member():
            _log.warning(
                "the client %s is revoking a node's lease, which deactivates that node's actors: "
                "set directory.protected = true to prevent this",
                current_call().peer,
            )

    def _belongs_to_nodes(self, lease: int) -> bool:
        # While the protection is being turned on node by node, some leases still have ordinary IDs.
        return lease >= _FIRST_RESERVED or self._is_registered(lease)

    def _is_registered(self, lease: int) -> bool:
        registrations = self._keyspace.versions.range(self._nodes, end_of(self._nodes))
        return any(pair.lease == lease for pair in registrations)

    def reserved_lease(self, random: Random) -> int | None:
        """Return the ID for a member's new lease, or None if the caller is a client."""
        return _FIRST_RESERVED + random.getrandbits(_LEASE_BITS) if self.comes_from_member() else None

    def is_over_client_quota(self, max_size: int) -> bool:
        """Return whether the caller is a client, and the rest of the quota ``max_size`` is kept for the nodes."""
        return self._keyspace.versions.size > _CLIENT_SHARE * max_size and not self.comes_from_member()

    def check_operator(self, action: str) -> None:
        """Check a request that changes no key, but stops the nodes' own requests if it is repeated."""
        if not self._is_operator(current_call().peer):
            remedy = "use a node's certificate, or call 127.0.0.1 on a node that has security.trust_loopback"
            raise self._denied(f"only operators may {action}", remedy)

    def comes_from_member(self) -> bool:
        """Return whether the caller is authenticated as a node of the cluster."""
        return self._is_member(current_call().peer)

    def _denied(self, rule: str, remedy: str) -> GRPCError:
        reason = f"etcdserver: permission denied: {rule} (directory.protected); {remedy}"
        return self._refusal(current_call().peer, reason)
