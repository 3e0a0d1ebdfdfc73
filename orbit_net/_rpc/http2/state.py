"""What the machines of one connection share: its streams, its windows, and how far its life has come.

Theory of operation. The receiver, the control frames and GOAWAY read and change one :class:`ConnectionState`,
and :class:`orbit_net._rpc.http2.Connection` composes them; the state knows none of them. A connection's life is a
sentence of
its own grammar, as each direction of a stream is (see :mod:`orbit_net._rpc.http2.stream`):

    OPEN → DRAINING → CLOSED

Only the client opens streams, so a GOAWAY means something else at either end, and each end has its own table
(RFC 9113 §6.8). Sent by a server it ends the opening of streams; sent by a client it only forbids pushes, which were
never allowed, and changes nothing. An absent key is the error.

What crosses on the line is no error. A server that drains says GOAWAY with the highest id first:

    client                      server
      │                           │  GOAWAY(2³¹-1): DRAINING
      │  HEADERS 7  ──── · · ──►  │  (the two cross)
      │  ◄──────────────  GOAWAY  │
    DRAINING                      │  takes stream 7: it may have been on its way
      │  PING ack  ────────────►  │  now nothing is on its way: GOAWAY(7) names the last

So STREAM_OPENED stands beside DRAINING in the server's table, and not in the client's. Streams above the id of the last
GOAWAY are ignored by the receiver: there the id decides, not the phase.
"""

from __future__ import annotations

from enum import IntEnum
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from orbit_net._rpc.http2.counters import Counters
from orbit_net._rpc.http2.flow_control import FlowControl
from orbit_net._rpc.http2.frames import DEFAULT_WINDOW, MAX_STREAM_ID, goaway_frame, reset_frame, settings_frame
from orbit_net._rpc.http2.hpack import HeaderEncoder
from orbit_net._rpc.http2.limits import FloodGuard, FloodLimits
from orbit_net._rpc.http2.outbox import Outbox
from orbit_net._rpc.http2.settings import PeerSettings
from orbit_net._rpc.http2.stream import REQUEST, RESPONSE, Phase, Stream
from orbit_net.errors import LocalProtocolError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.http2.keepalive import PingStrikes
    from orbit_net._rpc.http2.settings import WireSettings
    from orbit_net.errors import RemoteProtocolError


_MAX_EXEMPT: Final = 10_000
"""Streams of a connection that may be exempt from ``max_concurrent_streams``; further ones count against it."""


class ConnectionPhase(IntEnum):
    """How far the life of a connection has come."""

    OPEN = 0
    DRAINING = 1
    CLOSED = 2


class Move(IntEnum):
    """What moves a connection's life on; ``FAILED`` is a fault of the peer that ends the connection."""

    STREAM_OPENED = 0
    GOAWAY_SENT = 1
    GOAWAY_RECEIVED = 2
    FAILED = 3


CLIENT: Mapping[tuple[int, int], ConnectionPhase] = MappingProxyType(
    {
        (ConnectionPhase.OPEN, Move.STREAM_OPENED): ConnectionPhase.OPEN,
        (ConnectionPhase.OPEN, Move.GOAWAY_SENT): ConnectionPhase.OPEN,
        (ConnectionPhase.OPEN, Move.GOAWAY_RECEIVED): ConnectionPhase.DRAINING,
        (ConnectionPhase.OPEN, Move.FAILED): ConnectionPhase.CLOSED,
        (ConnectionPhase.DRAINING, Move.GOAWAY_SENT): ConnectionPhase.DRAINING,
        # The second of a graceful end, which names a lower id than the first.
        (ConnectionPhase.DRAINING, Move.GOAWAY_RECEIVED): ConnectionPhase.DRAINING,
        (ConnectionPhase.DRAINING, Move.FAILED): ConnectionPhase.CLOSED,
    }
)

