"""Configuration of the invocation streams between nodes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Literal, TypeVar, get_args

from orbit_net._base.public import set_module
from orbit_net._base.validation import (
    Seconds,
    instance,
    invalid_argument,
    seconds,
    settle,
    wholes,
)
from orbit_net._transports.common.auth.cluster_security import tls_of
from orbit_net._transports.common.silence import PeerKind, noticing_silence
from orbit_net._transports.streams.sizes import ENVELOPE
from orbit_net.client import BackoffPolicy, ChannelSettings

if TYPE_CHECKING:
    from orbit_net.model import NodeId
    from orbit_net.net import TlsConfig
    from orbit_net.security import ClusterSecurity


Tls = TypeVar("Tls")


Greeting = Literal["required", "tried", "skipped"]
"""Whether a link's handshake is required, tried or skipped."""


@set_module("orbit_net.actors")
@dataclass(frozen=True, slots=True, kw_only=True)
class LinkSettings:
    """Timeouts and limits of actor invocations between nodes. Times are seconds or :class:`~datetime.timedelta`.

    A *link* is the gRPC stream that carries a node's invocations to one peer.

    Args:
        timeout: The default limit for an invocation, over all attempts.
        max_pending: Maximum invocations queued or in flight per link. Further callers wait.
        max_queued: Maximum unsent bytes per link. Further callers wait.
        max_message: Maximum UTF-8 bytes of the arguments and the result; use the same on all nodes. The default is
            below gRPC's usual 4 MiB, since an oversized message ends the whole stream. Servers with actor services
            accept 16 MiB unless their settings allow more.
        max_attempts: Maximum deliveries of an idempotent invocation over one link.
        connect_timeout: Limit for connecting and the handshake, and for a stopped peer's last responses.
        backoff: Delays between connection attempts, and between retries of undelivered invocations.
        greeting: Whether a new link asks the peer for its node ID (the handshake). "required" fails without an answer.
            "tried" continues without one, as Orbit-RS needs, and caches that. "skipped" does not ask. A peer that has
            not identified itself gets arguments by position.
        greetings: Handshake modes for individual nodes.
        greeting_wait: How long "tried" waits for the handshake after the response headers.
        channel: Settings of the underlying channels. Without a ``keepalive``, that of ``TransportConfig()`` applies.
    """

    timeout: Seconds = seconds(30.0)
    max_pending: int = 1_024
    max_queued: int = 1_048_576
    max_message: int = 4_000_000
    max_attempts: int = 8
    connect_timeout: Seconds = seconds(5.0)
    backoff: BackoffPolicy = field(default_factory=lambda: BackoffPolicy(initial=0.05, maximum=2.0))
    greeting: Greeting = "tried"
    greetings: Mapping[NodeId, Greeting] = field(default_factory=dict)
    greeting_wait: Seconds = seconds(0.5)
    channel: ChannelSettings = field(default_factory=ChannelSettings)

    def __post_init__(self) -> None:
        settle(self, "timeout", "connect_timeout", "greeting_wait", endless=True)
        wholes(self, "max_pending", "max_queued", "max_message", "max_attempts")
        if not isinstance(self.greetings, Mapping):
            raise invalid_argument("LinkSettings.greetings", self.greetings, "a mapping of node ids")
        for greeting in (self.greeting, *self.greetings.values()):
            if greeting not in get_args(Greeting):
                raise invalid_argument("LinkSettings.greeting", greeting, f"one of {', '.join(get_args(Greeting))}")
        instance("LinkSettings.backoff", self.backoff, BackoffPolicy, optional=False)
        instance("LinkSettings.channel", self.channel, ChannelSettings, optional=False)

    def channel_settings(self) -> ChannelSettings:
        """Return this object's gRPC channel settings, with a receive limit that fits the largest actor response."""
        least = self.max_message + ENVELOPE
        channel = noticing_silence(self.channel, PeerKind.NODE)
        return replace(channel, max_receive_message=max(channel.max_receive_message, least))


def secured(
    settings: LinkSettings, tls: Tls, security: ClusterSecurity | None, node_id: NodeId
) -> tuple[LinkSettings, Tls | TlsConfig | None]:
    """Return the link settings and TLS settings that authenticate connections as ``node_id``.

    Raises :class:`ConfigurationError` if both ``tls`` and ``security`` are given.
    """
    chosen = tls_of(security, tls)
    if security is not None:
        settings = replace(settings, channel=security.introduced(node_id, settings.channel))
    return settings, chosen
