"""The security configuration of a cluster node, and the rules by which it identifies its peers.

This table shows how the result of each of a program's functions is treated. ``verify`` is that of
``BearerAuthentication``.

====================================================================  ==========  =========  =============
The function                                                          ``verify``  ``allow``  ``authorize``
====================================================================  ==========  =========  =============
raises                                                                denies      denies     denies
returns an awaitable, or a false value other than ``None``            denies      denies     denies
returns an exception, its class or a failing status, also in a tuple  denies      denies     denies
returns ``(False, ...)``, or ``None`` and one string                  denies      denies     denies
returns ``None``                                                      denies      denies     admits
returns ``True``                                                      admits      admits     denies
returns any other value                                               admits      denies     denies
====================================================================  ==========  =========  =============

Being accepted by ``allow`` is not enough in two cases:

- To make an operator's calls from another machine, a node must also be in ``[peers]`` or in the Raft cluster.
- If only ``allow`` makes a node a member, its certificate passes ``authenticate=`` and ``directory.protected`` only
  with an ``orbit://`` URI, or with a name from ``identify``. A DNS name is not enough, because clients' certificates
  have those too.

A removed node may still finish the transactions that it has started, unless ``allow`` rejects that node.

Without ``ClusterSecurity``, any peer could announce in node A's name that A is leaving the cluster. So a node that
receives such an announcement confirms it with A before acting on it.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from secrets import token_bytes
from ssl import SSLContext
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeAlias, TypeVar
from urllib.parse import quote, unquote

from anyio.streams.tls import TLSAttribute

from orbit_net._base.contracts import approves, discard, is_pending, plain
from orbit_net._base.public import set_module
from orbit_net._base.validation import instance, invalid_argument, shown
from orbit_net._rpc.client.connection import DialedConnection
from orbit_net._rpc.client.response import outcome_of
from orbit_net._rpc.http2 import HeaderTemplate
from orbit_net._rpc.server.node_tokens import HANDSHAKE
from orbit_net._rpc.transport.security.tls import UNSTATED_NONE
from orbit_net._rpc.transport.sockets.loss import attribute_of
from orbit_net._transports.common.auth.cluster_secret import ClusterSecret, SecretMismatch
from orbit_net._transports.common.auth.membership_service import NONCE, MembershipService
from orbit_net._transports.common.auth.node_token import NodeToken
from orbit_net.codec import Codec
from orbit_net.errors import ConfigurationError, ConnectError, DecodeError
from orbit_net.model import NodeId
from orbit_net.net import TlsConfig
from orbit_net.proto.orbit.shared import ProofProto
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from orbit_net.client import ChannelSettings
    from orbit_net.model import Invocation
    from orbit_net.net import Certificate, Connection, Peer, Stream
    from orbit_net.server import ServerStream


Network: TypeAlias = IPv4Network | IPv6Network
Tls = TypeVar("Tls")
_SCHEME: Final = "orbit://"


@set_module("orbit_net.security")
@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSecurity:
    """Authentication and authorization settings that a node's actors, Raft and transactions share.

    By default, a certificate identifies the node whose URI (:func:`~orbit_net.security.node_uri`) is among its subject
    alternative names or, if it has no such URI, whose key is one of its DNS names.

    ``identify``, ``allow`` and ``authorize`` are plain functions: ``async def`` raises :class:`ConfigurationError`, and
    a result that is an awaitable, an exception or a failing status denies access.

    Args:
        tls: TLS settings for both directions. Pass them to the server too, with ``client_verification`` set to
            ``"required"`` or ``"optional"``.
        secret: A shared secret for nodes without certificates, proved on each new connection. The node's server must
            include :attr:`service`.
        identify: Maps a peer to its node ID or None, instead of the default rule.
        allow: Decides whether an authenticated node is a member. By default the directory or Raft decides.
        authorize: Called with each remote :class:`~orbit_net.model.Invocation`, and each call that reads cluster state.
            It returns None to allow it or a reason to deny it, and must not block. An exception is logged and denies.
            :func:`~orbit_net.server.current_call` identifies the caller. The nodes' own messages about reminders,
            repairs and transactions of durable actors are exempt, and so are the application's own gRPC services.
        trusted: Networks, such as ``"10.1.0.0/16"``, whose hosts need no authentication. Orbit-RS nodes need this.
        trust_loopback: Whether a caller on loopback or a Unix socket is an operator, also one behind a local proxy.
            If not, operators must authenticate as a member. By default it is one only if there is no ``secret`` and
            ``tls`` verifies no client, and never on an ``EmbeddedNode``.
    """

    _holds_secrets: ClassVar[bool] = True

    tls: TlsConfig | None = None
    secret: ClusterSecret | None = None
    identify: Callable[[Peer], NodeId | None] | None = None
    allow: Callable[[NodeId], bool] | None = None
    authorize: Callable[[Invocation | ServerStream[Any, Any]], str | None] | None = None
    trusted: Collection[str] = ()
    trust_loopback: bool | None = None
    service: MembershipService = field(init=False, repr=False, compare=False)
    """The gRPC service that verifies peers' secrets. Without a secret it rejects all."""
    _networks: tuple[Network, ...] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        instance("ClusterSecurity.tls", self.tls, TlsConfig)
        instance("ClusterSecurity.secret", self.secret, ClusterSecret)
        for name in ("identify", "allow", "authorize"):
            if getattr(self, name) is not None and not callable(getattr(self, name)):
                raise invalid_argument(f"ClusterSecurity.{name}", getattr(self, name), "a function, or None")
            plain(f"ClusterSecurity.{name}", getattr(self, name))
        object.__setattr__(self, "_networks", _networks(self.trusted))
        instance("ClusterSecurity.trust_loopback", self.trust_loopback, bool)
        if self.trust_loopback is False and includes_loopback(self._networks):
            raise ConfigurationError("trust_loopback is false, but trusted includes loopback addresses: remove them")
        object.__setattr__(self, "service", MembershipService(self.secret))

    def proves(self, peer: Peer, node_id: NodeId) -> bool:
        """Return whether the peer is authenticated as ``node_id``."""
        if self.identify is not None:
            identity = self.identify(peer)
            return approves("ClusterSecurity.identify", identity if is_pending(identity) else identity == node_id)
        if peer.identity is not None:
            return bool(peer.identity == node_id)
        certificate = peer.certificate
        return (certificate is not None and certifies(certificate, node_id)) or self._trusts(peer.address)

    def accepts(self, server: Peer, node_id: NodeId) -> bool:
        """Return whether a client may accept this server as ``node_id``.

        With TLS alone, the certificate must identify that node, not merely come from the same CA. With a shared secret,
        the handshake has authenticated the server, and its address identifies it.
        """
        return self.secret is not None or self.tls is None or self.proves(server, node_id)

    def _trusts(self, address: tuple[str, int] | str | None) -> bool:
        if not self._networks or not isinstance(address, tuple):
            return False
        host = ip_address(address[0].partition("%")[0])
        # A dual-stack socket reports IPv4 hosts as ::ffff:10.1.2.3 (RFC 4291 §2.5.5.2).
        host = getattr(host, "ipv4_mapped", None) or host
        return any(host in network for network in self._networks)

    def introduced(self, node_id: NodeId, settings: ChannelSettings) -> ChannelSettings:
        """Return channel ``settings`` that authenticate each new connection as ``node_id`` by the shared secret.

        Without a shared secret, ``settings`` is returned unchanged.
        """
        prover = self.prover(node_id)
        return settings if prover is None else replace(settings, authenticate=prover)

    def prover(self, node_id: NodeId) -> Prover | None:
        """Return a hook that authenticates each new connection as ``node_id`` by the cluster's shared secret.

        Pass it as ``authenticate`` to a :class:`~orbit_net.client.ConnectionPool`. Returns None if there is no secret.
        """
        return None if self.secret is None else Prover(node_id, self.secret, tolerant=bool(self._networks))


