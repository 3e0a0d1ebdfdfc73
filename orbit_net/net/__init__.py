"""Sockets and tasks: the only package that waits for the network."""

from typing import TYPE_CHECKING

from orbit_net.deprecation import renamed_names
from orbit_net.late_names import late_names
from orbit_net.net.address import (
    Address,
    TcpAddress,
    UnixAddress,
    parse_address,
    parse_target,
    refuse_user,
    split_scheme,
)
from orbit_net.net.certificate import Certificate
from orbit_net.net.connection import Connection
from orbit_net.net.connector import connect
from orbit_net.net.proxy import ENVIRONMENT
from orbit_net.net.redaction import quiet_hpack, without_credentials
from orbit_net.net.shared_address import ProcessSockets, SharedAddress
from orbit_net.net.socket import Peer, adopt, listen, lookup, peer_of, prepare, prepare_socket, targets_of
from orbit_net.net.socketstream import SocketStream
from orbit_net.net.stream import Failure, Stream
from orbit_net.net.timers import Timer, Timers
from orbit_net.net.tls import TlsConfig, TlsMaterial, tls_for
from orbit_net.net.tunnel import proxy_for, tunnel_for
from orbit_net.net.unixlistener import UnixListener
from orbit_net.net.upkeep import UpkeepSettings

if TYPE_CHECKING:
    from orbit_net.net.credentials import Credentials
    from orbit_net.net.tlsstream import TlsStream
else:
    __getattr__, __dir__ = late_names(
        __name__, {"orbit_net.net.credentials": ["Credentials"], "orbit_net.net.tlsstream": ["TlsStream"]}
    )
    __getattr__ = renamed_names(__name__, {"is_cancelled": "orbit_net.containment.is_cancelled"}, __getattr__)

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

quiet_hpack()
