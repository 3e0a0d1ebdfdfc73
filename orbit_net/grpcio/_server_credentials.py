"""The credentials of listening ports, and the security properties of their connections."""

from __future__ import annotations

import ssl
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, Final, NoReturn
from weakref import WeakSet

import anyio
from anyio.streams.tls import TLSAttribute

from orbit_net._rpc.transport.security.credentials import Credentials, build_context
from orbit_net._rpc.transport.security.memory_file import memory_file
from orbit_net._rpc.transport.security.tls import TlsConfig, TlsMaterial
from orbit_net._rpc.transport.sockets.loss import attribute_of
from orbit_net._rpc.transport.sockets.socket import peer_of
from orbit_net.errors import ConnectError
from orbit_net.grpcio._common import unsupported
from orbit_net.grpcio._types import LocalConnectionType, ServerCertificateConfiguration, ServerCredentials

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from anyio.abc import ByteStream

    from orbit_net._rpc.server.call import ServerStream
    from orbit_net._rpc.transport.security.tls import Pem

    Pairs = Iterable[tuple[bytes, bytes]]
    Materials = tuple[TlsMaterial, ...]

_SAN_KEYS: Final = {"DNS": "peer_dns", "URI": "peer_uri", "email": "peer_email", "IP Address": "peer_ip"}
_SHORT_NAMES: Final = {
    "commonName": "CN",
    "countryName": "C",
    "domainComponent": "DC",
    "localityName": "L",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "stateOrProvinceName": "ST",
}


class _Tls(Credentials):
    """TLS with one or more certificates, chosen by SNI, which ``fetch`` may replace before each handshake."""

    _provider_blocks = False

    def __init__(self, materials: Materials, fetch: Callable[[], Any] | None, require_client_auth: bool) -> None:
        self._materials = materials
        self._fetch: Callable[[], Any] | None = None
        config = TlsConfig(
            provider=self._provide,
            client_verification="required" if require_client_auth else "none",
            poll_interval=None if fetch is None else 0,
        )
        super().__init__(config, server=True)
        self._fetch = fetch  # only now: the initial certificates are loaded without it

    def _provide(self) -> TlsMaterial:
        fetched = None if self._fetch is None else self._fetch()
        if fetched is not None:
            self._materials = _materials_of(fetched)
        return self._materials[0]

    def _fingerprint(self) -> object:
        return super()._fingerprint(), self._materials

    def _certificates(self) -> list[Pem | None]:
        return [each.certificate for each in self._materials]

    def _unused_ca(self) -> str | None:
        if self._current.ca is not None and self.config.client_verification == "none":
            return "set require_client_auth=True, or omit root_certificates"
        return None

    def _build(self) -> ssl.SSLContext:
        default = super()._build()
        if len(self._materials) > 1:
            contexts: dict[str, ssl.SSLContext] = {}
            for each in reversed(self._materials):
                config = replace(self._current, certificate=each.certificate, private_key=each.private_key)
                contexts |= dict.fromkeys(_names_in(each.certificate), build_context(config, server=True))
            default.sni_callback = partial(_choose_context, contexts)
        return default


def _names_in(chain: Any) -> list[str]:
    """Return the host names of the first certificate of a PEM chain, or none if this Python cannot parse it."""
    if (decode := getattr(getattr(ssl, "_ssl", None), "_test_decode_cert", None)) is None:  # ssl has no public parser
        return []
    with memory_file(chain) as path:
        details = decode(path)
    names = [value for kind, value in details.get("subjectAltName", ()) if kind == "DNS"]
    names = names or [value for part in details["subject"] for key, value in part if key == "commonName"]
    return [name.lower() for name in names]


def _choose_context(contexts: dict[str, ssl.SSLContext], connection: Any, name: str | None, _: object) -> None:
    name = (name or "").lower()
    context = contexts.get(name) or contexts.get(f"*.{name.partition('.')[2]}")
    if context is not None:
        connection.context = context


_local_connections: Final[WeakSet[Any]] = WeakSet()
"""The byte streams that local credentials have admitted."""


class _Local:
    """Stands in for TLS credentials: admits only connections of one local kind, and leaves them plaintext."""

    def __init__(self, kind: LocalConnectionType) -> None:
        self._kind = kind

    async def watch(self) -> None:
        """Return: there is nothing to reload."""

    async def accept(self, transport: ByteStream) -> ByteStream:
        """Return the stream, or close it and raise :class:`ConnectError`."""
        address = peer_of(transport).address
        if isinstance(address, tuple):
            allowed = self._kind is LocalConnectionType.LOCAL_TCP and ip_address(_host(address[0])).is_loopback
        else:
            allowed = self._kind is LocalConnectionType.UDS
        if not allowed:
            await anyio.aclose_forcefully(transport)
            raise ConnectError(f"local credentials admit only {self._kind.name} connections")
        _local_connections.add(transport)
        return transport


def _pem(value: Any, what: str) -> bytes:
    # Always bytes: TlsConfig would take other text for a path.
    if not isinstance(value, bytes | str):
        raise TypeError(f"{what} must be PEM as bytes, not {type(value).__name__}")
    return value.encode() if isinstance(value, str) else value


def _materials_of(configuration: object) -> Materials:
    if not isinstance(configuration, ServerCertificateConfiguration):
        raise TypeError(f"expected a grpc.ServerCertificateConfiguration, not {type(configuration).__name__}")
    materials: Materials = configuration._certificate_configuration
    return materials


