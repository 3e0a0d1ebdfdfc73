"""The settings of the etcd directory. Times in seconds, or as timedelta."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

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


@set_module("orbit_net.directory")
@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdSettings:
    """How long things may take, and how long a silent node is believed in.

    ``lease``: a node that says nothing for so long is dead and its actors are free; whole seconds, since etcd counts in
    them. Ten seconds survive an election of etcd's own, which takes one or two. The node itself trusts nine tenths of
    it, so that its last method has come to an end before another node may begin. ``timeout`` bounds one question with
    all its tries, ``try_timeout`` one try at one endpoint. ``max_cached`` owners are remembered.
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
            raise invalid_argument("EtcdSettings.lease", self.lease, "whole seconds, for etcd counts in them")
        object.__setattr__(self, "lease", int(lease))
        wholes(self, "max_cached")
        instance("EtcdSettings.channel", self.channel, ChannelSettings, optional=False)