def node_uri(node_id: NodeId) -> str:
    """Return the URI that identifies a node in a certificate's subject alternative names: ``orbit://default/n1``."""
    return f"{_SCHEME}{quote(node_id.namespace, safe='')}/{quote(node_id.key, safe='')}"


def certifies(certificate: Certificate, node_id: NodeId) -> bool:
    """Return whether a certificate identifies a node, by an ``orbit://`` URI or, if it has none, by a DNS name.

    The DNS name must equal the node's key exactly. Wildcards, IP addresses and the common name do not count.
    """
    names = certificate.details.get("subjectAltName", ())
    uris = _node_uris(certificate)
    # If there are node URIs, they are the complete list; the DNS names then serve only for host name checks.
    return node_uri(node_id) in uris if uris else ("DNS", node_id.key) in names


def _node_uris(certificate: Certificate) -> list[str]:
    names = certificate.details.get("subjectAltName", ())
    return [value for kind, value in names if kind == "URI" and value.startswith(_SCHEME)]


def presented(security: ClusterSecurity | None, peer: Peer) -> str:
    """Return what a rejected peer has authenticated as, to be appended to the reason. Empty if that is not known."""
    if security is None or security.identify is not None:
        return ""
    if peer.identity is not None:
        return f"; it has proved the secret as {shown(str(peer.identity))}"
    if peer.certificate is None:
        return ""
    names = peer.certificate.details.get("subjectAltName", ())
    listed = _node_uris(peer.certificate) or [value for kind, value in names if kind == "DNS"]
    return f"; its certificate names {shown(', '.join(listed)) if listed else 'no node'}"


