"""The mapping of grpcio's server options to :class:`~orbit_net.server.ServerSettings`."""

from __future__ import annotations

import math
import socket
from typing import Any, Final

from orbit_net._rpc.http2 import FloodLimits, LifeSettings, PatienceSettings, ServerKeepaliveSettings
from orbit_net._rpc.server.admission import ConnectionLimits
from orbit_net._rpc.server.settings import ServerSettings
from orbit_net.grpcio._common import ENCODING_OF, INT_MAX
from orbit_net.grpcio._types import Compression

_MAX_STREAMS: Final = 10_000
"""grpcio has no default limit on the calls of a connection. This one is far above honest use."""
_FLOOD: Final = FloodLimits(resets=_MAX_STREAMS, resets_per_second=1_000.0)
"""Allows a client to cancel all of these calls."""

_REFUSED: Final = frozenset(
    {
        "grpc.auth_context",
        "grpc.authorization_policy_provider",
        "grpc.internal.security_connector",
        "grpc.internal.server_credentials",
        "grpc.server_credentials",
    }
)
"""Options that restrict access. Ignoring one would admit clients that grpcio rejects."""


def _number(options: dict[str, Any], name: str, default: int) -> int:
    """Return an integer option. As in grpcio, a text in its place is ignored."""
    value = options.get(f"grpc.{name}")
    return default if value is None or isinstance(value, str) else int(value)


def _seconds(options: dict[str, Any], name: str, default: int = INT_MAX) -> float:
    milliseconds = _number(options, name, default)
    return math.inf if milliseconds >= INT_MAX else max(milliseconds, 1) / 1_000


def _optional_seconds(options: dict[str, Any], name: str, default: int = INT_MAX) -> float | None:
    seconds = _seconds(options, name, default)
    return None if seconds == math.inf else seconds


def reuses_port(options: dict[str, Any]) -> bool:
    """Return whether TCP ports are bound with SO_REUSEPORT, which is grpcio's default."""
    return bool(_number(options, "so_reuseport", 1)) and hasattr(socket, "SO_REUSEPORT")


def settings_of(options: dict[str, Any], compression: Compression | None) -> ServerSettings:
    """Return the settings for a server's options. Raises :class:`ValueError` for one that cannot be ignored safely."""
    for name in _REFUSED & options.keys():
        raise ValueError(f"the server option {name!r} affects security, and orbit_net.grpcio cannot honour it")
    receive = _number(options, "max_receive_message_length", 4 * 2**20)
    send = _number(options, "max_send_message_length", -1)
    # grpcio rejects some requests above the soft limit, and all above the hard one.
    soft_limit = _number(options, "max_metadata_size", 0)
    headers = _number(options, "absolute_max_metadata_size", max(16_384, soft_limit * 5 // 4))
    enabled = _number(options, "compression_enabled_algorithms_bitset", 0b111)
    accepted = [ENCODING_OF[each] for each in (Compression.Gzip, Compression.Deflate) if enabled >> each & 1]
    encoding = ENCODING_OF.get(_number(options, "default_compression_algorithm", compression or 0))
    streams = _number(options, "max_concurrent_streams", _MAX_STREAMS)
    # Without strikes, grpcio allows any number of early pings.
    strikes = _number(options, "http2.max_ping_strikes", 2)
    return ServerSettings(
        max_receive_message=INT_MAX if receive < 0 else min(receive, INT_MAX),
        max_send_message=None if send < 0 else send,
        max_concurrent_streams=min(streams, INT_MAX) if streams > 0 else _MAX_STREAMS,
        max_header_list=min(max(headers, 1_024), INT_MAX),
        stream_window=min(max(_number(options, "http2.lookahead_bytes", 262_144), 64), INT_MAX),
        compression=encoding if encoding in accepted else None,
        accept_compression=tuple(accepted),
        flood=_FLOOD,
        connections=ConnectionLimits(
            total=max(_number(options, "max_allowed_incoming_connections", INT_MAX), 1), per_peer=INT_MAX
        ),
        keepalive=ServerKeepaliveSettings(
            time=_optional_seconds(options, "keepalive_time_ms", 7_200_000),
            timeout=_seconds(options, "keepalive_timeout_ms", 20_000),
            min_ping_interval=_seconds(options, "http2.min_ping_interval_without_data_ms", 300_000) if strikes else 0,
            permit_without_calls=bool(_number(options, "keepalive_permit_without_calls", 0)) or not strikes,
        ),
        life=LifeSettings(
            max_idle=_optional_seconds(options, "max_connection_idle_ms"),
            max_age=_optional_seconds(options, "max_connection_age_ms"),
            age_grace=_optional_seconds(options, "max_connection_age_grace_ms"),
        ),
        patience=PatienceSettings(handshake=_seconds(options, "server_handshake_timeout_ms", 120_000), stall=math.inf),
        adaptive_window=bool(_number(options, "http2.bdp_probe", 0)),
    )
