"""The route from a gRPC-Web or Connect channel to its server.

This module derives the URL, the proxy and the request headers from the channel's arguments. It also chooses the
transport: HTTP/1.1, HTTP/2 or a JavaScript runtime's ``fetch``.

How a call gets through an HTTP proxy depends on the call's transport:

- TLS or HTTP/2: It uses the same tunnel as native gRPC.
- Plaintext HTTP/1.1: The proxy in ``proxy=``, ``grpc_proxy`` or ``http_proxy`` forwards it. If the channel sets an
  ``authority``, a tunnel is used instead.
- A target such as ``static:``: Only ``proxy=`` applies, as a tunnel.
"""

from __future__ import annotations

import os
import re
import sys
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

import anyio
from anyio.streams.tls import TLSAttribute
from grpclib.const import Cardinality

from orbit_net._base.validation import invalid_argument
from orbit_net._rpc.client.config.method_table import MethodTable
from orbit_net._rpc.client.idempotency import is_safe
from orbit_net._rpc.client.web.fetch import FetchClient
from orbit_net._rpc.client.web.http2 import Http2Client
from orbit_net._rpc.client.web.protocols import ConnectGetClient, ConnectStreamClient, ConnectUnaryClient, GrpcWebClient
from orbit_net._rpc.client.web.settings import WebProtocol
from orbit_net._rpc.client.web.stream import WebTemplate
from orbit_net._rpc.transport.security.tls import TlsConfig, tls_for
from orbit_net._rpc.transport.sockets.address import TcpAddress, parse_target, refuse_user, split_scheme
from orbit_net._rpc.transport.sockets.connector import connect
from orbit_net._rpc.transport.sockets.loss import attribute_of
from orbit_net._rpc.transport.sockets.proxy import ENVIRONMENT, PLAINTEXT_PROXIES, choose_proxy
from orbit_net._rpc.transport.sockets.redaction import without_credentials
from orbit_net._rpc.transport.sockets.socket import Peer
from orbit_net._rpc.transport.sockets.tunnel import connect_through
from orbit_net.errors import ConfigurationError, ConnectError

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable
    from ssl import SSLContext

    from anyio.abc import ByteStream

    from orbit_net._rpc.client.settings import ChannelSettings
    from orbit_net._rpc.client.stream import Connector
    from orbit_net._rpc.client.web.connection import WebConnection
    from orbit_net._rpc.client.web.protocols import Adapter
    from orbit_net._rpc.transport.connection import Connection
    from orbit_net._rpc.transport.security.credentials import Credentials
    from orbit_net._rpc.transport.sockets.proxy import Proxy

_URL: Final = re.compile(r"(?is)(https?://[^/?#]*)([^?#]*)(.*)")
_NO_SCHEME: Final = re.compile(r"(localhost|[\w-]+\.[\w.-]+|\[[\w:.]+\])(:\d+)?/")
_ALPN: Final = {None: ("h2", "http/1.1"), "1.1": ("http/1.1",), "2": ("h2",)}


class WebEndpoint:
    """Interprets the arguments of a web channel. ``own_route`` means that it has a connector, a dial or a resolver.

    Attributes:
        origin: The target without its path.
        connector: Replaces the channel's if requests go to a plaintext proxy or to fetch.
        proxy: Replaces the channel's.
    """

    def __init__(
        self,
        protocol: Any,
        target: str,
        settings: ChannelSettings,
        tls: TlsConfig | SSLContext | Credentials | None,
        proxy: str | None,
        *,
        own_route: bool,
    ) -> None:
        if not isinstance(protocol, WebProtocol) and protocol not in ("grpc-web", "connect"):
            raise invalid_argument("protocol", protocol, "'grpc', 'grpc-web', 'connect' or a WebProtocol")
        self.protocol = protocol if isinstance(protocol, WebProtocol) else WebProtocol(protocol)
        if settings.authenticate is not None:
            raise ConfigurationError(f"{self.protocol.name} cannot authenticate connections; use call credentials")
        self.settings = settings
        self.uses_fetch = not own_route and sys.platform == "emscripten"
        split_scheme(target)
        if not own_route and (start := _NO_SCHEME.match(without_credentials(target))):
            raise ConfigurationError(f"a target with a path must start with http:// or https://, not {start[0]!r}")
        self.origin, self._prefix = _split(_absolute(target) if self.uses_fetch else target)
        self.alpn = _ALPN[self.protocol.http_version]
        self.secure = tls_for(self.origin, tls) is not None
        self.connector: Connector | None = None
        self.proxy = proxy
        self._forwarder: Proxy | None = None
        if self.uses_fetch:
            if tls not in (None, TlsConfig()) or proxy not in (None, ENVIRONMENT) or settings.authority is not None:
                raise ConfigurationError("certificates, a proxy and an authority cannot be set for a browser's fetch")
            if not isinstance(address := parse_target(self.origin), TcpAddress):
                raise ConfigurationError(f"the target {target!r} is a Unix socket, which fetch cannot reach")
            self._peer, self.connector = Peer((address.host, address.port)), partial(connect, address)
        elif not (own_route or self.secure or self.protocol.http_version == "2"):
            self._route_plaintext(proxy)

    def _route_plaintext(self, proxy: str | None) -> None:
        try:
            parse_target(self.origin)
        except ConfigurationError:  # its resolver gives the addresses, and only a tunnel can choose among them
            self.proxy = None if proxy == ENVIRONMENT else proxy
            return
        chosen, self.proxy = choose_proxy(proxy, self.origin, os.environ, PLAINTEXT_PROXIES), None
        if chosen is None:
            return
        settings = self.settings
        if settings.authority is None:
            # Proxies often allow CONNECT only to port 443, and expect plaintext requests themselves (RFC 9112 §3.2.2).
            self._forwarder, self.connector = chosen[0], partial(_connect_to_proxy, chosen[0], settings)
        else:  # a forwarded request names one host, so it would go to the authority instead of the target
            limit, probes = settings.connect_timeout / 2, settings.keepalive.tcp_time
            self.connector = partial(connect_through, *chosen, timeout=limit, tcp_keepalive=probes)

    def method_table(self, *args: Any, **options: Any) -> WebMethodTable:
        """Return the channel's method table, for the arguments of a native one."""
        return WebMethodTable(self.protocol, self._prefix, self._forwarder, *args, **options)

    async def open(self, connector: Connector, http2: Callable[[ByteStream], Connection]) -> WebConnection:
        """Connect, and return the transport for the HTTP version."""
        if self.uses_fetch:
            return FetchClient(self._peer, cookies=self.protocol.cookies)
        from orbit_net._rpc.client.web.http1 import Http1Pool  # noqa: PLC0415 - a browser does not need h11

        first = await connector()
        if self.protocol.http_version == "2" or _is_http2(first):
            return Http2Client(http2(first))
        return Http1Pool(first, partial(_connect_http1, connector), self.protocol, self.settings)


