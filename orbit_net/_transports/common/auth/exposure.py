"""The rule that a node without security listens only on loopback, unless it is declared insecure."""

from __future__ import annotations

from orbit_net._rpc.server.exposure import is_local
from orbit_net._transports.common.auth.cluster_security import ClusterSecurity, authenticates_nodes
from orbit_net.errors import ConfigurationError


def is_secured(security: ClusterSecurity | None) -> bool:
    """Return whether there are security settings, and any of them protects a node from other machines."""
    if security is None:
        return False
    return authenticates_nodes(security) or security.tls is not None or security.authorize is not None


async def require_loopback(listen: str, *, secure: str, declare: str) -> None:
    """Raise :class:`ConfigurationError` if other machines could connect to the address ``listen``.

    ``secure`` and ``declare`` are the two remedies, in the terms of the node's own settings.
    """
    if not await is_local(listen):
        raise ConfigurationError(
            f"a node without security does not listen on {listen}, where any host could act as a node and change its "
            f"data: {secure}. On a network that only trusted hosts can reach, you may instead {declare}"
        )
