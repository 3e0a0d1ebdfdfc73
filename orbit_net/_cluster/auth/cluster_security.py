"""What a user says about who belongs to a cluster."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import TYPE_CHECKING, Any, ClassVar, TypeAlias, TypeVar

from orbit_net._base.public import set_module
from orbit_net._base.validation import instance, invalid_argument
from orbit_net._cluster.auth.certificate_names import certifies
from orbit_net._cluster.auth.cluster_secret import ClusterSecret
from orbit_net._cluster.auth.membership_service import MembershipService
from orbit_net._cluster.auth.prover import Prover
from orbit_net.errors import ConfigurationError
from orbit_net.net import TlsConfig

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from orbit_net.client import ChannelSettings
    from orbit_net.model import Invocation, NodeId
    from orbit_net.net import Peer
    from orbit_net.server import ServerStream


Network: TypeAlias = IPv4Network | IPv6Network
Tls = TypeVar("Tls")


@set_module("orbit_net.security")
@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSecurity:
    """Who may speak for a node, for links, announcements, Raft and transactions alike; one value for all of a node.

    ``tls`` is for both directions: the server is given it as well, and with ``client_verification`` of ``"required"``
    or ``"optional"`` its clients show theirs. A certificate is that of the node whose URI
    (:func:`~orbit_net.security.node_uri`) is among its alternative names or, if it has no such URI, whose key is one of
    its host names. ``identify`` says it otherwise: given the other end, it returns its node, or None.

    ``secret`` is for nodes without certificates: each connection to another node begins with a proof that this one
    knows it, and :attr:`service` has to be among the services of the node's server.

    ``allow`` says which nodes belong to the cluster, once it is certain who they are; without it, those that the
    directory or the members of the Raft group name. ``trusted`` are networks (``"10.1.0.0/16"``) whose hosts are
    believed without a proof, as nodes of Orbit-RS must be, which have none.

    ``authorize`` is asked for each invocation that comes over the wire, of a node or of a client, and for each call
    that reads something of the cluster: given the :class:`~orbit_net.model.Invocation` or the call, it returns None, or
    the reason why not. It must not block; :func:`~orbit_net.server.current_call` tells who asks. What it raises is
    logged, and is a reason why not.
    """

    _holds_secrets: ClassVar[bool] = True

    tls: TlsConfig | None = None
    secret: ClusterSecret | None = None
    identify: Callable[[Peer], NodeId | None] | None = None
    allow: Callable[[NodeId], bool] | None = None
    authorize: Callable[[Invocation | ServerStream[Any, Any]], str | None] | None = None
    trusted: Collection[str] = ()
    service: MembershipService = field(init=False, repr=False, compare=False)
    """What checks the secret of others, for the node's server; without a secret it knows nobody."""
    _networks: tuple[Network, ...] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        instance("ClusterSecurity.tls", self.tls, TlsConfig)
        instance("ClusterSecurity.secret", self.secret, ClusterSecret)
        for name in ("identify", "allow", "authorize"):
            if getattr(self, name) is not None and not callable(getattr(self, name)):
                raise invalid_argument(f"ClusterSecurity.{name}", getattr(self, name), "a function, or None")
        object.__setattr__(self, "_networks", _networks(self.trusted))
        object.__setattr__(self, "service", MembershipService(self.secret))

    def proves(self, peer: Peer, node_id: NodeId) -> bool:
        """Whether it is certain that the other end is that node."""
        if self.identify is not None:
            return self.identify(peer) == node_id
        if peer.identity is not None:
            return bool(peer.identity == node_id)
        certificate = peer.certificate
        return (certificate is not None and certifies(certificate, node_id)) or self._trusts(peer.address)

    def accepts(self, server: Peer, node_id: NodeId) -> bool:
        """Whether the server at the other end may be taken for that node.

        A certificate has to be the node's, for any of the same authority would do otherwise. Whoever knows the secret
        is a node, and which one its address says.
        """
        return self.secret is not None or self.tls is None or self.proves(server, node_id)

    def _trusts(self, address: tuple[str, int] | str | None) -> bool:
        if not self._networks or not isinstance(address, tuple):
            return False
        host = ip_address(address[0].partition("%")[0])
        # A socket that takes both families shows the hosts of IPv4 as ::ffff:10.1.2.3 (RFC 4291 §2.5.5.2).
        host = getattr(host, "ipv4_mapped", None) or host
        return any(host in network for network in self._networks)

    def introduced(self, node_id: NodeId, settings: ChannelSettings) -> ChannelSettings:
        """Return settings by which each connection begins with the proof that it is that node's, given a secret."""
        prover = self.prover(node_id)
        return settings if prover is None else replace(settings, authenticate=prover)

    def prover(self, node_id: NodeId) -> Prover | None:
        """Return the same for the ``authenticate`` of a :class:`~orbit_net.client.ConnectionPool`; None without one."""
        return None if self.secret is None else Prover(node_id, self.secret, tolerant=bool(self._networks))


def _networks(given: Any) -> tuple[Network, ...]:
    try:
        if not isinstance(given, str):
            return tuple(ip_network(network) for network in given)
    except (TypeError, ValueError) as error:
        raise ConfigurationError(f"ClusterSecurity.trusted: {error}") from None
    raise invalid_argument("ClusterSecurity.trusted", given, "a list of networks, such as ['10.1.0.0/16']")


def tls_of(security: ClusterSecurity | None, tls: Tls | None) -> Tls | TlsConfig | None:
    """Return the certificates for connections: those of the ``security``, or ``tls`` where there is none.

    Raises :class:`ConfigurationError` where both are given. Credentials are no such case: they were made of either.
    """
    instance("security", security, ClusterSecurity)
    if security is None:
        return tls
    if isinstance(tls, TlsConfig):
        raise ConfigurationError("give tls or security, not both: ClusterSecurity(tls=...) is the place for tls")
    return security.tls if tls is None else tls
