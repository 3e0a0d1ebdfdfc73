"""Checks which keys each call of the etcd-compatible API may use."""

from __future__ import annotations

from typing import TYPE_CHECKING

from grpclib.exceptions import GRPCError

from orbit_net._operations.etcd.guard import CallGuard, GuardedService
from orbit_net._operations.etcd.key_range import overlaps
from orbit_net._transports.common.auth.member_gate import operator_requirement
from orbit_net.server import current_call
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._orbit_node.keyspace.services.protection import Protection
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.net import Peer
    from orbit_net.proto.etcdserverpb import TxnRequest


class Guard(CallGuard):
    """Also checks which keys a call may use.

    Args:
        raft: The node whose key space it guards.
        cluster_prefix: The prefix of the cluster's own keys, on an ``OrbitNode``.
        protection: The further checks of writes, on a node with ``directory.protected``.
        before_revoke: Called with the lease that the current call is about to revoke.
    """

    def __init__(
        self,
        raft: RaftNode,
        *,
        cluster_prefix: bytes | None = None,
        protection: Protection | None = None,
        before_revoke: Callable[[int], None] | None = None,
    ) -> None:
        super().__init__(raft)
        self._private: tuple[bytes, Callable[[Peer], bool]] | None = None
        self.cluster_prefix = cluster_prefix
        self.protection = protection
        self.before_revoke = before_revoke or (lambda lease: None)

    def restrict(self, prefix: bytes, allows: Callable[[Peer], bool]) -> None:
        """Reserve the keys under ``prefix`` for the peers that ``allows`` accepts, if the cluster has security."""
        self._private = prefix, allows

    def objection(self, key: bytes, range_end: bytes = b"") -> str | None:
        """Return why the current call may not read or write a range of keys, or None if it may."""
        if self._private is None or self.security is None:
            return None
        prefix, allows = self._private
        if not overlaps(prefix, key, range_end) or allows(current_call().peer):
            return None
        return (
            f"etcdserver: permission denied: the keys under {prefix.decode()} hold the state of actors, and require "
            f"{operator_requirement(self.security, current_call().peer)}"
        )

    def check(self, key: bytes, range_end: bytes = b"") -> None:
        """Raise PERMISSION_DENIED unless the current call may read and write a range of keys."""
        if (reason := self.objection(key, range_end)) is not None:
            raise self._gate.refusal(current_call().peer, reason)

    def check_range_deletion(self, key: bytes, range_end: bytes) -> None:
        """Raise PERMISSION_DENIED for a range that overlaps the cluster's keys.

        Nodes delete only single keys, so this rule needs no authentication, and holds for every caller.
        """
        prefix = self.cluster_prefix
        if prefix is not None and range_end and overlaps(prefix, key, range_end):
            raise GRPCError(
                Status.PERMISSION_DENIED,
                f"etcdserver: permission denied: the range overlaps the keys under {prefix.decode()}, which hold the "
                "cluster's directory and the state of actors; delete a narrower range, or single keys",
            )

    def check_txn(self, request: TxnRequest) -> None:
        """Check the keys of a transaction, including those that it only compares."""
        if self.objection(b"", b"\0") is None:
            return
        for compare in request.compare:
            self.check(compare.key, compare.range_end)
        for one in (*request.success, *request.failure):
            if one.request_txn is not None:
                self.check_txn(one.request_txn)
            elif (part := one.request_range or one.request_delete_range) is not None:
                self.check(part.key, part.range_end)
            elif one.request_put is not None:
                self.check(one.request_put.key)


class Guarded(GuardedService):
    """A service whose calls pass a :class:`Guard`."""

    _guard: Guard