SERVER: Mapping[tuple[int, int], ConnectionPhase] = MappingProxyType(
    {
        (ConnectionPhase.OPEN, Move.STREAM_OPENED): ConnectionPhase.OPEN,
        (ConnectionPhase.OPEN, Move.GOAWAY_SENT): ConnectionPhase.DRAINING,
        (ConnectionPhase.OPEN, Move.GOAWAY_RECEIVED): ConnectionPhase.OPEN,
        (ConnectionPhase.OPEN, Move.FAILED): ConnectionPhase.CLOSED,
        (ConnectionPhase.DRAINING, Move.STREAM_OPENED): ConnectionPhase.DRAINING,
        (ConnectionPhase.DRAINING, Move.GOAWAY_SENT): ConnectionPhase.DRAINING,
        (ConnectionPhase.DRAINING, Move.GOAWAY_RECEIVED): ConnectionPhase.DRAINING,
        (ConnectionPhase.DRAINING, Move.FAILED): ConnectionPhase.CLOSED,
    }
)

_OPEN: Final = ConnectionPhase.OPEN


class ConnectionState:
    """The state of one end of one connection.

    Invariants: ``open_streams`` is the number of ``streams`` that are not closed; ``failure`` is set exactly in CLOSED.
    ``stream_window`` is what a new stream grants the peer, which is never less than the protocol's default before the
    peer has acknowledged our SETTINGS; ``settings_due`` are those of our SETTINGS that it has not. ``goaway_sent`` and
    ``goaway_received`` are the last stream ids of the last GOAWAY each way, or None. ``last_peer_stream_id`` is the
    last stream of the peer's that we took, ``highest_peer_stream_id`` the last that it used. ``awaited`` are the
    streams of a client that were abandoned and released, and whose answer is of interest should it have been under way.
    """

    __slots__ = (
        "_moves",
        "awaited",
        "client",
        "counters",
        "encoder",
        "exempt_streams",
        "failure",
        "flow_control",
        "goaway_received",
        "goaway_sent",
        "guard",
        "highest_peer_stream_id",
        "last_peer_stream_id",
        "next_stream_id",
        "open_streams",
        "outbox",
        "peer",
        "phase",
        "receive_grammar",
        "send_grammar",
        "settings",
        "settings_acknowledged",
        "settings_due",
        "stream_limit",
        "stream_window",
        "streams",
        "window",
    )

    def __init__(
        self,
        *,
        client: bool,
        settings: WireSettings,
        limits: FloodLimits | None = None,
        strikes: PingStrikes | None = None,
    ) -> None:
        self.client = client
        self.settings = settings
        self.phase = _OPEN
        self._moves = CLIENT if client else SERVER
        self.send_grammar, self.receive_grammar = (REQUEST, RESPONSE) if client else (RESPONSE, REQUEST)
        self.peer = PeerSettings(peer_is_client=not client)
        self.streams: dict[int, Stream] = {}
        self.open_streams = 0
        self.exempt_streams = 0
        self.stream_limit = settings.max_concurrent_streams
        self.next_stream_id = 1
        self.last_peer_stream_id = 0
        self.highest_peer_stream_id = 0
        self.goaway_sent: int | None = None
        self.goaway_received: int | None = None
        self.failure: RemoteProtocolError | None = None
        self.settings_acknowledged = False
        self.settings_due = 1
        self.stream_window = max(settings.stream_window, DEFAULT_WINDOW)
        self.awaited: set[int] = set()
        self.counters = Counters()
        self.guard = FloodGuard(limits or FloodLimits(), strikes)
        self.encoder = HeaderEncoder()
        self.outbox = Outbox(self.encoder, settings)
        self.flow_control = FlowControl(settings.connection_window, self.stream_window, self.streams, self.outbox)
        self.window = self.flow_control.window

    def exempt(self, change: int) -> None:
        """Count more or fewer streams that are exempt from ``max_concurrent_streams``, and announce the new limit.

        The limit moves in steps of ``max_concurrent_streams``, so that few SETTINGS frames are sent. The caller wakes
        the writer.
        """
        self.exempt_streams += change
        base, exempt = self.settings.max_concurrent_streams, min(self.exempt_streams, _MAX_EXEMPT)
        if self.failure is None and not base + exempt <= self.stream_limit < 3 * base + exempt and base < _MAX_EXEMPT:
            self.stream_limit = 2 * base + exempt
            self.settings_due += 1
            self.outbox.control(settings_frame([(SettingCodes.MAX_CONCURRENT_STREAMS.value, self.stream_limit)]))

    # --- its life --------------------------------------------------------------------------------

    def advance(self, move: Move) -> None:
        """Take one step of the life; raises :class:`LocalProtocolError`, and changes nothing, where there is none."""
        phase = self._moves.get((self.phase, move))
        if phase is None:
            what = move.name.lower().replace("_", " ")
            raise LocalProtocolError(f"{what} on a connection that is {self.phase.name.lower()}")
        self.phase = phase

    def send_goaway(self, last_stream_id: int, error_code: int, debug_data: bytes) -> None:
        """Queue a GOAWAY: streams above ``last_stream_id`` are not taken."""
        self.advance(Move.GOAWAY_SENT)
        self.goaway_sent = last_stream_id
        self.outbox.control(goaway_frame(last_stream_id, error_code, debug_data))

    def receive_goaway(self, last_stream_id: int, error_code: int) -> None:
        """Note a GOAWAY of the peer."""
        self.advance(Move.GOAWAY_RECEIVED)
        self.goaway_received = last_stream_id
        self.counters.goaway = error_code

    def fail(self, error: RemoteProtocolError) -> None:
        """Note that the connection ends for a fault of the peer; the last GOAWAY has to be sent before."""
        self.advance(Move.FAILED)
        self.failure = error

    @property
    def can_open(self) -> bool:
        """Whether a client may open a stream now."""
        # The client's table has STREAM_OPENED in OPEN alone. This is asked for each call, and so without a look-up.
        return (
            self.client
            and self.phase is _OPEN
            and self.open_streams < self.peer.max_concurrent_streams
            and self.next_stream_id <= MAX_STREAM_ID
        )

    @property
    def exhausted(self) -> bool:
        """Whether no stream can be opened for good: the connection failed, or the ids are used up (RFC 9113 §5.1.1)."""
        return self.failure is not None or self.next_stream_id > MAX_STREAM_ID

    @property
    def drained(self) -> bool:
        """Whether no stream is left and none can come.

        A client knows that from any GOAWAY of the server. A server knows it from its own last one; after the first, of
        the highest id, streams may still be on their way.
        """
        last_said = self.goaway_received is not None if self.client else self.goaway_sent not in (None, MAX_STREAM_ID)
        return last_said and not self.streams

    # --- its streams -----------------------------------------------------------------------------

    def add_stream(self, stream_id: int) -> Stream:
        """Begin a stream."""
        if self.phase is not _OPEN:  # a step from OPEN to OPEN in both tables, and one for each call
            self.advance(Move.STREAM_OPENED)
        stream = Stream(stream_id, self.peer.initial_window, self.stream_window, self.settings.max_message)
        self.streams[stream_id] = stream
        self.open_streams += 1
        self.counters.opened += 1
        return stream

    def end_sending(self, stream: Stream) -> None:
        """Account for a stream whose last byte of ours has been taken for sending."""
        self.guard.call_completed()
        if stream.receive_phase is not Phase.DONE:
            if self.client:
                return
            # A server does not wait for the rest of the request. gRPC over HTTP/2 ("Responses"): a server that ends
            # early says with NO_ERROR that the rest is not needed (RFC 9113 §8.1); CANCEL would look like a failure.
            self.outbox.control(reset_frame(stream.id, ErrorCodes.NO_ERROR))
            stream.receive_phase = Phase.DONE
            stream.deaf = True
        self.close(stream)

    def abandon(self, stream: Stream) -> None:
        """End both directions at once, without a frame; that is a failure unless the response was complete."""
        if stream.closed:
            return
        self.counters.failed += not (self.client and stream.receive_phase is Phase.DONE)
        self.outbox.drop(stream)
        stream.send_phase = stream.receive_phase = Phase.DONE
        stream.deaf = True
        self.close(stream)

    def close(self, stream: Stream) -> None:
        """Account for a stream that has just closed.

        It stays until the application has released it too: what a handler has not read is in the windows, and a client
        that resets and calls again must not get more handlers than streams (CVE-2023-44487).
        """
        self.open_streams -= 1
        if stream.released:
            self.flow_control.settle(stream)
            del self.streams[stream.id]

    def __repr__(self) -> str:
        side = "client" if self.client else "server"
        return f"<ConnectionState {side} {self.phase.name}, {self.open_streams} streams open>"
