"""Connections of a process that may be frozen between calls, as a serverless function or a laptop is.

The first call after a freeze can run before the event loop has polled a socket or a timer. At that moment a connection
may look usable although the peer has closed it during the freeze, or although its idle timeout or keepalive is overdue.
So the call is held back until the connection has caught up with its input and its timers.

Before a channel uses a connection again, it checks whether a close or a GOAWAY has arrived, and whether the idle
timeout has expired. A channel with ``permit_without_calls`` also sends keepalive pings between calls. If the freeze
made it miss a ping, it pings the server after the freeze, and new calls wait for the response.
"""

from __future__ import annotations

import socket
from time import monotonic, time
from typing import TYPE_CHECKING, Final

import anyio

if TYPE_CHECKING:
    from orbit_net._rpc.http2 import H2Connection
    from orbit_net._rpc.transport.connection_timers import ConnectionTimers

_RECENT: Final = 0.05
"""Seconds for which a check stays valid, so that calls in quick succession only read the clock."""
_BLIND_PAUSE: Final = 1.0
"""Seconds between calls after which a custom byte stream, which cannot be inspected, is assumed to have input."""
_MIN_SUSPENSION: Final = 1.0


class Suspensions:
    """Measures how long the machine was suspended, which only the wall clock counts."""

    __slots__ = ("_offset",)

    def __init__(self) -> None:
        self._offset = time() - monotonic()

    def take(self) -> float:
        """Return the seconds of suspension since the previous call. Setting the clock forward counts too."""
        before, self._offset = self._offset, time() - monotonic()
        return self._offset - before if self._offset >= before + _MIN_SUSPENSION else 0.0


class FreezeGuard:
    """Keeps a channel's calls off a connection until that has caught up. Its timers then notify the channel."""

    __slots__ = ("_checked_at", "_suspensions", "_wire")

    def __init__(self, wire: H2Connection) -> None:
        self._wire = wire
        self._checked_at = time()
        self._suspensions = Suspensions()

    def admits(self, timers: ConnectionTimers) -> bool:
        """Return whether a call may start now."""
        if not 0 <= time() - self._checked_at < _RECENT and self._is_behind(timers):
            timers.catch_up_soon()
        return not timers.is_catching_up

    def _is_behind(self, timers: ConnectionTimers) -> bool:
        try:
            now = anyio.current_time()
        except RuntimeError:  # outside the event loop, where no call can start
            return False
        before, self._checked_at = self._checked_at, time()
        timers.add_suspension(self._suspensions.take())
        is_silent = now >= self._wire.guard.now + _RECENT
        if is_silent and timers.lateness(now) > 0:
            return True
        # On a busy connection, unread input is normal.
        is_quiet = is_silent or not self._wire.streams
        if (raw := timers.delivery.raw) is None:
            return is_quiet and self._checked_at >= before + _BLIND_PAUSE
        try:
            return not raw.recv(1, socket.MSG_PEEK) or is_quiet
        except OSError as error:
            return not isinstance(error, BlockingIOError)


def is_catching_up(connection: object) -> bool:
    """Return whether a connection of any protocol delays calls although it has free streams."""
    return getattr(connection, "_is_catching_up", False)
