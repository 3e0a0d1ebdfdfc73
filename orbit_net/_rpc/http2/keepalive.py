"""Keepalive pings and their enforcement on a server (gRFC A8, A9). Sans-IO: the time is an argument."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING, Final

from h2.errors import ErrorCodes

from orbit_net._base.public import set_module
from orbit_net._base.validation import OptionalSeconds, Seconds, optional_seconds, seconds, settle
from orbit_net.errors import RemoteProtocolError

if TYPE_CHECKING:
    from collections.abc import Callable

_NEVER: Final = float("inf")

LEAST_TIME: Final = 10.0
"""The minimum keepalive time of a client, in seconds (gRFC A8, "Basic Keepalive")."""
LEAST_TIME_OF_PINGS: Final = 300.0
"""gRPC's default minimum interval between a client's pings, in seconds (gRFC A8, "Server Enforcement")."""
MAX_STRIKES: Final = 2
"""Early pings that a server tolerates. The next one closes the connection (gRFC A8, "Server Enforcement")."""
TOO_MANY_PINGS: Final = b"too_many_pings"
"""The debug data of that GOAWAY. A client that receives it doubles its keepalive time (gRFC A8)."""


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True)
class KeepaliveSettings:
    """A client's keepalive settings (gRFC A8), in seconds or as :class:`~datetime.timedelta`.

    Args:
        time: Silence after which a PING is sent; raised to at least 10 s. Off (None) by default, because a server may
            respond to frequent pings with GOAWAY.
        timeout: The connection is closed if nothing arrives within this time after the PING, and data
            that is queued before it does not advance. With ``time``, this is also TCP_USER_TIMEOUT (gRFC A18).
        permit_without_calls: Also ping connections without open calls.
        tcp_time: The idle time and probe interval of TCP keepalive. None keeps the system's setting.
    """

    time: OptionalSeconds = optional_seconds(None)
    timeout: Seconds = seconds(20.0)
    permit_without_calls: bool = False
    tcp_time: OptionalSeconds = optional_seconds(60.0)

    def __post_init__(self) -> None:
        settle(self, "time", "tcp_time", optional=True, endless=True)
        settle(self, "timeout", endless=True)

    @property
    def interval(self) -> float:
        """Seconds of silence before a PING: ``time``, but at least 10; infinite when keepalive is off."""
        return _NEVER if self.time is None else max(self.time, LEAST_TIME)


@dataclass(frozen=True, slots=True, kw_only=True)
class PacedKeepalive(KeepaliveSettings):
    """The keepalive of a client that knows its server's enforcement policy, and the deadlines of its own requests.

    Args:
        time_without_data: The least silence before a PING if the server has sent no data since the previous one. Only
            such a PING can count as too early.
        awaited_until: Returns the latest deadline of the requests that have been sent. While the server's host still
            acknowledges, the server may be only busy, so a PING that times out closes nothing before that deadline.
    """

    time_without_data: float = 0.0
    awaited_until: Callable[[], float] | None = field(default=None, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitedKeepalive(KeepaliveSettings):
    """The keepalive of a client with grpclib's or grpcio's limits on pings.

    Args:
        min_interval: The least time between two pings.
        max_without_data: The most pings after the client last sent headers or a message; 0 for no limit.
        throttled_interval: The time between pings beyond that limit, unless the server has sent data since the last
            one.
    """

    min_interval: float = 0.0
    max_without_data: int = 0
    throttled_interval: float


@set_module("orbit_net.server")
@dataclass(frozen=True, slots=True)
class ServerKeepaliveSettings:
    """A server's keepalive (gRFC A9) and ping enforcement (A8), in seconds or as :class:`~datetime.timedelta`.

    Args:
        time: Silence after which a PING is sent, or None for never.
        timeout: The connection is closed if nothing arrives within this time after the PING, and data
            that is queued before it does not advance. With ``time``, this is also TCP_USER_TIMEOUT (gRFC A18).
        min_ping_interval: The shortest allowed interval between a client's pings. Sending headers or data resets the
            count of violations, and a transfer under way permits a ping per second. None means 5 minutes, or 5 s if
            the server hosts Orbit's cluster services.
        permit_without_calls: Allow that rate without open calls too, instead of one ping in two hours. None means
            False, or True if the server hosts Orbit's cluster services.
        tcp_time: The idle time and probe interval of TCP keepalive. None keeps the system's setting.
    """

    time: OptionalSeconds = optional_seconds(7_200.0)
    timeout: Seconds = seconds(20.0)
    min_ping_interval: OptionalSeconds = optional_seconds(None)
    permit_without_calls: bool | None = None
    tcp_time: OptionalSeconds = optional_seconds(60.0)

    def __post_init__(self) -> None:
        settle(self, "time", "tcp_time", optional=True, endless=True)
        settle(self, "timeout", endless=True)
        settle(self, "min_ping_interval", zero=True, endless=True, optional=True)

    @property
    def interval(self) -> float:
        """Seconds of silence before a PING; infinite for never."""
        return _NEVER if self.time is None else self.time


class KeepaliveAction(Enum):
    """The action that :meth:`Keepalive.act` requests."""

    NOTHING = "nothing"
    PING = "ping"
    CLOSE = "close"


class Keepalive:
    """Decides when to send a keepalive ping and when it has timed out. Any received byte counts as a response.

    With ``without_calls``, connections without open calls are pinged too.
    """

    __slots__ = ("_ping_sent_at", "interval", "timeout", "without_calls")

    def __init__(self, interval: float, timeout: float, *, without_calls: bool) -> None:
        self.interval = interval
        self.timeout = timeout
        self.without_calls = without_calls
        self._ping_sent_at: float | None = None

    def due(self, last_read: float, *, calls: bool) -> float:
        """Return when :meth:`act` is next due, if nothing arrives before then."""
        # Any byte counts (gRFC A8), since the acknowledgement may be queued behind a large message. A read with the
        # ping's own timestamp came after it.
        if self._ping_sent_at is not None and last_read < self._ping_sent_at:
            return self._ping_sent_at + self.timeout
        return last_read + self.interval if calls or self.without_calls else _NEVER

    def act(self, now: float, last_read: float, *, calls: bool) -> KeepaliveAction:
        """Return the action that the caller must take at ``now``."""
        if self._ping_sent_at is not None and last_read >= self._ping_sent_at:
            self._ping_sent_at = None
        if now < self.due(last_read, calls=calls):
            return KeepaliveAction.NOTHING
        if self._ping_sent_at is not None:
            return KeepaliveAction.CLOSE
        self._ping_sent_at = now
        return KeepaliveAction.PING


class KeepalivePacer:
    """Applies a :class:`PacedKeepalive` to a :class:`Keepalive`, by changing its interval and timeout."""

    __slots__ = ("_is_extended", "_keepalive", "_pinged_at", "_settings", "_timeout")

    def __init__(self, keepalive: Keepalive, settings: PacedKeepalive) -> None:
        self._keepalive = keepalive
        self._settings = settings
        self._timeout = keepalive.timeout
        self._pinged_at = -_NEVER
        self._is_extended = False

    def act(self, now: float, last_read: float, *, calls: bool, data_at: float, is_host_up: bool) -> KeepaliveAction:
        """Like :meth:`Keepalive.act`. ``data_at`` is when the server last sent data."""
        keepalive, settings = self._keepalive, self._settings
        is_first = data_at >= self._pinged_at
        keepalive.interval = settings.interval if is_first else max(settings.interval, settings.time_without_data)
        if not is_host_up:
            keepalive.timeout = self._timeout
        action = keepalive.act(now, last_read, calls=calls)
        if action is KeepaliveAction.PING:
            self._pinged_at, self._is_extended = now, False
            keepalive.timeout = self._timeout
        elif action is KeepaliveAction.CLOSE and is_host_up and settings.awaited_until and not self._is_extended:
            # Only once for each PING: the host may be a proxy whose server is gone, and callers keep coming.
            self._is_extended = True
            if (until := settings.awaited_until()) > now:
                keepalive.timeout = until - self._pinged_at
                return KeepaliveAction.NOTHING
        return action


class PingLimiter:
    """Decides whether a :class:`LimitedKeepalive` allows a PING.

    If not, the connection sends an empty SETTINGS frame instead. A server must acknowledge that too (RFC 9113 §6.5.3),
    but does not count it as a ping. So keepalive still detects a dead server, and keeps a proxy's connection open.
    """

    __slots__ = ("_pinged_at", "_pings", "_sent", "_settings")

    def __init__(self, settings: LimitedKeepalive) -> None:
        self._settings = settings
        self._pinged_at = -_NEVER
        self._pings = 0
        self._sent = 0

    def admit(self, now: float, *, sent: int, data_at: float) -> bool:
        """Return whether a PING may go now, and if so count it. ``sent`` counts the client's requests and messages."""
        if sent != self._sent:
            self._sent = sent
            self._pings = 0
        if now < max(self._allowed_at(data_at), self._pinged_at + self._settings.min_interval):
            return False
        self._pings += 1
        self._pinged_at = now
        return True

    def _allowed_at(self, data_at: float) -> float:
        """Return when ``max_without_data`` allows the next ping. ``data_at`` is when the server last sent data."""
        settings = self._settings
        if not 0 < settings.max_without_data <= self._pings:
            return -_NEVER
        if data_at >= self._pinged_at:
            return -_NEVER
        return self._pinged_at + settings.throttled_interval


