"""Authorizes each call of the etcd-compatible API, and maps its failures to gRPC statuses."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final

from grpclib.exceptions import GRPCError

from orbit_net._actors.keyspace.core.errors import NOT_STARTED, STOPPED, TIMED_OUT
from orbit_net._actors.keyspace.core.key_range import overlaps
from orbit_net._actors.keyspace.forwarding import SENT_ON
from orbit_net._transports.common.auth.cluster_security import trusts_loopback
from orbit_net._transports.common.auth.member_gate import check_authorized, is_local, is_member, operator_requirement
from orbit_net.errors import ConfigurationError, DecodeError, InternalError, OutcomeUnknown, RaftError, StorageError
from orbit_net.model import NodeId
from orbit_net.security import MemberGate
from orbit_net.server import Service, current_call
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit_net._actors.keyspace.services.protection import Protection
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.net import Peer
    from orbit_net.proto.etcdserverpb import TxnRequest
    from orbit_net.server import ServerStream


_log: Final = logging.getLogger("orbit_net.raft")


class Guard:
    """Checks each call with the ``authorize`` hook of the :class:`ClusterSecurity`, if there is one.

    A call forwarded by a member of Raft was already checked there. A node whose Raft is not running serves nothing,
    and storage or consensus failures never surface as UNKNOWN.
    """

    def __init__(self, raft: RaftNode) -> None:
        self._raft = raft
        self.security = security = raft.recognition.security
        self._gate = MemberGate(raft.node_id, raft.recognition.lists, security)
        self._private: tuple[bytes, Callable[[Peer], bool]] | None = None
        self.cluster_prefix: bytes | None = None
        """The prefix of the cluster's own keys, on an ``OrbitNode``."""
        self.protection: Protection | None = None
        """The further checks of writes, on a node with ``directory.protected``."""
        self.before_revoke: Callable[[int], None] = lambda lease: None
        """Called with the lease that the current call is about to revoke."""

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

    def check_operator(self) -> None:
        """Check a change of the members on an embedded server. If it trusts loopback, ``authorize`` may admit more."""
        security = self.security
        peer = current_call().peer
        if security is None or (trusts_loopback(security) and is_local(peer)):
            return
        if any(is_member(self._gate, peer, NodeId.parse(name)) for name in self._raft.recognition.members):
            return
        if not trusts_loopback(security) or security.authorize is None:
            raise self._gate.refusal(peer, f"this operation requires {operator_requirement(security, peer)}")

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

    def around(
        self, handle: Callable[[ServerStream[Any, Any]], Awaitable[None]]
    ) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        """Wrap a handler with the authorization check and the mapping of failures to statuses."""

        async def allowed(stream: ServerStream[Any, Any]) -> None:
            if self._gate.authorizes and not self._comes_from_member(stream):
                check_authorized(self._gate, stream)
            try:
                self._check_running()
                await handle(stream)
            except OutcomeUnknown as error:
                if isinstance(error.__cause__, (StorageError, InternalError)):  # no timeout, but the node's failure
                    self._check_running()
                raise GRPCError(*TIMED_OUT) from error
            except (StorageError, RaftError, InternalError, DecodeError) as error:
                self._check_running()  # the driver has logged why it stopped
                _log.error("etcd API call %s failed", stream.method, exc_info=True)
                raise GRPCError(Status.INTERNAL, f"etcdserver: internal error ({type(error).__name__})") from error

        return allowed

    def _check_running(self) -> None:
        try:
            self._raft.started().check_running()
        except ConfigurationError as error:
            raise GRPCError(*NOT_STARTED) from error
        except RaftError as error:
            raise GRPCError(*STOPPED) from error

    def _comes_from_member(self, stream: ServerStream[Any, Any]) -> bool:
        sender: Any = stream.metadata.get(SENT_ON)
        if sender is None:
            return False
        try:
            return is_member(self._gate, stream.peer, NodeId.parse(sender))
        except ConfigurationError:
            return False


class Guarded(Service):
    """A service whose calls pass a :class:`Guard`."""

    def __init__(self, guard: Guard) -> None:
        self._guard = guard
        self._cluster_tls = guard.security and guard.security.tls

    def _unary_unary(
        self, method: Callable[[Any], Awaitable[Any]]
    ) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        return self._guard.around(super()._unary_unary(method))

    def _unary_stream(
        self, method: Callable[[Any], AsyncIterator[Any]]
    ) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        return self._guard.around(super()._unary_stream(method))

    def _stream_stream(
        self, method: Callable[[ServerStream[Any, Any]], Awaitable[None] | AsyncIterator[Any]]
    ) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        return self._guard.around(super()._stream_stream(method))