def named_nodes(security: ClusterSecurity, peer: Peer) -> list[NodeId]:
    """Return the nodes that ``identify`` or the URIs of a peer's certificate name. ``proves`` must confirm them.

    DNS names do not count: clients' certificates have them too, and ``allow`` may reject nothing but removed nodes.
    """
    if security.identify is not None:
        identity = security.identify(peer)
        if isinstance(identity, NodeId):
            return [identity]
        discard(identity)
        return []
    if peer.certificate is None:
        return []
    nodes = []
    for uri in _node_uris(peer.certificate):
        namespace, _, key = uri.removeprefix(_SCHEME).partition("/")
        with suppress(ConfigurationError):  # not a valid node ID
            nodes.append(NodeId(unquote(key), unquote(namespace)))
    return nodes


def authenticates_nodes(security: ClusterSecurity) -> bool:
    """Return whether a caller has any means to authenticate as a node."""
    return bool(checks_credentials(security) or security.identify or security.trusted)


def checks_credentials(security: ClusterSecurity) -> bool:
    """Return whether nodes can authenticate by a secret or a certificate, and so from any address."""
    return security.secret is not None or (security.tls is not None and security.tls.client_verification != "none")


def trusts_loopback(security: ClusterSecurity | None) -> bool:
    """Return whether a caller on the node's own machine is an operator."""
    if security is None:
        return True
    return not checks_credentials(security) if security.trust_loopback is None else security.trust_loopback


def check_uses_ca(security: ClusterSecurity | None) -> None:
    """Raise :class:`ConfigurationError` if a node's ``ca`` is its only sign of authentication, and checks no client."""
    if security is None or security.tls is None or authenticates_nodes(security):
        return
    if security.tls.ca is not None and security.tls.client_verification is UNSTATED_NONE:
        raise ConfigurationError(
            'security.ca verifies no client, so anyone would be admitted: set client_verification to "required", '
            'or to "none" if the ca is meant only for the calls that the node makes'
        )


def includes_loopback(networks: Iterable[Network | str]) -> bool:
    """Return whether any of the networks has a loopback address."""
    loopback = {4: ip_network("127.0.0.0/8"), 6: ip_network("::1")}
    return any(each.overlaps(loopback[each.version]) for each in map(ip_network, networks))


def _networks(given: Any) -> tuple[Network, ...]:
    try:
        if not isinstance(given, str):
            return tuple(ip_network(network) for network in given)
    except (TypeError, ValueError) as error:
        raise ConfigurationError(f"ClusterSecurity.trusted: {error}") from None
    raise invalid_argument("ClusterSecurity.trusted", given, "a list of networks, such as ['10.1.0.0/16']")


