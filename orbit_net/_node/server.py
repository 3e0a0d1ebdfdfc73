"""A node's gRPC server, and the rule for which clients it admits."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from grpclib.exceptions import GRPCError

from orbit_net._base.validation import instance
from orbit_net._node.access import requires_certificates
from orbit_net._rpc.overload.shedding import is_essential
from orbit_net._rpc.server.server import handlers_by_path
from orbit_net._transports.common.auth.client_gate import (
    ClientGate,
    check_authenticator,
    is_anonymous,
    proven_member,
    warn_of_trusted_loopback,
)
from orbit_net._transports.common.auth.cluster_security import check_uses_ca
from orbit_net._transports.common.auth.member_gate import MemberGate
from orbit_net.errors import ConfigurationError
from orbit_net.server import Server
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection
    from datetime import timedelta

    from orbit_net._node.operator_service import EmbeddedOperatorService
    from orbit_net._node.topology import Topology
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import NodeId
    from orbit_net.net import Peer, TlsConfig
    from orbit_net.security import ClusterSecurity
    from orbit_net.server import ServerSettings, ServerStream

    Call = ServerStream[Any, Any]

GRACE: Final = 30.0
"""Seconds for the open calls before a stop, as in ``Server.serve``."""
_OF_OPERATORS: Final = ("/orbit.node.HomesService/", "/orbit.node.OperatorService/", "/orbit.node.StateService/")
"""The services of the command line, apart from those of etcd's API."""
_ETCD: Final = "/etcdserverpb."
_CHANGES_OF_MEMBERS: Final = tuple(f"{_ETCD}Cluster/Member{verb}" for verb in ("Add", "Remove", "Update", "Promote"))
"""These stay the operators' when a ``KeyspaceServer`` serves them, whose own rule lets ``authorize`` admit others."""
_SHARED: Final = (
    "/orbit.transactions.TransactionService/GetTransactionStatus",
    "/orbit.node.StateService/ListActors",
    "/orbit.node.StateService/LoadStates",
    "/orbit.node.StateService/ReadStates",
)
"""The methods that the command line shares with peers or clients. Each checks its callers."""


