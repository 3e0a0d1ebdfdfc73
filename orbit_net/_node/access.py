"""Checks the arguments of an ``EmbeddedNode`` that decide who may call it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.validation import capable, instance
from orbit_net._transports.common.auth.cluster_security import authenticates_nodes
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from orbit_net.security import ClusterSecurity


def requires_certificates(security: ClusterSecurity) -> bool:
    """Return whether each client must present a certificate."""
    return security.tls is not None and security.tls.client_verification == "required"


def check_access(
    security: ClusterSecurity | None, authenticate: object, may_read: object, *, anonymous: bool | None
) -> None:
    """Raise :class:`ConfigurationError` for a rule that would be ignored, or that might admit more clients."""
    instance("anonymous", anonymous, bool)
    if may_read is not None:
        capable("may_read", may_read, ("__call__",))
    if security is None:
        for name, rule in (("authenticate", authenticate), ("may_read", may_read), ("anonymous", anonymous)):
            if rule is not None:
                raise ConfigurationError(
                    f"{name}= needs security=, by which the node recognizes itself and its peers: pass "
                    "ClusterSecurity(secret=ClusterSecret(...)), or one with certificates"
                )
        return
    identifies_clients = authenticate is not None or requires_certificates(security)
    if anonymous and (security.authorize is None or identifies_clients):
        raise ConfigurationError(
            "anonymous=True leaves clients without credentials to security.authorize. So it needs that function, and "
            "excludes authenticate= and required client certificates"
        )
    if anonymous is None and security.authorize is not None and not identifies_clients:
        raise ConfigurationError(
            "the node has security.authorize, but no authenticate=. Pass anonymous=False, so that a client needs the "
            "cluster's secret or a certificate. If authorize checks each caller's credentials itself, or anyone may "
            "call, pass anonymous=True"
        )


def check_identifies_nodes(security: ClusterSecurity | None) -> None:
    """Raise :class:`ConfigurationError` for a ``security`` that would reject every message between nodes."""
    if security is not None and not authenticates_nodes(security):
        raise ConfigurationError(
            "security gives the nodes no means to authenticate: add secret=ClusterSecret(...), or give each node a "
            "certificate and set client_verification in its TlsConfig"
        )
