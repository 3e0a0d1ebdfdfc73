"""The shared state of one HTTP/2 connection: its streams, windows and lifecycle.

The receiver, the control frame handlers and the GOAWAY sender all work on one :class:`ConnectionState`. Its phases
are::

    OPEN → DRAINING → CLOSED

The client and the server each have their own table of transitions between these phases. The tables differ because only
clients open streams. So a server's GOAWAY stops new streams, but a client's GOAWAY changes nothing (RFC 9113 §6.8). A
transition that is not in the table is illegal.

A new stream may cross a draining server's first GOAWAY::

    client                      server
    │                           │  GOAWAY(2³¹-1): DRAINING
    │  HEADERS 7  ──── · · ──►  │  (the two cross)
    │  ◄──────────────  GOAWAY  │
    DRAINING                    │  accepts stream 7, which was in flight
    │  PING ack  ────────────►  │  nothing more is in flight: GOAWAY(7)

The server must accept stream 7, so its table allows STREAM_OPENED while DRAINING. The client's table does not. After
the final GOAWAY, the server ignores any stream whose ID is above the one in that GOAWAY.
"""

from __future__ import annotations

from enum import IntEnum
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from orbit_net._rpc.http2.adaptive_window import AdaptiveFlowControl
from orbit_net._rpc.http2.counters import Counters
from orbit_net._rpc.http2.deframer import RawBody
from orbit_net._rpc.http2.flow_control import FlowControl
from orbit_net._rpc.http2.frames import MAX_STREAM_ID, goaway_frame, reset_frame
from orbit_net._rpc.http2.hpack import HeaderEncoder
from orbit_net._rpc.http2.limits import FloodGuard, FloodLimits
from orbit_net._rpc.http2.outbox import Outbox
from orbit_net._rpc.http2.settings import PeerSettings
from orbit_net._rpc.http2.stream import DONE, REQUEST, RESPONSE, H2Stream
from orbit_net.errors import LocalProtocolError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.http2.keepalive import PingStrikes
    from orbit_net._rpc.http2.settings import WireSettings
    from orbit_net.errors import RemoteProtocolError


_MAX_EXEMPT: Final = 10_000
"""Streams of a connection that may be exempt from ``max_concurrent_streams``; further ones count against it."""


class ConnectionPhase(IntEnum):
    """The lifecycle phase of a connection."""

    OPEN = 0
    DRAINING = 1
    CLOSED = 2


class Move(IntEnum):
    """An input of the connection's state machine. ``FAILED`` is a connection error caused by the peer."""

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
        # The second GOAWAY of a graceful shutdown.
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
    """The state of one end of a connection.

    Invariants: ``open_streams`` counts the ``streams`` that are not closed, and ``failure`` is set exactly in CLOSED.

    ``goaway_sent`` and ``goaway_received`` are the stream IDs of the last GOAWAY each way, or None.
    ``last_peer_stream_id`` is the last stream that we accepted, and ``highest_peer_stream_id`` the last that the peer
    used. ``awaited`` are released client streams whose late trailers should be reported.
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
        "stream_limit",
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
        adaptive: bool = False,
    ) -> None:
        self.client = client
        self.settings = settings
        self.phase = _OPEN
        self._moves = CLIENT if client else SERVER
        self.send_grammar, self.receive_grammar = (REQUEST, RESPONSE) if client else (RESPONSE, REQUEST)
        self.peer = PeerSettings(peer_is_client=not client)
        self.streams: dict[int, H2Stream] = {}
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
        self.awaited: set[int] = set()
        self.counters = Counters()
        self.guard = FloodGuard(limits or FloodLimits(), strikes)
        self.encoder = HeaderEncoder()
        self.outbox = Outbox(self.encoder, settings)
        self.flow_control = (AdaptiveFlowControl if adaptive else FlowControl)(settings, self.streams, self.outbox)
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
            self.outbox.settings([(SettingCodes.MAX_CONCURRENT_STREAMS.value, self.stream_limit)])

    # --- lifecycle ---

    def advance(self, move: Move) -> None:
        """Make a transition. Raises :class:`LocalProtocolError`, and changes nothing, if it is illegal."""
        phase = self._moves.get((self.phase, move))
        if phase is None:
            what = move.name.lower().replace("_", " ")
            raise LocalProtocolError(
                f"the event '{what}' is not allowed on a connection that is {self.phase.name.lower()}"
            )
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
        """Record a connection error caused by the peer. The final GOAWAY must already be queued."""
        self.advance(Move.FAILED)
        self.failure = error

    @property
    def can_open(self) -> bool:
        """Whether a client may open a stream now."""
        # Hot path: equivalent to a lookup of STREAM_OPENED in the client's table.
        return (
            self.client
            and self.phase is _OPEN
            and self.open_streams < self.peer.max_concurrent_streams
            and self.next_stream_id <= MAX_STREAM_ID
        )

    def give_up_stream_ids(self) -> None:
        """Open no further stream on this client's connection. The open ones continue."""
        self.next_stream_id = MAX_STREAM_ID + 2

    @property
    def exhausted(self) -> bool:
        """Whether no stream can ever be opened: the connection failed, or its IDs are used up (RFC 9113 §5.1.1)."""
        return self.failure is not None or self.next_stream_id > MAX_STREAM_ID

    @property
    def drained(self) -> bool:
        """Whether no stream is left and none can come.

        A client knows that from any GOAWAY of the server. A server knows it from its own last one; after the first, of
        the highest id, streams may still be on their way.
        """
        last_said = self.goaway_received is not None if self.client else self.goaway_sent not in (None, MAX_STREAM_ID)
        return last_said and not self.streams

    # --- streams ---

    def add_stream(self, stream_id: int) -> H2Stream:
        """Create and register a stream."""
        if self.phase is not _OPEN:  # in OPEN the transition changes nothing, so the hot path skips it
            self.advance(Move.STREAM_OPENED)
        flow = self.flow_control
        flow.newest_stream_id = stream_id
        stream = H2Stream(stream_id, self.peer.initial_window, flow.stream_window, self.settings.max_message)
        self.streams[stream_id] = stream
        self.open_streams += 1
        self.counters.opened += 1
        return stream

    def end_sending(self, stream: H2Stream) -> None:
        """Account for a stream whose last byte of ours has been taken for sending."""
        self.guard.call_completed()
        if stream.receive_phase is not DONE:
            if self.client or (type(stream.deframer) is RawBody and stream.deframer.lingers):
                return
            # A server that has responded early stops the request with NO_ERROR (RFC 9113 §8.1; gRPC over HTTP/2,
            # "Responses").
            self.outbox.control(reset_frame(stream.id, ErrorCodes.NO_ERROR))
            stream.receive_phase = DONE
            stream.deaf = True
        self.close(stream)

    def abandon(self, stream: H2Stream) -> None:
        """End both directions at once, without a frame; that is a failure unless the response was complete."""
        if stream.closed:
            return
        self.counters.failed += not (self.client and stream.receive_phase is DONE)
        self.outbox.drop(stream)
        stream.send_phase = stream.receive_phase = DONE
        stream.deaf = True
        self.close(stream)

    def close(self, stream: H2Stream) -> None:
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
