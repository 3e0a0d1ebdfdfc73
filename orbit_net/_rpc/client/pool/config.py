"""The transport settings that Orbit's network layer documents, and what they mean for channels and calls."""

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
"""What is tried again: lost and refused connections, a server's timeout, a server that is overloaded."""

_MAX_BACKOFF = 120.0
_MAX_RECONNECT = 5.0
"""Seconds between two attempts to connect while calls wait for a connection: a node that is back is found soon."""


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class TransportConfig:
    """How a node talks to other nodes. Durations are seconds or :class:`~datetime.timedelta`, sizes are bytes.

    The defaults are those of Orbit's production configuration, except that silence is not probed where an optional
    duration is None:

    - ``max_connections_per_endpoint``: a further connection is opened only while the open ones are full; 2 to 5 do for
      development, 10 to 20 for production, up to 50 for a high throughput.
    - ``connect_timeout``: for one attempt, up to the server's SETTINGS.
    - ``request_timeout``: for one attempt of a call with one reply; two or three times the expected P99. An attempt
      that takes longer is given up and the call tried again like one that failed, within its own timeout or deadline,
      which is over all its attempts; it has none unless its caller names one. A stream of replies ends by its own
      deadline only.
    - ``keep_alive_interval``, ``keep_alive_timeout``: seconds of silence until a PING, and until the connection is
      given up after it (20 for None). ``tcp_keepalive`` is the same for the system's own probes.
    - ``max_message_size``: both ways.
    - ``retry_attempts``: retries after the first attempt, 0 for none, as many as are asked for: gRPC's limit of five
      attempts is lifted on the channels of these settings. Tried again are UNAVAILABLE, DEADLINE_EXCEEDED and
      RESOURCE_EXHAUSTED, so a call may be carried out more than once; one that must not be is made with
      ``retry=False``. The n-th retry waits for ``retry_backoff_initial * retry_backoff_multiplier ** (n - 1)``, varied
      by ± 20 %, two minutes at most. A lost connection is made again by the next call, but not more often than once in
      ``retry_backoff_initial``.
    - ``http2_adaptive_window``: windows grow to what the line holds.
    - ``max_header_list``: the size of a response's headers, and of its trailers.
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
        """Return the settings of each channel."""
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
        """Return the service config for every method; with ``timeout`` False, without ``request_timeout``."""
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
