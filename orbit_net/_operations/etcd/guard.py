"""Authorizes each call of the etcd-compatible API, and maps its failures to gRPC statuses."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final

from grpclib.exceptions import GRPCError

from orbit_net._operations.etcd.errors import NOT_STARTED, STOPPED, TIMED_OUT
from orbit_net._operations.etcd.leader_route import SENT_ON
from orbit_net._transports.common.auth.cluster_security import trusts_loopback
from orbit_net._transports.common.auth.member_gate import check_authorized, is_local, is_member, operator_requirement
from orbit_net.errors import ConfigurationError, DecodeError, InternalError, OutcomeUnknown, RaftError, StorageError
from orbit_net.model import NodeId
from orbit_net.security import MemberGate
from orbit_net.server import Service, current_call
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.server import ServerStream


_log: Final = logging.getLogger("orbit_net.raft")


class CallGuard:
    """Checks each call with the ``authorize`` hook of the :class:`ClusterSecurity`, if there is one.

    A call forwarded by a member of Raft was already checked there. A node whose Raft is not running serves nothing,
    and storage or consensus failures never surface as UNKNOWN.
    """

    def __init__(self, raft: RaftNode) -> None:
        self._raft = raft
        self.security = security = raft.recognition.security
        self._gate = MemberGate(raft.node_id, raft.recognition.lists, security)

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


class GuardedService(Service):
    """A service whose calls pass a :class:`CallGuard`."""

    _is_guarded = True

    def __init__(self, guard: CallGuard) -> None:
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
