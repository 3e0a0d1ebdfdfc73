"""The HTTP/2 events that :meth:`orbit_net._rpc.http2.H2Connection.receive_data` returns.

They are not frozen, because creating a frozen dataclass costs twice as much.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from grpclib.const import Status

    from orbit_net._rpc.http2.header_block import HeaderBlock
    from orbit_net.errors import RemoteProtocolError


class Event:
    """The base class of the events that an HTTP/2 connection reports for received data."""

    __slots__ = ()


@dataclass(slots=True, eq=False)
class HeadersReceived(Event):
    """The headers of a request (on a server) or a response (on a client) arrived."""

    stream_id: int
    block: HeaderBlock


@dataclass(slots=True, eq=False)
class MessagesReceived(Event):
    """Whole messages arrived, in order; a compressed one is a :class:`orbit_net._rpc.http2.deframer.CompressedMessage`.

    Each holds ``len(message) + 5`` bytes of both windows until ``return_credit`` gives them back.
    """

    stream_id: int
    messages: list[bytes]


@dataclass(slots=True, eq=False)
class TrailersReceived(Event):
    """The response ended with its status; alone, without headers before it, it is a trailers-only response."""

    stream_id: int
    block: HeaderBlock


@dataclass(slots=True)
class LateTrailers(Event):
    """Trailers arrived for a stream that we had already reset and released.

    Reported once, and only for streams in ``awaited`` of the :class:`~orbit_net._rpc.http2.state.ConnectionState`.
    """

    stream_id: int
    block: HeaderBlock


@dataclass(slots=True)
class StreamEnded(Event):
    """The peer will send no more on this stream and sent no trailers."""

    stream_id: int


@dataclass(slots=True)
class StreamReset(Event):
    """The peer reset the stream. No more events follow for it."""

    stream_id: int
    error_code: int


@dataclass(slots=True)
class StreamFailed(Event):
    """A stream failed without affecting the connection. No more events follow for it.

    ``reset``: RST_STREAM is already queued. ``unprocessed``: the peer's application never saw the call (GOAWAY, RFC
    9113 §6.8), so it is safe to retry. ``truncated``: it ended inside a message, and without trailers.
    """

    stream_id: int
    status: Status
    reason: str
    reset: bool = False
    unprocessed: bool = False
    truncated: bool = field(default=False, compare=False)


@dataclass(slots=True)
class SettingsReceived(Event):
    """The peer's settings were applied and acknowledged."""

    first: bool


@dataclass(slots=True)
class PingAcknowledged(Event):
    """The peer acknowledged the PING with these eight bytes."""

    opaque: bytes


@dataclass(slots=True)
class GoAwayReceived(Event):
    """The peer sent GOAWAY: it accepts no new streams, and finishes those up to ``last_stream_id``."""

    last_stream_id: int
    error_code: int
    debug_data: bytes


@dataclass(slots=True)
class ConnectionFailed(Event):
    """The peer violated the protocol. GOAWAY is queued, and no more events follow."""

    error: RemoteProtocolError
