"""Checks of an ``OrbitNode``'s security arguments, and the construction of its client gate."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final

from grpclib.exceptions import GRPCError

from orbit_net._orbit_node.node.configuration.unused import unused_settings, warn
from orbit_net._orbit_node.node.gates.proven_members import ProvenMembers
from orbit_net._transports.common.auth.client_gate import ClientGate, is_anonymous, warn_of_trusted_loopback
from orbit_net._transports.common.auth.cluster_security import authenticates_nodes, check_uses_ca, trusts_loopback
from orbit_net._transports.common.auth.exposure import is_secured, require_loopback
from orbit_net.errors import ConfigurationError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net.interceptor import Interceptor
    from orbit_net.net import Peer
    from orbit_net.server import ServerStream

    Call = ServerStream[Any, Any]

_log: Final = logging.getLogger("orbit_net.security")


def gate_of_node(
    parts: NodeParts, authenticate: Interceptor[Call] | None, is_operator: Callable[[Peer], bool]
) -> ClientGate:
    """Return the gate of an ``OrbitNode``."""

    async def reject_anonymous(call: Call, proceed: Callable[[Call], Awaitable[None]], /) -> None:
        if is_anonymous(call.peer) and not is_operator(call.peer):
            raise GRPCError(
                Status.UNAUTHENTICATED,
                "this node admits only authenticated callers. Present a certificate or the cluster secret (--cert or "
                "--as-node), or let the node admit clients with authenticate= or node.anonymous",
            )
        await proceed(call)

    rule = "authenticate="
    if authenticate is None and parts.config.node.anonymous is False:
        rule = "node.anonymous = false"
        authenticate = reject_anonymous
    gate = ClientGate(parts.node_id, ProvenMembers(parts).find, authenticate)
    if authenticate is not None and parts.config.security is None:
        raise ConfigurationError(
            f"{rule} needs [security], by which the node recognizes its peers: set security.secrets"
        )
    return gate


def check_security(parts: NodeParts, given: NodeConfig, *, authenticates: bool, unguarded_services: list[str]) -> None:
    """Warn of unused security settings. Raises :class:`ConfigurationError` if the node would lock itself out.

    ``given`` is the configuration as the program has passed it, before any default was filled in.
    """
    config = parts.config
    security = config.security
    check_uses_ca(security)
    is_locked_out = security is not None and not (trusts_loopback(security) or authenticates_nodes(security))
    if config.directory.kind == "raft" and is_locked_out:
        raise ConfigurationError(
            "security.trust_loopback is false, so the node must authenticate to its own key space: "
            "set security.secrets, or security.client_verification"
        )
    warn(unused_settings(given, serves_keyspace=config.has_raft and parts.state_machine is None))
    if security is None:
        return
    if security.authorize is not None and unguarded_services:
        names = ", ".join(unguarded_services)
        warn([f"authorize is not called for your own services ({names}): pass authenticate= or interceptors="])
    if authenticates:
        warn_of_trusted_loopback(security)


async def check_exposure(config: NodeConfig) -> None:
    """Raise :class:`ConfigurationError` if a node would serve other machines without security, and not by choice."""
    if not (is_secured(config.security) or config.node.insecure):
        await require_loopback(
            config.listen,
            secure="set security.secrets or $ORBIT_NET_SECURITY_SECRETS",
            declare="set node.insecure or $ORBIT_NET_NODE_INSECURE to true",
        )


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
