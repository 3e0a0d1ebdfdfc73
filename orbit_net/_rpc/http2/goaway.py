"""How a connection ends in agreement: GOAWAY in two steps, with a PING between them (RFC 9113 §6.8)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from grpclib.const import Status
from h2.errors import ErrorCodes

from orbit_net._rpc.http2.events import ConnectionFailed, StreamFailed
from orbit_net._rpc.http2.frames import MAX_STREAM_ID, ping_frame
from orbit_net.errors import LocalProtocolError

if TYPE_CHECKING:
    from orbit_net._rpc.http2.events import Event
    from orbit_net._rpc.http2.state import ConnectionState
    from orbit_net.errors import RemoteProtocolError


_DRAIN_PING: Final = b"orbitend"
_NO_PINGS: Final[frozenset[bytes]] = frozenset()
"""What nearly all connections have; a set of their own would take more memory than a stream."""


class Goaway:
    """Sends the GOAWAYs of one connection, and the pings whose answers are due: one of them is a step of the end."""

    __slots__ = ("_pings", "_reason", "_state")

    def __init__(self, state: ConnectionState) -> None:
        self._state = state
        self._pings = _NO_PINGS
        self._reason = b""

    def ping(self, opaque: bytes) -> None:
        """Send a PING."""
        if len(opaque) != 8:
            raise LocalProtocolError(f"a PING carries 8 bytes, not {len(opaque)}")
        self._pings |= {opaque}
        self._state.outbox.control(ping_frame(opaque))

    def acknowledge_ping(self, opaque: bytes) -> bool:
        """Take the answer to a PING; False when none was due."""
        if opaque not in self._pings:
            return False
        self._pings = self._pings - {opaque} or _NO_PINGS
        if opaque == _DRAIN_PING:
            self.finish()
        return True

    @property
    def announced(self) -> bool:
        """Whether the first GOAWAY was sent and the second was not."""
        return self._state.goaway_sent == MAX_STREAM_ID

    def announce(self, reason: bytes) -> None:
        """Say that the end is near, and ask for a sign that this was read."""
        # One GOAWAY alone would fail the calls that are on their way to us: they are above the id that we could name.
        # The first names the highest id there is, so it refuses nothing. The client reads it and opens no more, and as
        # it answers in order, whatever it had sent before is here when its answer to the PING is (RFC 9113 §6.8).
        if self._state.goaway_sent is None:
            self._reason = reason
            self._state.send_goaway(MAX_STREAM_ID, ErrorCodes.NO_ERROR, reason)
            self.ping(_DRAIN_PING)

    def finish(self) -> None:
        """Take no new stream from now on, if the end was announced."""
        if self.announced:
            self.send_last(ErrorCodes.NO_ERROR, self._reason)

    def send_last(self, error_code: int, reason: bytes) -> None:
        """Send the last GOAWAY, unless it would only repeat what was said."""
        # A server may already have named this id, in a drain; an error is said even then, for its code and text.
        last = self._state.last_peer_stream_id
        if error_code or self._state.goaway_sent != last:
            self._state.send_goaway(last, error_code, reason)

    def fail(self, error: RemoteProtocolError) -> list[Event]:
        """End at once because of ``error``, and say so."""
        state = self._state
        # RFC 9113 §5.4.1: the id tells the peer which of its streams may have been processed;
        # those above may be retried. The text is for the person who reads the peer's log, and cut
        # because the peer's own bytes may be in it.
        state.send_goaway(state.last_peer_stream_id, error.error_code, str(error).encode("utf-8", "replace")[:256])
        state.fail(error)
        return [*self.fail_streams(f"the connection failed: {error}"), ConnectionFailed(error)]

    def fail_streams(self, reason: str) -> list[Event]:
        """Abandon what is open; return the events for those that were told nothing yet."""
        failed: list[Event] = []
        for stream in list(self._state.streams.values()):
            if not (stream.closed or stream.deaf):
                failed.append(StreamFailed(stream.id, Status.UNAVAILABLE, reason))
            self._state.abandon(stream)
        return failed
