"""What observers are told of one connection."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._base.observe.connections import ConnectionDrained, ConnectionLost, ConnectionOpened

if TYPE_CHECKING:
    from orbit_net._base.observe.calls import Side
    from orbit_net._base.observe.topics import Audience
    from orbit_net._rpc.transport.connection import Connection


_CLOSED: Final = "the connection was closed by the peer"
"""What a connection says that has read the end of its byte stream."""


class ConnectionReport:
    """Tells that a connection is open, and then how it has ended, once. ``target`` is "" at a server."""

    __slots__ = ("_audience", "_connection", "_over", "_side", "_target")

    def __init__(self, audience: Audience, side: Side, target: str, connection: Connection) -> None:
        self._audience = audience
        self._side: Side = side
        self._target = target
        self._connection = connection
        self._over = False
        audience.tell(ConnectionOpened(side, target, connection.peer))

    async def follow(self) -> None:
        """Wait for the end, and tell it: also when nobody may wait for it any longer."""
        try:
            await self._connection.wait_closed()
        finally:
            self.end()

    def end(self) -> None:
        """Tell the end; no effect the second time."""
        if self._over:
            return
        self._over = True
        facts = self._side, self._target, self._connection.peer
        error = str(self._connection.error or "")
        # Some close as soon as they have said GOAWAY, which is in order too.
        if error == _CLOSED and self._connection.wire.goaway_received is not None:
            error = ""
        self._audience.tell(ConnectionLost(*facts, error) if error else ConnectionDrained(*facts))

    def __repr__(self) -> str:
        return f"<ConnectionReport of {self._connection!r}>"