class NodeServer(Server):
    """A server whose drain starts with ``step_aside()``, which still needs the peers' connections.

    It also serves ``operator`` and the group's part of etcd's API. A program may replace those etcd services with its
    own, such as the ones of a ``KeyspaceServer``.
    """

    def __init__(
        self,
        services: Collection[Any],
        topology: Topology,
        operator: EmbeddedOperatorService,
        security: ClusterSecurity | None,
        authenticate: Interceptor[Call] | None,
        step_aside: Callable[[], Awaitable[None]],
        settings: ServerSettings | None,
        *,
        anonymous: bool,
        insecure: bool,
    ) -> None:
        check_uses_ca(security)
        self._operator = operator
        etcd = [] if operator.group_services is None else operator.group_services.services
        self._etcd_methods = set(handlers_by_path(etcd))
        self._authenticate = authenticate
        self._admits_anonymous = anonymous
        self._public_methods: set[str] = set()
        gates: list[Interceptor[Call]] = []
        if security is not None:
            gates = [self._admit_only_operators, self._client_gate(topology.own, security, authenticate)]
        super().__init__(
            [*services, operator, *etcd],
            tls=None if security is None else security.tls,
            interceptors=gates,
            settings=settings,
            insecure=insecure,
        )
        self._step_aside = step_aside
        self._security = security

    def add_service(self, service: Any, *, public: bool = False) -> None:
        """Serve one more service. A method of etcd's API replaces the node's own.

        With ``public``, its clients need no credentials, and skip the node's ``authenticate``. Without it, a node that
        has ``security`` raises :class:`ConfigurationError` if nothing would authenticate those clients.
        """
        instance("public", public, bool, optional=False)
        methods = handlers_by_path([service])
        if not (public or self._authenticates_clients or self._has_own_rules(service, methods)):
            raise ConfigurationError(
                f"the node has security=, but would serve {type(service).__name__} to anyone: pass authenticate= to "
                'the node, or set client_verification="required" in its TlsConfig. If anyone may call the service, or '
                "it checks its callers itself, use add_service(service, public=True)"
            )
        paths = self._etcd_methods.intersection(methods)
        replaced = {path: self._handlers.pop(path) for path in paths}
        try:
            super().add_service(service)
        except ConfigurationError:
            self._handlers.update(replaced)
            raise
        self._etcd_methods -= paths
        if public:
            self._public_methods.update(methods)

    @property
    def _authenticates_clients(self) -> bool:
        """Whether each client of a program's service is authenticated, or else the node has no security at all."""
        security = self._security
        if security is None or self._authenticate is not None:
            return True
        return requires_certificates(security)

    def _has_own_rules(self, service: Any, methods: Collection[str]) -> bool:
        """Return whether a service is built in, and admits clients by ``security``, as those of a key space do."""
        is_of_transport = all(method.startswith("/orbit.") and is_essential(method) for method in methods)
        return is_of_transport or getattr(service, "_is_guarded", False)

    async def _authenticate_unless_public(self, call: Call, proceed: Callable[[Call], Awaitable[None]], /) -> None:
        assert self._authenticate is not None
        if call.method in self._public_methods:
            await proceed(call)
        else:
            await self._authenticate(call, proceed)

    async def _admit_only_operators(self, call: Call, proceed: Callable[[Call], Awaitable[None]], /) -> None:
        """Close the command line's services to clients. A program's rules for those are about its own services."""
        if self._is_of_operators(call.method) and not self._operator.is_operator(call.peer):
            raise GRPCError(
                Status.UNAUTHENTICATED if is_anonymous(call.peer) else Status.PERMISSION_DENIED,
                "this node admits only its operators to this method. Present a member's certificate (--cert), or the "
                "cluster secret with the name of a current member (--as-node). Or call it on its machine, with "
                "ClusterSecurity(trust_loopback=True)",
            )
        await proceed(call)

    def _is_of_operators(self, method: str) -> bool:
        if method in self._etcd_methods or method in _CHANGES_OF_MEMBERS:
            return True
        return method.startswith(_OF_OPERATORS) and method not in _SHARED

    def _client_gate(
        self, own: NodeId, security: ClusterSecurity, authenticate: Interceptor[Call] | None
    ) -> Interceptor[Call]:
        if authenticate is not None:
            check_authenticator(authenticate)
            warn_of_trusted_loopback(security)
            authenticate = self._authenticate_unless_public
        elif not self._admits_anonymous:
            authenticate = self._reject_anonymous
        members = self._operator.members
        gate = MemberGate(own, members.is_peer, security)

        def find_member(peer: Peer) -> NodeId | None:
            return proven_member(gate, security, members.peers(), peer)

        return ClientGate(own, find_member, authenticate)

    async def _reject_anonymous(self, call: Call, proceed: Callable[[Call], Awaitable[None]], /) -> None:
        """Close the node's services to clients that have proved nothing."""
        if is_anonymous(call.peer) and self._needs_credentials(call):
            raise GRPCError(
                Status.UNAUTHENTICATED,
                "this node admits only authenticated callers. Present a certificate or the cluster secret (--cert or "
                "--as-node), or let the node admit clients with authenticate=, or with anonymous=True and "
                "security.authorize",
            )
        await proceed(call)

    def _needs_credentials(self, call: Call) -> bool:
        is_of_key_space = call.method.startswith(_ETCD) and call.method not in self._public_methods
        if is_of_key_space or call.method in _SHARED or self._is_of_operators(call.method):
            return not self._operator.is_operator(call.peer)
        return call.method.startswith("/orbit.") and is_essential(call.method)

    def _cluster_tls(self) -> list[TlsConfig]:
        tls = None if self._security is None else self._security.tls
        return [] if tls is None else [tls]

    async def drain(self, grace: float | timedelta = GRACE) -> None:
        """Hand over the Raft leadership, and then drain as any server does."""
        if not self._closed:
            await self._step_aside()
        await super().drain(grace)
