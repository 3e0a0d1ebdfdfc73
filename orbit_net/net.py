"""The transport layer: addresses, sockets, TLS and HTTP/2 connections."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports
from orbit_net._rpc.transport.connection import Connection
from orbit_net._rpc.transport.connection_timers import UpkeepSettings
from orbit_net._rpc.transport.security.tls import TlsConfig, TlsMaterial
from orbit_net._rpc.transport.sockets.address import (
    Address,
    TcpAddress,
    UnixAddress,
    parse_target,
)
from orbit_net._rpc.transport.sockets.certificate import Certificate
from orbit_net._rpc.transport.sockets.connector import connect
from orbit_net._rpc.transport.sockets.proxy import ENVIRONMENT
from orbit_net._rpc.transport.sockets.socket import (
    Peer,
    listen,
    lookup,
    prepare,
)
from orbit_net._rpc.transport.sockets.socket_stream import SocketStream
from orbit_net._rpc.transport.stream import Failure, Stream

if TYPE_CHECKING:
    from orbit_net._rpc.transport.security.credentials import Credentials
    from orbit_net._rpc.transport.security.tls_stream import TlsStream
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._rpc.transport.security.credentials": ["Credentials"],
            "orbit_net._rpc.transport.security.tls_stream": ["TlsStream"],
        },
    )

__all__ = [
    "ENVIRONMENT",
    "Address",
    "Certificate",
    "Connection",
    "Credentials",
    "Failure",
    "Peer",
    "SocketStream",
    "Stream",
    "TcpAddress",
    "TlsConfig",
    "TlsMaterial",
    "TlsStream",
    "UnixAddress",
    "UpkeepSettings",
    "connect",
    "listen",
    "lookup",
    "parse_target",
    "prepare",
]