_WITHOUT_CALLS: Final = 7_200.0
"""Seconds between the pings of a client without calls (gRFC A8, "Server Enforcement")."""
_DURING_TRANSFER: Final = 0.9
"""Seconds between the pings of a client with a transfer under way, which may get nothing else from the server."""


class PingStrikes:
    """Counts the pings of a client that come too early. ``has_transfer(since)`` reports a transfer under way."""

    __slots__ = ("_has_transfer", "_last", "_min_interval", "_permit_without_calls", "strikes")

    def __init__(self, settings: ServerKeepaliveSettings, has_transfer: Callable[[float], bool] | None = None) -> None:
        self._has_transfer = has_transfer
        self.strikes = 0
        least = settings.min_ping_interval
        self._min_interval = LEAST_TIME_OF_PINGS if least is None else least
        self._permit_without_calls = bool(settings.permit_without_calls)
        self._last = -_NEVER

    def ping(self, now: float, *, calls: bool, answered: bool) -> None:
        """Count a PING. Raises :class:`RemoteProtocolError` after too many early ones.

        ``answered`` means that we sent data or headers since the previous ping.
        """
        last, self._last = self._last, now
        # gRFC A8: sending data or headers resets the strikes, which allows BDP pings.
        if answered or (now - last >= _DURING_TRANSFER and self._has_transfer and self._has_transfer(last)):
            self.strikes = 0
            return
        least = self._min_interval if calls or self._permit_without_calls else _WITHOUT_CALLS
        if now - last < least:
            self.strikes += 1
            if self.strikes > MAX_STRIKES:
                raise TooManyPings(TOO_MANY_PINGS.decode(), ErrorCodes.ENHANCE_YOUR_CALM)


class TooManyPings(RemoteProtocolError):
    """The error with which :class:`PingStrikes` ends a connection."""
