"""The HTTP/2 connection of a server: its budgets, the identities of its calls, and the steps of a late close."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

from orbit_net._rpc.transport.connection import Connection
from orbit_net._rpc.transport.stream import Failure
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._rpc.http2.peer_timeouts import StallBudget
    from orbit_net._rpc.transport.sockets.socket import Peer
    from orbit_net._rpc.transport.stream import ConnectionStream

_ECHO_PING: Final = b"orbitech"


class MemoryBudget(Protocol):
    """A server's budget of memory for requests."""

    def note(self, size: int) -> None:
        """Note that ``size`` bytes have arrived."""

    def credit_for(self, stream: ConnectionStream, size: int) -> int:
        """Return how much credit to grant now for the ``size`` bytes that a stream's message lacks."""


class AcceptedConnection(Connection):
    """A connection that a server has accepted."""

    peers_by_token: dict[bytes, Peer] | None = None
    """The peers of the calls that have a node's token."""
    shared_peer: Peer | None = None
    """The peer of the other calls, if ``peer`` names a node that may share the connection with them."""
    _awaits_echo = False

    def share_budgets(self, stalls: StallBudget, memory: MemoryBudget) -> None:
        """Count against the server's budgets. ``memory`` notes what arrives, and grants credit to large messages."""
        streams = self._streams

        def ration(stream_id: int, size: int) -> int:
            return memory.credit_for(streams[stream_id], size) if stream_id in streams else size

        self._stalls = stalls
        self._note_bytes = memory.note
        self.wire.state.flow_control.ration = ration

    def fail_others(self, kept: ConnectionStream, message: str) -> None:
        """Fail all streams but ``kept`` with UNAVAILABLE."""
        for stream in list(self._streams.values()):
            if stream is not kept:
                stream.fail(Failure(Status.UNAVAILABLE, message))

    async def round_trip(self) -> None:
        """Wait until the peer has read what was written so far, or the connection has ended."""
        self._awaits_echo = True
        self.wire.ping(_ECHO_PING)
        self.wake_writer()
        while self._awaits_echo and not self.closed:
            await self._ended.wait()

    def on_ping_acknowledged(self, opaque: bytes) -> None:
        """Handle the acknowledgement of one of our PINGs."""
        if opaque == _ECHO_PING:
            self._awaits_echo = False
            self._ended.set()
        super().on_ping_acknowledged(opaque)
