"""The settings of a gRPC client channel, including its limits on retries."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from math import inf
from typing import TYPE_CHECKING, Final

from orbit_net._base.public import set_module
from orbit_net._base.validation import (
    OptionalSeconds,
    Seconds,
    instance,
    invalid_argument,
    optional_seconds,
    seconds,
    settle,
    whole,
    wholes,
)
from orbit_net._rpc.client.backoff import BackoffPolicy
from orbit_net._rpc.http2 import ConnectionAgeSettings, KeepaliveSettings, PeerTimeoutSettings, WireSettings
from orbit_net._rpc.http2.compression import ENCODINGS, accepted_with, check_encodings
from orbit_net._rpc.http2.settings import CONNECTION_WINDOW, STREAM_WINDOW, is_adaptive
from orbit_net._rpc.transport.connection_timers import UpkeepSettings

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from orbit_net._rpc.transport.connection import Connection


MAX_ATTEMPTS: Final = 5
"""Default cap on a call's attempts, whatever its policy specifies (gRFC A6, "maxAttempts")."""


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class RetrySettings:
    """Channel-wide limits on retries. The service config specifies which calls are retried.

    Request messages are buffered until the response starts, and a call that exceeds a buffer limit is not retried.
    A request of one message is kept whatever its size, but then only for transparent retries.

    Args:
        enabled: False disables retry and hedging policies, leaving only transparent retries.
        call_buffer: Bytes buffered per call.
        channel_buffer: Bytes buffered for all calls of the channel.
        max_attempts: Cap on a retry policy's attempts, including the first. Hedging is always capped at five.
    """

    enabled: bool = True
    call_buffer: int = 262_144
    channel_buffer: int = 1_048_576
    max_attempts: int = MAX_ATTEMPTS

    def __post_init__(self) -> None:
        wholes(self, "max_attempts")
        wholes(self, "call_buffer", "channel_buffer", least=0)


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True)
class ChannelSettings:
    """Settings of a channel. Durations are seconds or :class:`~datetime.timedelta`, and sizes are bytes.

    Args:
        max_receive_message: Size limit of a response message, also enforced during decompression.
        max_send_message: Size limit of a request message; None leaves it to the server.
        connect_timeout: Time limit of one connection attempt.
        backoff: Delays between connection attempts.
        stream_window: HTTP/2 receive window of each stream.
        connection_window: HTTP/2 receive window of the connection.
        compression: Default request compression, "gzip", "deflate" or "zstd"; None for none. zstd needs Python 3.14
            or the package ``backports.zstd``.
        accept_compression: The encodings accepted in responses. The default has zstd only for calls that send it.
        authority: Overrides the ``:authority`` header.
        user_agent: Overrides the ``user-agent`` header.
        retry: Channel-wide limits on retries.
        keepalive: HTTP/2 PING and TCP keepalive.
        idle_timeout: Time without calls after which a connection is closed; None keeps it open. The next call
            reconnects.
        adaptive_window: Grow both windows to the link's bandwidth-delay product, up to 16 MiB. None does so unless
            ``stream_window`` or ``connection_window`` is given.
        authenticate: Called with each new connection before calls use it, within ``connect_timeout``. An exception
            closes the connection.
        max_header_list: Size limit of response headers, and of trailers, including the status message and details.
        max_connections_per_subchannel: Connections to one address. Another is opened only while calls wait because the
            server's limit on concurrent streams is reached on all others (gRFC A105).
    """

    max_receive_message: int = 4_194_304
    max_send_message: int | None = None
    connect_timeout: Seconds = seconds(20.0)
    backoff: BackoffPolicy = field(default_factory=BackoffPolicy)
    stream_window: int = STREAM_WINDOW
    connection_window: int = CONNECTION_WINDOW
    compression: str | None = None
    accept_compression: Collection[str] = ENCODINGS
    authority: str | None = None
    user_agent: str | None = None
    retry: RetrySettings = field(default_factory=RetrySettings)
    keepalive: KeepaliveSettings = field(default_factory=KeepaliveSettings)
    idle_timeout: OptionalSeconds = optional_seconds(300.0)
    adaptive_window: bool | None = None
    authenticate: Callable[[Connection], Awaitable[None]] | None = field(default=None, repr=False)
    max_header_list: int = 16_384
    max_connections_per_subchannel: int = 1

    def __post_init__(self) -> None:
        settle(self, "connect_timeout")
        settle(self, "idle_timeout", optional=True, endless=True)
        whole("ChannelSettings.max_send_message", self.max_send_message, 0, optional=True)
        wholes(self, "max_connections_per_subchannel")
        for name in ("authority", "user_agent"):
            value = getattr(self, name)
            if value is not None and not (isinstance(value, str) and value and value.isascii() and value.isprintable()):
                raise invalid_argument(f"ChannelSettings.{name}", value, "printable ASCII, or None")
        for name, kind in (("backoff", BackoffPolicy), ("retry", RetrySettings), ("keepalive", KeepaliveSettings)):
            instance(f"ChannelSettings.{name}", getattr(self, name), kind, optional=False)
        if self.authenticate is not None and not callable(self.authenticate):
            raise invalid_argument("ChannelSettings.authenticate", self.authenticate, "an async function, or None")
        check_encodings(self.compression, self.accept_compression)
        object.__setattr__(self, "accept_compression", accepted_with(self.compression, self.accept_compression))
        self.wire()

    def wire(self) -> WireSettings:
        """Return the HTTP/2 settings that connections announce. Validates the sizes."""
        return WireSettings(
            stream_window=self.stream_window,
            connection_window=self.connection_window,
            max_header_list=self.max_header_list,
            max_message=self.max_receive_message,
        )

    def upkeep(self, *, slower: int = 1) -> UpkeepSettings:
        """Return a connection's keepalive and idle timeout settings, with the ping interval multiplied by ``slower``.

        The channel raises ``slower`` above 1 after a server sends GOAWAY with ``too_many_pings``. It then also stops
        pinging connections without calls, since most servers allow only one such ping in two hours. The result has no
        timeouts for the handshake or for blocked streams, because ``connect_timeout`` and call deadlines cover those.
        """
        keepalive = self.keepalive
        if slower > 1:
            keepalive = replace(keepalive, time=slower * keepalive.interval, permit_without_calls=False)
        return UpkeepSettings(
            keepalive=keepalive,
            life=ConnectionAgeSettings(max_idle=self.idle_timeout),
            patience=PeerTimeoutSettings(handshake=inf, stall=inf),
            adaptive_window=is_adaptive(self.adaptive_window, self.stream_window, self.connection_window),
        )
