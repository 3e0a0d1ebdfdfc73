"""Configuration of the etcd actor directory."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from orbit_net._base.public import set_module
from orbit_net._base.validation import (
    Seconds,
    WholeSeconds,
    duration,
    instance,
    invalid_argument,
    seconds,
    settle,
    whole_seconds,
    wholes,
)
from orbit_net.client import BackoffPolicy, ChannelSettings

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net.client import CallOptions, Channel

Answer = TypeVar("Answer")


@set_module("orbit_net.directory")
@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdSettings:
    """Settings of the actor directory in etcd. Times are seconds or :class:`~datetime.timedelta`.

    Args:
        prefix: The key prefix in etcd.
        lease: The TTL of a node's lease, in whole seconds. After it, a silent node's actors are released. The default
            outlasts an etcd election. The node itself stops using its lease after nine tenths of it.
        timeout: Limit for one request, including retries.
        try_timeout: Limit for one attempt on one endpoint.
        pause: Delay after all endpoints have failed.
        max_cached: Maximum actors in the owner cache.
        channel: Settings of the channels to etcd. Without a ``keepalive``, that of ``TransportConfig()`` applies.
    """

    prefix: str = "/orbit"
    lease: WholeSeconds = whole_seconds(10)
    timeout: Seconds = seconds(10.0)
    try_timeout: Seconds = seconds(3.0)
    pause: Seconds = seconds(0.1)
    max_cached: int = 100_000
    channel: ChannelSettings = field(
        default_factory=lambda: ChannelSettings(
            connect_timeout=3.0, backoff=BackoffPolicy(initial=0.1, maximum=2.0), max_receive_message=67_108_864
        )
    )

    def __post_init__(self) -> None:
        prefix: Any = self.prefix
        if not isinstance(prefix, str) or not prefix.startswith("/") or prefix.endswith("/"):
            raise invalid_argument("EtcdSettings.prefix", prefix, "text that begins and does not end with '/'")
        settle(self, "timeout", "try_timeout", "pause")
        lease = duration("EtcdSettings.lease", self.lease)
        if not lease.is_integer():
            raise invalid_argument("EtcdSettings.lease", self.lease, "a whole number of seconds")
        object.__setattr__(self, "lease", int(lease))
        wholes(self, "max_cached")
        instance("EtcdSettings.channel", self.channel, ChannelSettings, optional=False)


class OwnMember(Protocol):
    """The member of the key space in a client's own process. Calling it directly saves the gRPC call to it."""

    async def send_to_leader(
        self, request: Callable[[Channel, CallOptions], Awaitable[Answer]], timeout: float
    ) -> Answer:
        """Send a request to the leader once.

        Raises :class:`NotLeader` if it certainly was not executed, because no other member is known to be the leader,
        or that member is unreachable or has stepped down. After any other error the request may have been executed.
        """

    async def wait_applied(self, revision: int, timeout: float) -> bool:
        """Wait until the member has applied a revision, and return whether it did so within ``timeout`` seconds."""


class LocalFirst(tuple[str, ...]):
    """Endpoints of which the first is the node's own. A client returns to it after a failover."""

    member: OwnMember | None = None
    """The member behind the first endpoint, if it is in this process."""
    others: Callable[[], list[str]] | None = None
    """Returns the current addresses of the other members, which replace all endpoints but the first."""
    is_outside: Callable[[], bool] | None = None
    """Returns whether the node is not a member, because it waits to be added or was removed."""

    @classmethod
    def of_node(
        cls,
        address: str,
        member: OwnMember | None,
        others: Callable[[], list[str]] | None,
        is_outside: Callable[[], bool] | None,
    ) -> LocalFirst:
        """Return the endpoints of a running node's own client."""
        endpoints = cls((address,))
        endpoints.member = member
        endpoints.others = others
        endpoints.is_outside = is_outside
        return endpoints
