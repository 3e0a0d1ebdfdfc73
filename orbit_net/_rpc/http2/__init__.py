"""Sans-IO HTTP/2 and gRPC framing. Nothing here awaits, does I/O, logs, reads a clock or uses randomness."""

from orbit_net._rpc.http2.connection import H2Connection
from orbit_net._rpc.http2.connection_age import ConnectionAgeSettings
from orbit_net._rpc.http2.counters import Counters
from orbit_net._rpc.http2.events import (
    ConnectionFailed,
    Event,
    GoAwayReceived,
    HeadersReceived,
    LateTrailers,
    MessagesReceived,
    PingAcknowledged,
    SettingsReceived,
    StreamEnded,
    StreamFailed,
    StreamReset,
    TrailersReceived,
)
from orbit_net._rpc.http2.header_block import HeaderBlock
from orbit_net._rpc.http2.hpack import HeaderTemplate
from orbit_net._rpc.http2.keepalive import KeepaliveSettings, ServerKeepaliveSettings
from orbit_net._rpc.http2.limits import FloodLimits
from orbit_net._rpc.http2.peer_timeouts import PeerTimeoutSettings
from orbit_net._rpc.http2.settings import WireSettings

__all__ = [
    "ConnectionAgeSettings",
    "ConnectionFailed",
    "Counters",
    "Event",
    "FloodLimits",
    "GoAwayReceived",
    "H2Connection",
    "HeaderBlock",
    "HeaderTemplate",
    "HeadersReceived",
    "KeepaliveSettings",
    "LateTrailers",
    "MessagesReceived",
    "PeerTimeoutSettings",
    "PingAcknowledged",
    "ServerKeepaliveSettings",
    "SettingsReceived",
    "StreamEnded",
    "StreamFailed",
    "StreamReset",
    "TrailersReceived",
    "WireSettings",
]
