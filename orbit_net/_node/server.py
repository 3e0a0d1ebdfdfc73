"""A node's gRPC server, and the rule for which clients it admits."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from grpclib.exceptions import GRPCError

from orbit_net._rpc.overload.shedding import is_essential
from orbit_net._transports.common.auth.client_gate import ClientGate, proven_member, warn_of_trusted_loopback
from orbit_net._transports.common.auth.cluster_security import authenticates_nodes, check_uses_ca
from orbit_net._transports.common.auth.member_gate import MemberGate
from orbit_net.errors import ConfigurationError
from orbit_net.server import Server
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection
    from datetime import timedelta

    from orbit_net._node.topology import Topology
    from orbit_net.interceptor import Interceptor
    from orbit_net.net import TlsConfig
    from orbit_net.security import ClusterSecurity
    from orbit_net.server import ServerStream

    Call = ServerStream[Any, Any]

GRACE: Final = 30.0
"""Seconds for the open calls before a stop, as in ``Server.serve``."""


class NodeServer(Server):
    """A server whose drain starts with ``step_aside()``, which still needs the peers' connections."""

    def __init__(
        self,
        services: Collection[Any],
        topology: Topology,
        security: ClusterSecurity | None,
        authenticate: Interceptor[Call] | None,
        step_aside: Callable[[], Awaitable[None]],
    ) -> None:
        if security is None and authenticate is not None:
            raise ConfigurationError(
                "authenticate= needs security=, by which the node recognizes itself and its peers: pass "
                "ClusterSecurity(secret=ClusterSecret(...)), or one with certificates"
            )
        check_uses_ca(security)
        gates = [] if security is None else [_client_gate(topology, security, authenticate)]
        super().__init__(services, tls=None if security is None else security.tls, interceptors=gates)
        self._step_aside = step_aside
        self._security = security

    def _cluster_tls(self) -> list[TlsConfig]:
        tls = None if self._security is None else self._security.tls
        return [] if tls is None else [tls]

    async def drain(self, grace: float | timedelta = GRACE) -> None:
        """Hand over the Raft leadership, and then drain as any server does."""
        if not self._closed:
            await self._step_aside()
        await super().drain(grace)


def check_identifies_nodes(security: ClusterSecurity | None) -> None:
    """Raise :class:`ConfigurationError` for a ``security`` that would reject every message between nodes."""
    if security is not None and not authenticates_nodes(security):
        raise ConfigurationError(
            "security gives the nodes no means to authenticate: add secret=ClusterSecret(...), or give each node a "
            "certificate and set client_verification in its TlsConfig"
        )


def _client_gate(
    topology: Topology, security: ClusterSecurity, authenticate: Interceptor[Call] | None
) -> Interceptor[Call]:
    if authenticate is not None:
        warn_of_trusted_loopback(security)
    elif security.authorize is None:
        authenticate = _reject_anonymous
    members = MemberGate(topology.own, topology.addresses.__contains__, security)
    return ClientGate(topology.own, partial(proven_member, members, security, topology.addresses), authenticate)


async def _reject_anonymous(call: Call, proceed: Callable[[Call], Awaitable[None]], /) -> None:
    """Close the transports to clients that have proved nothing, if the program has no rule for its clients."""
    is_transport = call.method.startswith("/orbit.") and is_essential(call.method)
    if is_transport and call.peer.certificate is None and call.peer.identity is None:
        raise GRPCError(
            Status.UNAUTHENTICATED,
            "this node admits only authenticated callers. Present a certificate or the cluster secret, or let the node "
            "admit clients with authenticate= or security.authorize",
        )
    await proceed(call)