def ssl_server_certificate_configuration(
    private_key_certificate_chain_pairs: Pairs, root_certificates: bytes | None = None
) -> ServerCertificateConfiguration:
    """Return a server's pairs of a PEM key and a PEM chain, and the roots that verify its clients."""
    ca = None if root_certificates is None else _pem(root_certificates, "root_certificates")
    materials = tuple(
        TlsMaterial(private_key=_pem(key, "a private key"), certificate=_pem(chain, "a certificate chain"), ca=ca)
        for key, chain in private_key_certificate_chain_pairs or ()
    )
    if not materials:
        raise ValueError("a server needs at least one pair of a private key and a certificate chain")
    return ServerCertificateConfiguration(materials)


def ssl_server_credentials(
    private_key_certificate_chain_pairs: Pairs,
    root_certificates: bytes | None = None,
    require_client_auth: bool = False,
) -> ServerCredentials:
    """Return TLS credentials. Of several pairs, a client gets the one for the name it requests, or else the first."""
    configuration = ssl_server_certificate_configuration(private_key_certificate_chain_pairs, root_certificates)
    if require_client_auth and root_certificates is None:
        raise ValueError("require_client_auth needs the root_certificates that verify clients")
    return ServerCredentials(partial(_Tls, _materials_of(configuration), None, require_client_auth))


def dynamic_ssl_server_credentials(
    initial_certificate_configuration: ServerCertificateConfiguration,
    certificate_configuration_fetcher: Callable[[], ServerCertificateConfiguration | None],
    require_client_authentication: bool = False,
) -> ServerCredentials:
    """Return TLS credentials whose fetcher is called in a thread before each handshake.

    It returns a new configuration, or None to keep the current one. That is also kept if the fetcher fails.
    """
    materials = _materials_of(initial_certificate_configuration)
    fetcher: Any = certificate_configuration_fetcher
    if not callable(fetcher):
        raise TypeError(f"certificate_configuration_fetcher must be callable, not {type(fetcher).__name__}")
    return ServerCredentials(partial(_Tls, materials, fetcher, require_client_authentication))


def local_server_credentials(
    local_connect_type: LocalConnectionType = LocalConnectionType.LOCAL_TCP,
) -> ServerCredentials:
    """Return credentials that admit only loopback TCP or only Unix socket connections, without encryption."""
    return ServerCredentials(partial(_Local, LocalConnectionType(local_connect_type)))


def insecure_server_credentials() -> ServerCredentials:
    """Return credentials for a plaintext port."""
    return ServerCredentials(lambda: None)


def xds_server_credentials(fallback_credentials: ServerCredentials) -> NoReturn:
    """Raise :class:`NotImplementedError`: xDS is not supported."""
    raise unsupported("xDS")


def alts_server_credentials() -> NoReturn:
    """Raise :class:`NotImplementedError`: ALTS is not supported."""
    raise unsupported("ALTS")


def load(credentials: object) -> Any:
    """Return the ``tls`` argument of ``Server.listen``. Raises :class:`ConfigurationError` for bad certificates."""
    if not isinstance(credentials, ServerCredentials):
        raise TypeError(f"server_credentials must be a grpc.ServerCredentials, not {type(credentials).__name__}")
    return credentials._credentials()


def _host(host: str) -> str:
    """Return the address of a peer, as IPv4 if it is an IPv4 client of a dual-stack socket."""
    return host.removeprefix("::ffff:") if "." in host else host


def peer_uri(call: ServerStream[Any, Any]) -> str:
    """Return the client's address in grpcio's form."""
    address = call.peer.address
    if not isinstance(address, tuple):
        return f"unix:{address or ''}"
    host = _host(address[0])
    return f"ipv6:%5B{host.replace('%', '%25')}%5D:{address[1]}" if ":" in host else f"ipv4:{host}:{address[1]}"


def auth_context(call: ServerStream[Any, Any]) -> dict[str, list[bytes]]:
    """Return the security properties of a call's connection, by grpcio's names."""
    transport = call._call_state.stream.connection.attributes
    session = attribute_of(transport, TLSAttribute.ssl_object)
    if session is None:
        local = transport in _local_connections
        level = "TSI_PRIVACY_AND_INTEGRITY" if local and not isinstance(call.peer.address, tuple) else None
        pairs = [("transport_security_type", "local" if local else "insecure")]
        pairs.append(("security_level", level or "TSI_SECURITY_NONE"))
    else:
        pairs = [("transport_security_type", "ssl"), ("security_level", "TSI_PRIVACY_AND_INTEGRITY")]
        pairs.append(("ssl_session_reused", "true" if session.session_reused else "false"))
    certificate = call.peer.certificate
    if certificate is not None:
        subject = [pair for part in certificate.details.get("subject", ()) for pair in part]
        pairs.append(("x509_subject", ",".join(_attribute(*pair) for pair in reversed(subject))))
        pairs.append(("x509_pem_cert", ssl.DER_cert_to_PEM_cert(certificate.der)))
        if certificate.common_name is not None:
            pairs.append(("x509_common_name", certificate.common_name))
        for (kind, _), name in zip(certificate.details.get("subjectAltName", ()), certificate.names, strict=True):
            if kind in _SAN_KEYS:
                pairs += [("x509_subject_alternative_name", name), (_SAN_KEYS[kind], name)]
        uris = [value for key, value in pairs if key == "peer_uri"]
        if len(uris) == 1 and uris[0].startswith("spiffe://"):
            pairs.append(("peer_spiffe_id", uris[0]))
    properties: dict[str, list[bytes]] = {}
    for key, value in pairs:
        properties.setdefault(key, []).append(value.encode())
    return properties


def _attribute(name: str, value: str) -> str:
    """Return one attribute of a distinguished name (RFC 2253 §2.3)."""
    escaped = "".join(f"\\{mark}" if mark in ',+"\\<>;' else mark for mark in value)
    return f"{_SHORT_NAMES.get(name, name)}={escaped}"
