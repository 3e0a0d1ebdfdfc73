"""The defaults of ``directory.protected`` and ``security.trust_loopback``.

Both are strict if the node can authenticate to itself, by the secret or by a certificate that names it. Any other node
would lock itself and its operators out.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from orbit_net._rpc.transport.security.credentials import own_names
from orbit_net._rpc.transport.sockets.certificate import Certificate
from orbit_net._transports.common.auth.cluster_security import certifies, checks_credentials

if TYPE_CHECKING:
    from orbit_net._orbit_node.node.configuration.config import NodeConfig


def has_foreign_certificate(config: NodeConfig) -> bool:
    """Return whether the node has neither a secret nor ``identify``, and a certificate that does not name it."""
    security = config.security
    if security is None or security.tls is None or security.secret or security.identify:
        return False
    names = own_names(security.tls)
    return names is not None and not certifies(Certificate(b"", {"subjectAltName": names}), config.node_id)


def with_access_defaults(config: NodeConfig) -> NodeConfig:
    """Return the configuration that a node runs with, in which the defaults that depend on the node are filled in."""
    security, directory = config.security, config.directory
    if security is None or not checks_credentials(security):
        return config
    if has_foreign_certificate(config):
        if security.trust_loopback is None:
            return replace(config, security=replace(security, trust_loopback=True))
    elif directory.protected is None and config.has_raft:
        return replace(config, directory=replace(directory, protected=True))
    return config
