"""The settings for connections between cluster nodes, and their mapping to channel settings and a service config."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_net._base.public import set_module
from orbit_net._base.validation import OptionalSeconds, Seconds, number, optional_seconds, seconds, settle, whole
from orbit_net._rpc.client.backoff import BackoffPolicy
from orbit_net._rpc.client.config.method_config import MethodConfig
from orbit_net._rpc.client.config.retry_policy import RetryPolicy
from orbit_net._rpc.client.config.service_config import ServiceConfig
from orbit_net._rpc.client.settings import MAX_ATTEMPTS, ChannelSettings, RetrySettings
from orbit_net._rpc.http2 import KeepaliveSettings
from orbit_net.status import Status

RETRYABLE = frozenset({Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.RESOURCE_EXHAUSTED})
"""The statuses that are retried: connection failures, timeouts and overload."""

_MAX_BACKOFF = 120.0
_MAX_RECONNECT = 5.0
"""Longest reconnect backoff in seconds, so that a restarted node is found quickly."""


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class TransportConfig:
    """Settings for connections between nodes, with the defaults of Orbit's production configuration.

    Durations are seconds or :class:`~datetime.timedelta`, and sizes are bytes. UNAVAILABLE, DEADLINE_EXCEEDED and
    RESOURCE_EXHAUSTED are retried if the call has not run, if its method is safe to repeat, or with ``retry=True``.

    Args:
        max_connections_per_endpoint: Another connection is opened only while the existing ones are full.
        connect_timeout: Time limit of one connection attempt, up to the server's SETTINGS.
        request_timeout: Time limit of each attempt of a call with a unary response. An attempt that exceeds it is
            retried within the call's own deadline, if it has one. Response streams are not limited.
        keep_alive_interval: Idle time before a keepalive PING; None disables them.
        keep_alive_timeout: Time to wait for the PING's acknowledgement; None means 20 seconds.
        max_message_size: Size limit of request and response messages.
        retry_attempts: Retries after the first attempt; 0 disables them. gRPC's cap of five attempts does not apply.
        retry_backoff_initial: The first retry delay, and the shortest interval between reconnects.
        retry_backoff_multiplier: The factor by which the delay grows, up to two minutes, with ±20 % jitter.
        tcp_keepalive: Idle time before TCP keepalive probes; None disables them.
        http2_adaptive_window: Grow the flow-control windows to the bandwidth-delay product.
        max_header_list: Size limit of response headers, and of trailers.
    """

    max_connections_per_endpoint: int = 10
    connect_timeout: Seconds = seconds(5.0)
    request_timeout: Seconds = seconds(30.0)
    keep_alive_interval: OptionalSeconds = optional_seconds(30.0)
    keep_alive_timeout: OptionalSeconds = optional_seconds(10.0)
    max_message_size: int = 16 * 1024 * 1024
    retry_attempts: int = 3
    retry_backoff_initial: Seconds = seconds(0.1)
    retry_backoff_multiplier: float = 2.0
    tcp_keepalive: OptionalSeconds = optional_seconds(10.0)
    http2_adaptive_window: bool = True
    max_header_list: int = 16_384

    def __post_init__(self) -> None:
        settle(self, "connect_timeout", "request_timeout", "retry_backoff_initial")
        settle(self, "keep_alive_interval", "keep_alive_timeout", "tcp_keepalive", optional=True)
        for name, least in (("max_connections_per_endpoint", 1), ("max_message_size", 1), ("retry_attempts", 0)):
            whole(f"TransportConfig.{name}", getattr(self, name), least)
        whole("TransportConfig.max_header_list", self.max_header_list, 1_024)
        number("TransportConfig.retry_backoff_multiplier", self.retry_backoff_multiplier, 1)

    def channel_settings(self) -> ChannelSettings:
        """Return the :class:`~orbit_net.client.ChannelSettings` with this configuration's limits and timeouts."""
        initial, timeout = self.retry_backoff_initial, self.keep_alive_timeout
        return ChannelSettings(
            keepalive=KeepaliveSettings(
                time=self.keep_alive_interval,
                timeout=KeepaliveSettings().timeout if timeout is None else timeout,
                permit_without_calls=True,  # an idle connection of a pool is kept for the next call
                tcp_time=self.tcp_keepalive,
            ),
            idle_timeout=None,  # the pool decides what is idle
            adaptive_window=self.http2_adaptive_window,
            max_receive_message=self.max_message_size,
            max_header_list=self.max_header_list,
            max_send_message=self.max_message_size,
            connect_timeout=self.connect_timeout,
            retry=RetrySettings(max_attempts=max(self.retry_attempts + 1, MAX_ATTEMPTS)),
            backoff=BackoffPolicy(
                initial=initial,
                multiplier=self.retry_backoff_multiplier,
                maximum=max(initial, _MAX_RECONNECT),
                on_demand=initial,
            ),
        )

    def service_config(self, *, timeout: bool = True) -> ServiceConfig:
        """Return a gRPC service config that applies this configuration's retries and request timeout to all methods.

        ``timeout=False`` leaves out the request timeout.
        """
        retry = None
        if self.retry_attempts:
            initial = self.retry_backoff_initial
            retry = RetryPolicy(
                max_attempts=self.retry_attempts + 1,
                initial_backoff=initial,
                max_backoff=max(initial, _MAX_BACKOFF),
                backoff_multiplier=self.retry_backoff_multiplier,
                retryable_status_codes=RETRYABLE,
            )
        limit = self.request_timeout if timeout else None
        return ServiceConfig(methods=(MethodConfig(attempt_timeout=limit, retry=retry),))
