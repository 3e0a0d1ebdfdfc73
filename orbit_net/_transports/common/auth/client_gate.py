"""The outermost interceptor of a node, which separates its peers from the clients that must authenticate."""

from __future__ import annotations

import logging
from inspect import signature
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.validation import capable
from orbit_net._rpc.call_variables import caller_identity
from orbit_net._rpc.interceptors.bearer import BearerToken
from orbit_net._rpc.overload.shedding import is_essential
from orbit_net._transports.common.auth.cluster_security import includes_loopback, named_nodes
from orbit_net._transports.common.auth.member_gate import MemberGate, is_member
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from orbit_net._transports.common.auth.cluster_security import ClusterSecurity
    from orbit_net.interceptor import Interceptor
    from orbit_net.net import Peer
    from orbit_net.server import ServerStream

    Call = ServerStream[Any, Any]

_log: Final = logging.getLogger("orbit_net.security")

_SELF_GUARDED: Final = (
    "/orbit.shared.MembershipService/",
    "/orbit.consensus.RaftConsensus/",
    "/orbit.embedded.ClaimService/",
)
"""These authenticate each caller as a node. Raft must also admit a leader that this node does not know yet."""
_OPEN: Final = (*_SELF_GUARDED, "/grpc.health.v1.Health/", "/orbit.shared.HealthService/")
_OF_NODES: Final = (*_SELF_GUARDED, "/orbit.shared.ConnectionService/GetConnectionInfo")


def check_authenticator(authenticate: Callable[..., object]) -> None:
    """Raise :class:`ConfigurationError` unless ``authenticate`` is a server's interceptor."""
    capable("authenticate", authenticate, ("__call__",))
    try:
        signature(authenticate).bind(None, None)
    except ValueError:  # compiled code may have no signature
        pass
    except TypeError:
        raise ConfigurationError("authenticate= takes an interceptor, such as BearerAuthentication(verify)") from None
    if isinstance(authenticate, BearerToken):
        raise ConfigurationError("BearerToken is for clients: pass authenticate=BearerAuthentication(verify)")


def is_anonymous(peer: Peer) -> bool:
    """Return whether a peer has presented neither a certificate nor the cluster's secret."""
    return peer.certificate is None and peer.identity is None


def warn_of_trusted_loopback(security: ClusterSecurity) -> None:
    """Log a warning if local clients count as nodes, and so skip ``authenticate``."""
    if security.identify is None and includes_loopback(security.trusted):
        _log.warning(
            "check the security settings: security.trusted includes loopback, so local clients count as nodes and "
            "invoke actors without a token"
        )


class ClientGate:
    """Passes the calls of clients through ``authenticate``, and logs when a later interceptor rejects a peer."""

    def __init__(
        self, node_id: NodeId, find_member: Callable[[Peer], NodeId | None], authenticate: Interceptor[Call] | None
    ) -> None:
        if authenticate is not None:
            check_authenticator(authenticate)
        self._node_id = node_id
        self._authenticate = authenticate
        self._find_member = find_member
        self._rejections = LogRateLimiter(OUTAGE)

    async def __call__(self, call: Call, proceed: Callable[[Call], Awaitable[None]], /) -> None:
        if self._authenticate is not None and not call.method.startswith(_OPEN):
            if (member := self._member(call)) is None:
                await self._authenticate(call, proceed)
                return
            caller_identity.set(member)
        try:
            await proceed(call)
        except GRPCError as error:
            is_denial = error.status in (Status.UNAUTHENTICATED, Status.PERMISSION_DENIED)
            is_early_denial = is_denial and not call._call_state.runner.handled
            if is_early_denial and (call.method.startswith(_OF_NODES) or self._member(call)):
                _log.log(
                    self._rejections.level(anyio.current_time()),
                    "an interceptor of %s rejected %s, which its peers need: "
                    "pass an interceptor that authenticates clients as OrbitNode(authenticate=...)",
                    self._node_id,
                    call.method,
                )
            raise

    def _member(self, call: Call) -> NodeId | None:
        """Return the member that calls a built-in service. For the application's services, every caller is a client."""
        return self._find_member(call.peer) if is_essential(call.method) else None


def proven_member(gate: MemberGate, security: ClusterSecurity, listed: Iterable[NodeId], peer: Peer) -> NodeId | None:
    """Return the member of ``gate`` that ``peer`` is authenticated as."""
    proved = [peer.identity] if isinstance(peer.identity, NodeId) else []
    for node in (*proved, *listed):
        if is_member(gate, peer, node):
            return node
    if security.allow is not None:  # it also admits nodes that nothing lists yet
        for node in named_nodes(security, peer):
            if is_member(gate, peer, node):
                return node
    return None
