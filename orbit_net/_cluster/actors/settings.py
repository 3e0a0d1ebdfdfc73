"""The settings of actors, links and nodes. Times in seconds or as timedelta, sizes in bytes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final, Literal, TypeVar, get_args

from orbit_net._base.public import set_module
from orbit_net._base.validation import (
    OptionalSeconds,
    Seconds,
    instance,
    invalid_argument,
    optional_seconds,
    seconds,
    settle,
    wholes,
)
from orbit_net.client import BackoffPolicy, ChannelSettings
from orbit_net.security import tls_of

if TYPE_CHECKING:
    from orbit_net.model import NodeId
    from orbit_net.net import TlsConfig
    from orbit_net.security import ClusterSecurity


Tls = TypeVar("Tls")

Greeting = Literal["required", "tried", "skipped"]
"""Whether a peer must say who it is, is asked and need not, or is not asked."""

_AROUND: Final = 65_536
"""Bytes of a message beside the value: the names of nodes."""


@set_module("orbit_net.messaging")
@dataclass(frozen=True, slots=True, kw_only=True)
class ActorSettings:
    """How many actors a node holds, and for how long.

    ``idle``: an actor without an invocation for so long is deactivated; five minutes keep a conversation's actors and
    let go of the rest. ``max_actors`` and ``max_mailbox`` (invocations that wait for one actor) bound memory: above
    them an invocation is refused, which its caller may repeat. ``deactivation`` bounds ``on_deactivate``.

    ``cancel_lost``: a method that runs when its node loses its lease is cancelled, for the next activation may begin a
    tenth of the lease later; without it, the method goes on, and only its fence tells it from the next one's.

    ``slow_turn``: a method or hook that runs for longer is logged, and shown by ``orbit-net status``. ``max_turn``: a
    method or ``on_activate`` that runs for longer is cancelled, and its caller gets ``InvocationFailed``; None sets no
    limit.
    """

    idle: Seconds = seconds(300.0)
    max_actors: int = 100_000
    max_mailbox: int = 1_024
    deactivation: Seconds = seconds(10.0)
    cancel_lost: bool = True
    slow_turn: Seconds = seconds(10.0)
    max_turn: OptionalSeconds = optional_seconds(None)

    def __post_init__(self) -> None:
        settle(self, "idle", "deactivation", "slow_turn", endless=True)
        settle(self, "max_turn", optional=True, endless=True)
        wholes(self, "max_actors", "max_mailbox")


@set_module("orbit_net.messaging")
@dataclass(frozen=True, slots=True, kw_only=True)
class LinkSettings:
    """How a link holds, repeats and gives up.

    ``timeout``: an invocation's whole time where its caller names none. ``max_pending`` invocations, or
    ``max_queued`` bytes not yet handed to the stream, make the next caller wait: enough to fill a round trip, little
    enough that a stalled peer costs megabytes and not the machine. ``max_message``: bytes of the arguments and of the
    value of one invocation, the same on all nodes. It stays under gRPC's usual 4 MiB, for a message that the other side
    does not take would end the stream with everything in it; servers of actors take 16 MiB, and those that are to take
    more say so in their settings. ``max_attempts``: deliveries of one idempotent
    invocation, and hops of a message that looks for its actor. ``connect_timeout`` bounds one connection, up to the
    peer's telling who it is, and the wait for the last answers of a peer that has gone. ``backoff`` is for connections
    and for invocations that reached no actor; it begins far below gRPC's second, for a peer that restarts is back in
    less.

    ``greeting``: a peer is asked in each stream who it is. "tried": one that has not said ``greeting_wait`` after its
    headers have come, or sends the question back, is taken for what its address says, as nodes of Orbit-RS are; that is
    remembered, and it is not waited for again. "required" hangs up then; "skipped" does not ask, nor wait for headers.
    ``greetings`` are those of single nodes. To a peer that has not said who it is, arguments go by position.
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
        """Return those of the channels: ``channel``, and what the largest answer needs."""
        least = self.max_message + _AROUND
        return replace(self.channel, max_receive_message=max(self.channel.max_receive_message, least))


def secured(
    settings: LinkSettings, tls: Tls, security: ClusterSecurity | None, node_id: NodeId
) -> tuple[LinkSettings, Tls | TlsConfig | None]:
    """Return settings and certificates by which each connection shows that it is that of ``node_id``.

    Raises :class:`ConfigurationError` where both ``tls`` and ``security`` are given.
    """
    chosen = tls_of(security, tls)
    if security is not None:
        settings = replace(settings, channel=security.introduced(node_id, settings.channel))
    return settings, chosen
