"""The transport layer: addresses, sockets, TLS and HTTP/2 connections."""

from typing import TYPE_CHECKING

from orbit_net._base.deprecation import renamed_names
from orbit_net._base.lazy import lazy_exports
from orbit_net._rpc.transport.connection import Connection
from orbit_net._rpc.transport.connection_timers import UpkeepSettings
from orbit_net._rpc.transport.security.tls import TlsConfig, TlsMaterial, tls_for
from orbit_net._rpc.transport.sockets.address import (
    Address,
    TcpAddress,
    UnixAddress,
    parse_address,
    parse_target,
    refuse_user,
    split_scheme,
)
from orbit_net._rpc.transport.sockets.certificate import Certificate
from orbit_net._rpc.transport.sockets.connector import connect
from orbit_net._rpc.transport.sockets.proxy import ENVIRONMENT
from orbit_net._rpc.transport.sockets.redaction import without_credentials
from orbit_net._rpc.transport.sockets.shared_address import ProcessSockets, SharedAddress
from orbit_net._rpc.transport.sockets.socket import (
    Peer,
    adopt,
    listen,
    lookup,
    peer_of,
    prepare,
    prepare_socket,
    targets_of,
)
from orbit_net._rpc.transport.sockets.socket_stream import SocketStream
from orbit_net._rpc.transport.sockets.tunnel import proxy_for, tunnel_for
from orbit_net._rpc.transport.sockets.unix_listener import UnixListener
from orbit_net._rpc.transport.stream import Failure, Stream
from orbit_net._rpc.transport.timers import Timer, Timers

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
    __getattr__ = renamed_names(__name__, {"is_cancelled": "orbit_net._base.aio.user_errors.is_cancelled"}, __getattr__)

__all__ = [
    "ENVIRONMENT",
    "Address",
    "Certificate",
    "Connection",
    "Credentials",
    "Failure",
    "Peer",
    "ProcessSockets",
    "SharedAddress",
    "SocketStream",
    "Stream",
    "TcpAddress",
    "Timer",
    "Timers",
    "TlsConfig",
    "TlsMaterial",
    "TlsStream",
    "UnixAddress",
    "UnixListener",
    "UpkeepSettings",
    "adopt",
    "connect",
    "listen",
    "lookup",
    "parse_address",
    "parse_target",
    "peer_of",
    "prepare",
    "prepare_socket",
    "proxy_for",
    "refuse_user",
    "split_scheme",
    "targets_of",
    "tls_for",
    "tunnel_for",
    "without_credentials",
]

__path__: list[str] = []  # so that Python looks for moved submodules