def tls_of(security: ClusterSecurity | None, tls: Tls | None) -> Tls | TlsConfig | None:
    """Choose the TLS settings for a cluster component that takes both a ``security`` and a ``tls`` argument.

    Returns ``tls`` if it is given, and otherwise ``security.tls``, or None if neither is given. Raises
    :class:`ConfigurationError` if ``security`` is given and ``tls`` is a ``TlsConfig``: put that into
    ``ClusterSecurity(tls=...)`` instead.
    """
    instance("security", security, ClusterSecurity)
    if security is None:
        return tls
    if isinstance(tls, (TlsConfig, SSLContext)):
        raise ConfigurationError("pass tls or security, not both; use ClusterSecurity(tls=...)")
    return security.tls if tls is None else tls


def _request(connection: Connection) -> HeaderTemplate:
    """Return the headers of a handshake. A proxy must route it as it does the connection's calls."""
    is_plaintext = attribute_of(connection.attributes, TLSAttribute.tls_version) is None
    configured = connection.authority if isinstance(connection, DialedConnection) else None
    authority = configured or "orbit"
    return HeaderTemplate(
        [
            (b":method", b"POST"),
            (b":scheme", b"http" if is_plaintext else b"https"),
            (b":path", HANDSHAKE.encode()),
            (b":authority", authority.encode()),
            (b"te", b"trailers"),
            (b"content-type", b"application/grpc+proto"),
        ]
    )


class Prover:
    """Authenticates the calls of a connection as ``node_id``, and verifies that the server knows the secret too.

    A failure raises :class:`ConnectError`. With ``tolerant``, a server without the service, such as Orbit-RS, is
    accepted.
    """

    def __init__(self, node_id: NodeId, secret: ClusterSecret, *, tolerant: bool) -> None:
        self._node = str(node_id)
        self._secret = secret
        self._tolerant = tolerant
        self._codec = Codec()

    def __eq__(self, other: object) -> bool:
        """Return whether both prove the same identity, so that their channels may share a connection."""
        if not isinstance(other, Prover):
            return NotImplemented
        return self._secret is other._secret and (self._node, self._tolerant) == (other._node, other._tolerant)

    def __hash__(self) -> int:
        return hash(self._node)

    async def __call__(self, connection: Connection) -> None:
        """Run the handshake."""
        token = NodeToken(connection)
        stream = connection.open_stream(_request(connection), token.handshake_fields())
        try:
            question = await self._receive(stream)
            if question is None:
                if self._tolerant and outcome_of(stream.trailers, stream.headers).status is Status.UNIMPLEMENTED:
                    return
                raise self._refusal(connection, stream)
            own = token_bytes(NONCE)
            code = self._secret.prove(question.nonce, own, self._node)
            stream.send(self._codec.encode(ProofProto(nonce=own, node=self._node, code=code), ProofProto), end=True)
            answer = await self._receive(stream)
            if answer is None:
                raise self._refusal(connection, stream)
            if not self._secret.confirms(answer.code, question.nonce, own, self._node):
                raise SecretMismatch(f"{connection.peer} does not know the secret of the cluster")
            token.attach()
        finally:
            stream.release()

    async def _receive(self, stream: Stream) -> ProofProto | None:
        data = await stream.receive()
        try:
            return None if data is None else self._codec.decode(data, ProofProto)
        except DecodeError as error:
            raise ConnectError(f"malformed response in the cluster secret handshake: {error}") from error

    @staticmethod
    def _refusal(connection: Connection, stream: Stream) -> ConnectError:
        if stream.failure is not None:
            return ConnectError(f"the cluster secret handshake with {connection.peer} failed: {stream.failure.message}")
        outcome = outcome_of(stream.trailers, stream.headers)
        if outcome.status is Status.UNIMPLEMENTED:
            text = "does not check the secret of the cluster: its server needs security.service among its services"
            return SecretMismatch(f"{connection.peer} {text}")
        kind = SecretMismatch if outcome.status is Status.PERMISSION_DENIED else ConnectError
        return kind(f"{connection.peer} rejected this node: {outcome.message}")
