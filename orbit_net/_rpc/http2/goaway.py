"""Sending GOAWAY, including the two-phase graceful shutdown with a PING in between (RFC 9113 §6.8)."""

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
"""Shared by all connections without outstanding pings, to save memory."""


class Goaway:
    """Sends the GOAWAY frames of one connection, and tracks its outstanding pings."""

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
        """Handle a PING acknowledgement. Return False if that ping was not outstanding."""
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
        """Start a graceful shutdown: send GOAWAY with the maximum stream ID, and a PING."""
        # A single GOAWAY would fail the calls in flight. This one rejects nothing, and once the PING is acknowledged,
        # every stream that the client opened before reading it has arrived (RFC 9113 §6.8).
        if self._state.goaway_sent is None:
            self._reason = reason
            self._state.send_goaway(MAX_STREAM_ID, ErrorCodes.NO_ERROR, reason)
            self.ping(_DRAIN_PING)

    def finish(self) -> None:
        """Send the second GOAWAY, if the first was sent."""
        if self.announced:
            self.send_last(ErrorCodes.NO_ERROR, self._reason)

    def send_last(self, error_code: int, reason: bytes) -> None:
        """Send the final GOAWAY, unless it would repeat the previous one."""
        # An error is sent even with the same stream ID, for its code and debug data.
        last = self._state.last_peer_stream_id
        if error_code or self._state.goaway_sent != last:
            self._state.send_goaway(last, error_code, reason)

    def fail(self, error: RemoteProtocolError) -> list[Event]:
        """Fail the connection: send GOAWAY with ``error``, and return the events."""
        state = self._state
        # RFC 9113 §5.4.1: streams above the ID may be retried. The text is truncated because it may quote the peer.
        state.send_goaway(state.last_peer_stream_id, error.error_code, str(error).encode("utf-8", "replace")[:256])
        state.fail(error)
        return [*self.fail_streams(f"the connection failed: {error}"), ConnectionFailed(error)]

    def fail_streams(self, reason: str) -> list[Event]:
        """Abandon all streams, and return failure events for those that were still being read."""
        failed: list[Event] = []
        for stream in list(self._state.streams.values()):
            if not (stream.closed or stream.deaf):
                failed.append(StreamFailed(stream.id, Status.UNAVAILABLE, reason))
            self._state.abandon(stream)
        return failed
