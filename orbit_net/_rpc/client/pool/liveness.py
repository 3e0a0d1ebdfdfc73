"""Checks whether the peer of a pool's endpoint still responds, independently of its handlers.

A frozen process or a black-holed host leaves its connections open, so a READY connection proves nothing. The check is
an empty SETTINGS frame. Every peer must acknowledge that (RFC 9113 §6.5.3), and unlike a PING it does not count against
the server's keepalive policy. Any input counts as the response.

The pool checks when an open circuit's isolation ends, and halfway to the timeout of a transaction message. A proxy that
terminates HTTP/2 responds in the peer's place.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.tasks import Signal
from orbit_net._rpc.client.connection import DialedConnection
from orbit_net._rpc.client.subchannel import queue_of

if TYPE_CHECKING:
    from orbit_net._rpc.client.pool.endpoint import Endpoint
    from orbit_net._rpc.client.subchannel import Subchannel

_MIN_INTERVAL: Final = 0.02
"""Seconds between checks, which keeps them at half of the rate that a server's default ``FloodLimits`` allow."""


class Liveness:
    """The liveness of the peer of ``endpoint``, on any of its usable connections. Times are the event loop's."""

    __slots__ = ("_changed", "_checked_at", "_endpoint")

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._checked_at = -inf
        self._changed = Signal()

    def _subchannels(self) -> list[Subchannel]:
        return [one for member in self._endpoint.members for one in member.channel.transport.subchannels]

    def _connections(self) -> list[DialedConnection]:
        usable = [connection for one in self._subchannels() for connection in queue_of(one).connections]
        return [connection for connection in usable if isinstance(connection, DialedConnection)]

    @property
    def is_responsive(self) -> bool:
        """Whether there is a connection without an unanswered check."""
        return any(not connection.is_unanswered for connection in self._connections())

    def has_input_since(self, when: float) -> bool:
        """Return whether anything has arrived from the peer after ``when``."""
        return any(connection.wire.guard.now > when for connection in self._connections())

    def check(self) -> None:
        """Send a check on each connection that has no unanswered one. Does not block."""
        now = self._endpoint.context.timers.now()
        if now >= self._checked_at + _MIN_INTERVAL:
            self._checked_at = now
            for connection in self._connections():
                connection.check_peer(self._changed.set)

    async def confirm(self) -> None:
        """Send a check, and wait until the peer responds or no connection is left."""
        self.check()
        while self._connections() and not self.is_responsive:
            await self._changed.wait()

    def drain(self) -> None:
        """Start no more calls on the present connections. Open calls continue, in case the peer is only paused."""
        for subchannel in self._subchannels():
            subchannel.leave()
