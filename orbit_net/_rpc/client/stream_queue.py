"""The usable connections of a subchannel, and the calls that wait for a stream on them."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

from orbit_net._rpc.transport.freeze import is_catching_up

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.client.stream import ClientConnection
    from orbit_net._rpc.client.transport import PendingCall
    from orbit_net.errors import OrbitError


class StreamQueue:
    """Starts ``calls`` in FIFO order, each on the oldest of the ``connections`` that has a free stream."""

    __slots__ = ("calls", "connections", "max_connections", "on_capacity")

    def __init__(self) -> None:
        self.calls: OrderedDict[PendingCall, None] = OrderedDict()
        self.connections: tuple[ClientConnection, ...] = ()
        self.max_connections = 1
        self.on_capacity: Callable[[], None] | None = None
        """Called after a state change and whenever a stream may have become free, before the queue is served."""

    @property
    def is_catching_up(self) -> bool:
        """Whether a connection is being checked after a pause of the process."""
        return any(map(is_catching_up, self.connections))

    def free(self) -> ClientConnection | None:
        """Return the connection on which a new call can start now. It must not overtake queued calls."""
        if not self.calls:
            for connection in self.connections:
                if connection.can_open:
                    return connection
        return None

    def offer(self, call: PendingCall) -> bool:
        """Start ``call`` if it need not wait. Return whether it was started."""
        if (connection := self.free()) is not None:
            call.begin(connection)
        return connection is not None

    def serve(self) -> None:
        """Start queued calls while streams are free."""
        while self.calls and (connection := next((one for one in self.connections if one.can_open), None)) is not None:
            self.calls.popitem(last=False)[0].begin(connection)

    def refuse(self, error: OrbitError, *, everyone: bool = False) -> None:
        """Fail the queued calls, by default except those that wait for ready."""
        for call in [call for call in self.calls if everyone or not call.wait_for_ready]:
            if call in self.calls:  # refusing an earlier call may have withdrawn it
                del self.calls[call]
                call.refuse(error)
