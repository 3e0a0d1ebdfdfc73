"""The settings of a channel."""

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
from orbit_net._rpc.http2 import KeepaliveSettings, LifeSettings, PatienceSettings, WireSettings
from orbit_net._rpc.http2.compression import ENCODINGS, check_encodings
from orbit_net._rpc.transport.connection_timers import UpkeepSettings

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from orbit_net._rpc.transport.connection import Connection


MAX_ATTEMPTS: Final = 5
"""How many attempts a call may have whatever a policy says, unless the channel allows more (gRFC A6, "maxAttempts")."""


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class RetrySettings:
    """How a channel tries calls again; which calls, the service config says.

    ``enabled`` False leaves only the retries of calls that the server cannot have seen. What a call has sent is kept
    until its response begins, in at most ``call_buffer`` bytes, and ``channel_buffer`` for all calls of the channel
    together: a call that needs more is not tried again. ``max_attempts`` of one call are allowed at most, the first
    included, whatever its policy says; hedged calls have five at most. The defaults of 256 KiB, 1 MiB and 5 are those
    of gRFC A6.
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
    """Times in seconds, or as :class:`~datetime.timedelta`; sizes in bytes.

    ``max_receive_message`` of 4 MiB is gRPC's usual default; ``max_send_message`` has none, because the receiver
    decides. ``connect_timeout`` of 20 s is the least that gRPC's backoff document allows one attempt. The windows are
    explained in :class:`orbit_net._rpc.http2.WireSettings`; ``authority`` replaces the target's host in ``:authority``.
    ``max_header_list`` limits the headers of a response, and its trailers: metadata, status message and details.

    ``compression`` ("gzip" or "deflate") is for the requests of calls that do not choose themselves; there is none by
    default, because CPU is scarcer than bandwidth inside a cluster. ``accept_compression`` are the encodings that
    replies may have; the limit for received messages also holds while they are inflated.

    ``idle_timeout`` after the last call has ended the connection is closed, and the next call makes a new one: five
    minutes keep it over a pause and give it back after the work (None keeps it for ever). ``adaptive_window`` measures
    the line by PING and lets both windows grow to what it holds, 16 MiB at most (:mod:`orbit_net._rpc.http2.bdp`).

    ``authenticate`` is given each new connection before calls may use it, within ``connect_timeout``; what it raises
    ends the connection.
    """

    max_receive_message: int = 4_194_304
    max_send_message: int | None = None
    connect_timeout: Seconds = seconds(20.0)
    backoff: BackoffPolicy = field(default_factory=BackoffPolicy)
    stream_window: int = 262_144
    connection_window: int = 4_194_304
    compression: str | None = None
    accept_compression: Collection[str] = ENCODINGS
    authority: str | None = None
    user_agent: str | None = None
    retry: RetrySettings = field(default_factory=RetrySettings)
    keepalive: KeepaliveSettings = field(default_factory=KeepaliveSettings)
    idle_timeout: OptionalSeconds = optional_seconds(300.0)
    adaptive_window: bool = False
    authenticate: Callable[[Connection], Awaitable[None]] | None = field(default=None, repr=False)
    max_header_list: int = 16_384

    def __post_init__(self) -> None:
        settle(self, "connect_timeout")
        settle(self, "idle_timeout", optional=True, endless=True)
        whole("ChannelSettings.max_send_message", self.max_send_message, 0, optional=True)
        for name in ("authority", "user_agent"):
            value = getattr(self, name)
            if value is not None and not (isinstance(value, str) and value and value.isascii() and value.isprintable()):
                raise invalid_argument(f"ChannelSettings.{name}", value, "printable ASCII, or None")
        for name, kind in (("backoff", BackoffPolicy), ("retry", RetrySettings), ("keepalive", KeepaliveSettings)):
            instance(f"ChannelSettings.{name}", getattr(self, name), kind, optional=False)
        if self.authenticate is not None and not callable(self.authenticate):
            raise invalid_argument("ChannelSettings.authenticate", self.authenticate, "an async function, or None")
        check_encodings(self.compression, self.accept_compression)
        self.wire()

    def wire(self) -> WireSettings:
        """Return what the connection announces to the server; checks the sizes."""
        return WireSettings(
            stream_window=self.stream_window,
            connection_window=self.connection_window,
            max_header_list=self.max_header_list,
            max_message=self.max_receive_message,
        )

    def upkeep(self, *, slower: int = 1) -> UpkeepSettings:
        """Return the policies of a connection that pings ``slower`` times as seldom as asked for.

        Slower is what a server has complained of: it is not asked without calls any more either, which most servers
        permit once in two hours only.

        ``connect_timeout`` is the limit for the server's SETTINGS. A server may take its time over a call: how long its
        windows stay shut is the deadline's business, not a limit's.
        """
        keepalive = self.keepalive
        if slower > 1:
            keepalive = replace(keepalive, time=slower * keepalive.interval, permit_without_calls=False)
        return UpkeepSettings(
            keepalive=keepalive,
            life=LifeSettings(max_idle=self.idle_timeout),
            patience=PatienceSettings(handshake=inf, stall=inf),
            adaptive_window=self.adaptive_window,
        )