def _absolute(target: str) -> str:
    """Put the origin of the page or worker before a target that is only a path."""
    if not target.startswith("/") or target.startswith("//"):
        return target
    origin = getattr(getattr(import_module("js"), "location", None), "origin", "")
    if not _URL.fullmatch(origin):
        raise ConfigurationError("a target that is only a path needs a page with an http:// or https:// origin")
    return origin + target


def _split(target: str) -> tuple[str, str]:
    """Return a target's origin, and its path without a final slash."""
    url = _URL.fullmatch(target)
    if url is None:
        return target, ""
    if url[3]:  # not shown: a query may hold a token
        shown = without_credentials(target).partition("?")[0].partition("#")[0]
        raise ConfigurationError(f"the target {shown!r} is followed by a query or a fragment; use metadata instead")
    refuse_user(target)
    return url[1], quote(url[2].rstrip("/"), safe="/%:@!$&'()*+,;=")


def _is_http2(stream: ByteStream) -> bool:
    return attribute_of(stream, TLSAttribute.alpn_protocol) == "h2"


async def _connect_http1(connector: Connector) -> ByteStream:
    stream = await connector()
    if _is_http2(stream):
        await anyio.aclose_forcefully(stream)
        raise ConnectError("the server has changed from HTTP/1.1 to HTTP/2")
    return stream


async def _connect_to_proxy(proxy: Proxy, settings: ChannelSettings) -> ByteStream:
    try:
        return await connect(proxy.address, tcp_keepalive=settings.keepalive.tcp_time)
    except ConnectError as error:
        raise ConnectError(f"the proxy {proxy} is unreachable: {error}") from error.__cause__


class WebMethodTable(MethodTable):
    """A method table whose paths start with ``prefix``. Requests to a forwarding ``proxy`` name the whole URL."""

    __slots__ = ("_prefix", "_protocol", "_proxy")

    def __init__(self, protocol: WebProtocol, prefix: str, proxy: Proxy | None, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._protocol = protocol
        self._prefix = prefix
        self._proxy = proxy

    def _key(self, path: str, compression: str | None, cardinality: Cardinality) -> Hashable:
        return path, compression, cardinality._value_

    def _template(self, path: str, compression: str | None, cardinality: Cardinality) -> WebTemplate:
        adapter, proxy = self._adapter(path, cardinality), self._proxy
        # Virtual hosts and signatures expect no default port.
        host = self.authority.removesuffix(b":443" if self._scheme == b"https" else b":80")
        origin = b"" if proxy is None else b"http://" + host
        codec = self.content_type.partition(b"+")[2] or b"proto"
        fields = [
            (b":method", b"POST"),
            (b":scheme", self._scheme),
            (b":path", origin + f"{self._prefix}/{path.removeprefix('/')}".encode()),
            (b":authority", host),
            *adapter.request_fields(codec, compression, self._settings.accept_compression),
            (b"user-agent", self._user_agent),
        ]
        if proxy is not None and proxy.authorization is not None:
            fields.append((b"proxy-authorization", proxy.authorization.encode()))
        return WebTemplate(fields, adapter, cardinality, self._settings, compression)

    def _adapter(self, path: str, cardinality: Cardinality) -> type[Adapter]:
        if self._protocol.name == "grpc-web":
            return GrpcWebClient
        if cardinality is not Cardinality.UNARY_UNARY:
            return ConnectStreamClient
        return ConnectGetClient if self._protocol.use_get and is_safe(path) else ConnectUnaryClient
