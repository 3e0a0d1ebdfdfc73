"""grpclib's ``Configuration`` class, and its translation to orbit_net's channel and server settings."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any, Final

from grpclib.config import Configuration

from orbit_net._rpc.http2 import KeepaliveSettings, PeerTimeoutSettings, ServerKeepaliveSettings
from orbit_net._rpc.http2.keepalive import LimitedKeepalive
from orbit_net._rpc.http2.settings import DefaultSize
from orbit_net.client import BackoffPolicy, ChannelSettings
from orbit_net.grpclib._forwarding import other_names
from orbit_net.server import ServerSettings

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = ["Configuration", "channel_settings", "server_settings"]
__getattr__ = other_names(__name__)

_LARGEST: Final = 2**31 - 1
"""Bytes: grpclib knows no limit, and protobuf no larger message."""
_THROTTLED_PINGS: Final = 600.0
"""Seconds between pings where grpclib sends none: twice a default server's minimum."""


def channel_settings(config: Configuration | None, authority: str | None = None) -> ChannelSettings:
    """Return channel settings that mimic grpclib, where each call may start a new connection attempt."""
    config = (config or Configuration()).__for_client__()
    return ChannelSettings(
        max_receive_message=_LARGEST,
        stream_window=_window(config, "http2_stream_window_size"),
        connection_window=_window(config, "http2_connection_window_size"),
        authority=authority,
        backoff=BackoffPolicy(on_demand=0.0),
        keepalive=_client_keepalive(_private(config)),
    )


def _client_keepalive(private: Mapping[str, Any]) -> KeepaliveSettings:
    common = {name: private[f"keepalive_{name}"] for name in ("time", "timeout", "permit_without_calls")}
    if common["time"] is None:
        return KeepaliveSettings(**common)
    return LimitedKeepalive(
        **common,
        min_interval=private["http2_min_sent_ping_interval_without_data"] or 0.0,
        max_without_data=private["http2_max_pings_without_data"] or 0,
        throttled_interval=_THROTTLED_PINGS,
    )


def server_settings(config: Configuration | None = None) -> ServerSettings:
    """Return server settings that accept slow readers and frequent pings, as grpclib's server does."""
    config = (config or Configuration()).__for_server__()
    private = _private(config)
    return ServerSettings(
        max_receive_message=_LARGEST,
        stream_window=_window(config, "http2_stream_window_size"),
        connection_window=_window(config, "http2_connection_window_size"),
        response_headers="first-reply",
        patience=PeerTimeoutSettings(stall=inf),
        keepalive=ServerKeepaliveSettings(
            time=private["keepalive_time"],
            timeout=private["keepalive_timeout"],
            min_ping_interval=0.0,
            permit_without_calls=True,
        ),
    )


def _window(config: Configuration, name: str) -> int:
    """Return the size of a window, marked as a default if the field still holds grpclib's own object."""
    size: int = getattr(config, name)
    return DefaultSize(size) if size is getattr(Configuration, name) else size


def _private(config: Configuration) -> Mapping[str, Any]:
    """Return the configuration's fields, including the underscored ones that programs commonly set."""
    return {name.removeprefix("_"): value for name, value in vars(config).items()}
