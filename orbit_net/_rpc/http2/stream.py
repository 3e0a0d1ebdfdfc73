"""The state machine, windows and send queue of one HTTP/2 stream.

gRPC allows fewer frame sequences than RFC 9113 §5.1. Each direction has its own grammar::

    request    Headers Message* End                     (client → server)
    response   Headers Message* Trailers | Trailers     (server → client; 1xx headers before it are skipped)

Each direction is in a :class:`Phase`, and each frame is an :class:`Input` that moves it to the next phase. The tables
``REQUEST`` and ``RESPONSE`` hold every legal transition. A frame without a transition is a protocol error: our own if
we try to send the frame, and the peer's if we receive it. A stream is closed when both directions are ``DONE`` or
either side resets it.

The tables allow two sequences beyond the grammar, because HTTP/2 allows them. A request may end with trailers, which
are ignored. A response may end without trailers, as that of a non-gRPC server does.
"""

from __future__ import annotations

from enum import IntEnum
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.http2.deframer import Deframer
from orbit_net._rpc.http2.receive_window import ReceiveWindow

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._rpc.http2.header_block import Field, HeaderBlock
    from orbit_net._rpc.http2.hpack import HeaderTemplate


class Phase(IntEnum):
    """The state of the sending or receiving direction of an HTTP/2 stream."""

    START = 0
    OPEN = 1
    DONE = 2


class Input(IntEnum):
    """What a frame means in its direction; the ``…_END`` forms carry END_STREAM."""

    HEADERS = 0
    HEADERS_END = 1
    DATA = 2
    DATA_END = 3


# Hot paths use these names: on Python 3.11, looking a member up on its enum costs more than a function call.
START, OPEN, DONE = Phase
ON_HEADERS, ON_HEADERS_END, ON_DATA, ON_DATA_END = Input

REQUEST: Final[Mapping[Phase, Mapping[Input, Phase]]] = {
    START: {ON_HEADERS: OPEN, ON_HEADERS_END: DONE},
    # gRPC has no request trailers, HTTP/2 does (RFC 9113 §8.1): they end the request and their text is dropped.
    OPEN: {ON_DATA: OPEN, ON_DATA_END: DONE, ON_HEADERS_END: DONE},
    DONE: {},
}

RESPONSE: Final[Mapping[Phase, Mapping[Input, Phase]]] = {
    START: {ON_HEADERS: OPEN, ON_HEADERS_END: DONE},
    # A non-gRPC server may end a body without trailers. The call maps that to a status.
    OPEN: {ON_DATA: OPEN, ON_DATA_END: DONE, ON_HEADERS_END: DONE},
    DONE: {},
}


Tail = tuple["HeaderTemplate | None", "Sequence[Field]"]
"""How our direction ends after its last byte: trailers as template and extra fields, or :data:`END`."""

END: Final[Tail] = (None, ())
"""End with an END_STREAM flag and no trailers."""


class H2Stream:
    """One stream of an HTTP/2 connection.

    Attributes:
        out_size: Bytes queued in ``out``, less ``out_offset``.
        unread: Flow-controlled bytes that the peer has sent and the application has not consumed.
        ahead: The part of ``unread`` that is charged but has not arrived.
        received: Bytes received while the link was measured.
        outgrew: Its reader has waited for bulk data, and so can use a larger window.
        deaf: Further input is discarded.
        wanted: A task waits for the next message.
        watched: A task waits for ``out`` to drain.
        content_left: The remainder of the peer's content-length, if it sent one.
        grants: The number of WINDOW_UPDATEs received.
        released: The application has finished with the stream, which is removed once it is closed.
        answered: We have sent DATA on it.
        opened_at: When a server read the request; ``timeout`` is its grpc-timeout.
        sent_at: When the program last sent a streamed message on it, in stopwatch time.
        bodiless: The response headers, until a body follows them.
    """

    # The flags are independent of the phases: each belongs to the outbox, the driver or the receiver.
    __slots__ = (
        "ahead",
        "answered",
        "bodiless",
        "content_left",
        "deaf",
        "deframer",
        "grants",
        "id",
        "opened_at",
        "out",
        "out_offset",
        "out_size",
        "outgrew",
        "queued",
        "receive_phase",
        "receive_window",
        "received",
        "released",
        "send_phase",
        "send_window",
        "sent_at",
        "tail",
        "timeout",
        "unread",
        "wanted",
        "watched",
    )

    def __init__(self, stream_id: int, send_window: int, receive_window: int, message_limit: int) -> None:
        self.id = stream_id
        self.send_phase = START
        self.receive_phase = START
        self.send_window = send_window
        self.grants = 0
        self.receive_window = ReceiveWindow(receive_window)
        self.content_left: int | None = None
        self.unread = 0
        self.ahead = self.received = 0
        self.wanted = self.outgrew = False
        self.deaf = False
        self.answered = False
        self.released = False
        self.opened_at = 0.0
        self.sent_at = 0.0
        self.timeout: float | None = None
        self.bodiless: HeaderBlock | None = None
        self.deframer = Deframer(message_limit)
        self.out: list[bytes] = []
        self.out_offset = 0
        self.out_size = 0
        self.tail: Tail | None = None
        self.queued = False
        self.watched = False

    @property
    def closed(self) -> bool:
        """Whether neither side has anything to send on it any more."""
        return self.send_phase is DONE and self.receive_phase is DONE and self.tail is None

    def discard_output(self) -> int:
        """Discard the unsent output, and return its size."""
        size = self.out_size
        self.out.clear()
        self.out_offset = self.out_size = 0
        self.tail = None
        return size

    def cut(self, size: int) -> Sequence[bytes | memoryview]:
        """Remove the next ``size`` bytes of output (1 <= size <= out_size) and return them as pieces, uncopied."""
        self.out_size -= size
        out = self.out
        # Fast path: the whole queue.
        if not self.out_size and not self.out_offset:
            self.out = []
            return out
        pieces: list[bytes | memoryview] = []
        taken = 0
        while size:
            piece = out[taken]
            rest = len(piece) - self.out_offset
            if rest <= size:
                pieces.append(memoryview(piece)[self.out_offset :] if self.out_offset else piece)
                taken += 1
                self.out_offset = 0
                size -= rest
            else:
                pieces.append(memoryview(piece)[self.out_offset : self.out_offset + size])
                self.out_offset += size
                size = 0
        del out[:taken]
        return pieces

    def __repr__(self) -> str:
        phases = f"sending {self.send_phase.name}, receiving {self.receive_phase.name}"
        return f"<Stream {self.id}: {phases}, {self.out_size} bytes queued, {self.unread} unread>"
