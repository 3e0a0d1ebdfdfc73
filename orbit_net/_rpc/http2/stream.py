"""The state of one stream: both phases, both windows, the message under way and the bytes still to be sent."""

from __future__ import annotations

from collections import deque
from enum import IntEnum
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.http2.deframer import Deframer
from orbit_net._rpc.http2.receive_window import ReceiveWindow

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._rpc.http2.header_block import Field, HeaderBlock
    from orbit_net._rpc.http2.hpack import HeaderTemplate


# Theory of operation: what may follow what on one stream.
#
# HTTP/2 sees a stream as open, half-closed and closed (RFC 9113 §5.1); gRPC allows far less on it. Each direction of
# a stream is a sentence of its own grammar, and a stream is the pair of them:
#
#     request    Headers Message* End                     (client → server)
#     response   Headers Message* Trailers | Trailers     (server → client; 1xx headers before it are skipped)
#
# Both sides keep both sentences, one that they speak and one that they hear. A direction is a
# :class:`Phase`; a frame is an :class:`Input`; the tables below hold every legal step, and a missing key is a protocol
# error: ours (:class:`~orbit_net.errors.LocalProtocolError`) in the direction that we speak, the peer's in the other.
# A stream is closed when both directions are ``DONE`` or one side resets it.


class Phase(IntEnum):
    """How far one direction of a stream has come."""

    START = 0
    OPEN = 1
    DONE = 2


class Input(IntEnum):
    """What a frame means in its direction; the ``…_END`` forms carry END_STREAM."""

    HEADERS = 0
    HEADERS_END = 1
    DATA = 2
    DATA_END = 3
    INFORMATIONAL = 4


REQUEST: Mapping[tuple[int, int], Phase] = MappingProxyType(
    {
        (Phase.START, Input.HEADERS): Phase.OPEN,
        (Phase.START, Input.HEADERS_END): Phase.DONE,
        (Phase.OPEN, Input.DATA): Phase.OPEN,
        (Phase.OPEN, Input.DATA_END): Phase.DONE,
        # gRPC has no request trailers, HTTP/2 does (RFC 9113 §8.1): they end the request and their text is dropped.
        (Phase.OPEN, Input.HEADERS_END): Phase.DONE,
    }
)

RESPONSE: Mapping[tuple[int, int], Phase] = MappingProxyType(
    {
        (Phase.START, Input.INFORMATIONAL): Phase.START,
        (Phase.START, Input.HEADERS): Phase.OPEN,
        (Phase.START, Input.HEADERS_END): Phase.DONE,
        (Phase.OPEN, Input.DATA): Phase.OPEN,
        # A body without trailers is what an HTTP server that knows no gRPC sends: the call maps it to a status.
        (Phase.OPEN, Input.DATA_END): Phase.DONE,
        (Phase.OPEN, Input.HEADERS_END): Phase.DONE,
    }
)


Tail = tuple["HeaderTemplate | None", "Sequence[Field]"]
"""How our direction ends after its last byte: trailers as template and extra fields, or :data:`END`."""

END: Final[Tail] = (None, ())
"""End with an END_STREAM flag and no trailers."""


class Stream:
    """One stream of one connection.

    Invariants: ``out_size`` is the sum of the pieces in ``out`` less ``out_offset``; ``unread`` is what the peer
    has sent and the application has not taken, in flow-controlled bytes; of these, ``ahead`` are charged and not
    here yet. ``deaf``: whatever still arrives is dropped at once. ``wanted``: somebody waits for the next message.
    ``watched``: somebody waits for ``out`` to drain. ``content_left``: what is still to come of the peer's
    content-length, if it gave one. ``grants`` counts how often the peer opened ``send_window``. ``held``: a message
    waits until less is queued on the connection. ``released``: the application is done with the stream, which is
    forgotten as soon as it is closed. ``answered``: DATA of ours was sent on it. ``opened_at`` and ``timeout``: when
    a server read the request, and its grpc-timeout. ``bodiless``: the response headers, until a body follows them.
    """

    # These are flags, and no phases of a third table. How far a stream has come is in its two phases alone; each flag
    # is a fact of somebody else's: of the outbox (``queued``), of the driver (``watched``, ``wanted``, ``held``,
    # ``released``), of the receiver (``deaf``), and goes with any phase. A table would have to list the products.
    __slots__ = (
        "ahead",
        "answered",
        "bodiless",
        "content_left",
        "deaf",
        "deframer",
        "grants",
        "held",
        "id",
        "opened_at",
        "out",
        "out_offset",
        "out_size",
        "queued",
        "receive_phase",
        "receive_window",
        "released",
        "send_phase",
        "send_window",
        "tail",
        "timeout",
        "unread",
        "wanted",
        "watched",
    )

    def __init__(self, stream_id: int, send_window: int, receive_window: int, message_limit: int) -> None:
        self.id = stream_id
        self.send_phase = Phase.START
        self.receive_phase = Phase.START
        self.send_window = send_window
        self.grants = 0
        self.held = False
        self.receive_window = ReceiveWindow(receive_window)
        self.content_left: int | None = None
        self.unread = 0
        self.ahead = 0
        self.wanted = False
        self.deaf = False
        self.answered = False
        self.released = False
        self.opened_at = 0.0
        self.timeout: float | None = None
        self.bodiless: HeaderBlock | None = None
        self.deframer = Deframer(message_limit)
        self.out: deque[bytes] = deque()
        self.out_offset = 0
        self.out_size = 0
        self.tail: Tail | None = None
        self.queued = False
        self.watched = False

    @property
    def closed(self) -> bool:
        """Whether neither side has anything to send on it any more."""
        return self.send_phase is Phase.DONE and self.receive_phase is Phase.DONE and self.tail is None

    def discard_output(self) -> int:
        """Forget what was not sent yet; return how many bytes that were."""
        size = self.out_size
        self.out.clear()
        self.out_offset = self.out_size = 0
        self.tail = None
        return size

    def cut(self, size: int) -> list[bytes | memoryview]:
        """Remove the next ``size`` bytes of output (1 <= size <= out_size) and return them as pieces, uncopied."""
        self.out_size -= size
        # All of it, as with most calls: the pieces go as they are.
        if not self.out_size and not self.out_offset:
            whole: list[bytes | memoryview] = list(self.out)
            self.out.clear()
            return whole
        pieces: list[bytes | memoryview] = []
        out = self.out
        while size:
            piece = out[0]
            rest = len(piece) - self.out_offset
            if rest <= size:
                pieces.append(memoryview(piece)[self.out_offset :] if self.out_offset else piece)
                out.popleft()
                self.out_offset = 0
                size -= rest
            else:
                pieces.append(memoryview(piece)[self.out_offset : self.out_offset + size])
                self.out_offset += size
                size = 0
        return pieces

    def __repr__(self) -> str:
        phases = f"sending {self.send_phase.name}, receiving {self.receive_phase.name}"
        return f"<Stream {self.id}: {phases}, {self.out_size} bytes queued, {self.unread} unread>"
