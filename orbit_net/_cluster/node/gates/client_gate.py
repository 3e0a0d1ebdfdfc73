"""The outermost interceptor of a node, which separates its peers from the clients that must authenticate."""

from __future__ import annotations

import logging
from inspect import signature
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.validation import capable
from orbit_net._cluster.auth.cluster_security import includes_loopback
from orbit_net._cluster.node.configuration.unused import authenticates_nodes, unused_settings, warn
from orbit_net._cluster.node.gates.proven_members import ProvenMembers
from orbit_net._rpc.call_variables import caller_identity
from orbit_net._rpc.interceptors.authentication import BearerAuthentication
from orbit_net._rpc.interceptors.bearer import BearerToken
from orbit_net._rpc.overload.shedding import is_essential
from orbit_net.errors import ConfigurationError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._cluster.node.parts import NodeParts
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import NodeId
    from orbit_net.server import ServerStream

    Call = ServerStream[Any, Any]

_log: Final = logging.getLogger("orbit_net.security")

_SELF_GUARDED: Final = ("/orbit.shared.MembershipService/", "/orbit.consensus.RaftConsensus/")
"""These authenticate each caller as a node. Raft must also admit a leader that this node does not know yet."""
_OPEN: Final = (*_SELF_GUARDED, "/grpc.health.v1.Health/", "/orbit.shared.HealthService/")
_OF_NODES: Final = (*_SELF_GUARDED, "/orbit.shared.ConnectionService/GetConnectionInfo")


def _check_interceptor(authenticate: Callable[..., object]) -> None:
    try:
        signature(authenticate).bind(None, None)
    except ValueError:  # compiled code may have no signature
        pass
    except TypeError:
        raise ConfigurationError("authenticate= takes an interceptor, such as BearerAuthentication(verify)") from None
    if isinstance(authenticate, BearerToken):
        raise ConfigurationError("BearerToken is for clients: pass authenticate=BearerAuthentication(verify)")


def check_security(parts: NodeParts, *, authenticates: bool, unguarded_services: list[str]) -> None:
    """Warn of unused security settings. Raises :class:`ConfigurationError` if the node would lock itself out."""
    config = parts.config
    security = config.security
    if config.directory.kind == "raft" and security and not (security.trust_loopback or authenticates_nodes(security)):
        raise ConfigurationError(
            "security.trust_loopback is false, so the node must authenticate to its own key space: "
            "set security.secrets, or security.client_verification"
        )
    warn(unused_settings(config, serves_keyspace=config.has_raft and parts.state_machine is None))
    if security is None:
        return
    if security.authorize is not None and unguarded_services:
        names = ", ".join(unguarded_services)
        warn([f"authorize is not called for your own services ({names}): pass authenticate= or interceptors="])
    if authenticates and security.identify is None and includes_loopback(security.trusted):
        warn(["security.trusted includes loopback, so local clients count as nodes and invoke actors without a token"])


def check_assigned_authenticate(value: object, interceptors: list[object], *, is_subclass: bool) -> None:
    """Report a value of ``node.authenticate`` that is not among the ``interceptors`` that the node runs.

    Raises :class:`ConfigurationError` if that leaves the node open to all callers. The other cases only log a warning,
    because a program may keep an attribute of that name for its own use.
    """
    if not callable(value) or value in interceptors:
        return
    problem = "assigning node.authenticate has no effect: pass authenticate= to OrbitNode()"
    if isinstance(value, BearerAuthentication) and not interceptors and not is_subclass:
        raise ConfigurationError(problem)
    warn([problem])


def warn_if_unprotected(parts: NodeParts) -> None:
    """Log a warning if every authenticated client may write the cluster's own keys in this node's key space."""
    config = parts.config
    serves_keyspace = config.has_raft and parts.state_machine is None
    authorizes = config.security is not None and config.security.authorize is not None
    if serves_keyspace and not config.directory.protected and not authorizes:
        _log.warning(
            "any client with a token can stop the cluster through the key space of %s, for example by revoking the "
            "nodes' leases: set directory.protected = true, or restrict the key space with authorize",
            parts.node_id,
        )


class ClientGate:
    """Passes the calls of clients through ``authenticate``, and logs when a later interceptor rejects a peer."""

    def __init__(self, parts: NodeParts, authenticate: Interceptor[Call] | None) -> None:
        capable("authenticate", authenticate, ("__call__",))
        if authenticate is not None:
            _check_interceptor(authenticate)
        if authenticate is not None and parts.config.security is None:
            raise ConfigurationError(
                "authenticate= needs [security], by which the node recognizes its peers: set security.secrets"
            )
        self._parts = parts
        self._authenticate = authenticate
        self._members = ProvenMembers(parts)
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
                    self._parts.node_id,
                    call.method,
                )
            raise

    def _member(self, call: Call) -> NodeId | None:
        """Return the member that calls a built-in service. For the application's services, every caller is a client."""
        return self._members.find(call.peer) if is_essential(call.method) else None
