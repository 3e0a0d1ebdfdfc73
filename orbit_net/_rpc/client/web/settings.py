"""The options of a channel that uses gRPC-Web or Connect."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass
from typing import Literal

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, instance, invalid_argument, seconds, settle, wholes
from orbit_net.errors import ConfigurationError


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True)
class WebProtocol:
    """gRPC-Web or Connect with options, for a channel's ``protocol``. A browser manages connections itself.

    Args:
        name: "grpc-web" or "connect".
        http_version: "1.1" or "2". By default TLS negotiates it, and plaintext uses HTTP/1.1.
        max_connections: HTTP/1.1 connections to one server. Each carries one call at a time, and further calls wait.
        max_idle: Seconds that an unused HTTP/1.1 connection is kept. Keep it below the server's limit, which is often
            5 seconds: a call fails if the server closes the connection just as the request is sent. A shorter
            ``Keep-Alive: timeout`` of the server takes precedence.
        use_get: With Connect, use GET for unary methods with ``idempotency_level = NO_SIDE_EFFECTS``. Responses can
            then be cached, and request messages appear in access logs.
        half_duplex: Allow bidirectional calls over HTTP/1.1. Each must end its request before it needs a response.
        cookies: In a browser, send and store cookies also for a server of another origin.

    Example::

        Channel("https://example.com/api", protocol=WebProtocol("connect", use_get=True))
    """

    name: Literal["grpc-web", "connect"]
    _: KW_ONLY
    http_version: Literal["1.1", "2"] | None = None
    max_connections: int = 100
    max_idle: Seconds = seconds(4.0)
    use_get: bool = False
    half_duplex: bool = False
    cookies: bool = False

    def __post_init__(self) -> None:
        if self.name not in ("grpc-web", "connect"):
            raise invalid_argument("WebProtocol.name", self.name, "'grpc-web' or 'connect'")
        if self.http_version not in (None, "1.1", "2"):
            raise invalid_argument("WebProtocol.http_version", self.http_version, "'1.1', '2' or None")
        wholes(self, "max_connections")
        settle(self, "max_idle")
        for name in ("use_get", "half_duplex", "cookies"):
            instance(f"WebProtocol.{name}", getattr(self, name), bool, optional=False)
        if self.use_get and self.name != "connect":
            raise ConfigurationError("WebProtocol.use_get needs Connect: gRPC-Web has only POST")
