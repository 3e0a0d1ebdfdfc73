"""Observer events for the opening and closing of one connection."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

from orbit_net._base.observe.connections import ConnectionDrained, ConnectionLost, ConnectionOpened

if TYPE_CHECKING:
    from orbit_net._base.observe.calls import Side
    from orbit_net._base.observe.topics import Audience
    from orbit_net._rpc.transport.sockets.socket import Peer
    from orbit_net.errors import OrbitError


_CLOSED: Final = "the connection was closed by the peer"
"""The error text of a connection that has read EOF."""


class _Reported(Protocol):
    peer: Peer
    error: OrbitError | None

    @property
    def going_away(self) -> bool: ...
    async def wait_closed(self) -> None: ...


class ConnectionReport:
    """Emits ``ConnectionOpened``, and later one event for the connection's end. ``target`` is "" on a server."""

    __slots__ = ("_audience", "_connection", "_ended", "_side", "_target")

    def __init__(self, audience: Audience, side: Side, target: str, connection: _Reported) -> None:
        self._audience = audience
        self._side: Side = side
        self._target = target
        self._connection = connection
        self._ended = False
        audience.tell(ConnectionOpened(side, target, connection.peer))

    async def follow(self) -> None:
        """Wait for the connection to close and emit its end, also if this is cancelled."""
        try:
            await self._connection.wait_closed()
        finally:
            self.end()

    def end(self) -> None:
        """Emit ``ConnectionLost`` or ``ConnectionDrained``, once."""
        if self._ended:
            return
        self._ended = True
        facts = self._side, self._target, self._connection.peer
        error = str(self._connection.error or "")
        # EOF after a GOAWAY is a graceful close too.
        if error == _CLOSED and self._connection.going_away:
            error = ""
        self._audience.tell(ConnectionLost(*facts, error) if error else ConnectionDrained(*facts))

    def __repr__(self) -> str:
        return f"<ConnectionReport of {self._connection!r}>"
