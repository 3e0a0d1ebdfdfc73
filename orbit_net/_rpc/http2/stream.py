"""The state machine, windows and send queue of one HTTP/2 stream.

gRPC allows fewer frame sequences than RFC 9113 §5.1. Each direction has its own grammar::

    request    Headers Message* End                     (client → server)
    response   Headers Message* Trailers | Trailers     (server → client; 1xx headers before it are skipped)

Each direction has a :class:`Phase`, and each frame is an :class:`Input`. The tables hold every legal transition. A
missing key is a local protocol error when sending, and the peer's when receiving. A stream is closed when both
directions are ``DONE`` or either side resets it.
"""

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
        # A non-gRPC server may end a body without trailers. The call maps that to a status.
        (Phase.OPEN, Input.DATA_END): Phase.DONE,
        (Phase.OPEN, Input.HEADERS_END): Phase.DONE,
    }
)


Tail = tuple["HeaderTemplate | None", "Sequence[Field]"]
"""How our direction ends after its last byte: trailers as template and extra fields, or :data:`END`."""

END: Final[Tail] = (None, ())
"""End with an END_STREAM flag and no trailers."""


class Stream:
    """One stream of an HTTP/2 connection.

    Attributes:
        out_size: Bytes queued in ``out``, less ``out_offset``.
        unread: Flow-controlled bytes that the peer has sent and the application has not consumed.
        ahead: The part of ``unread`` that is charged but has not arrived.
        deaf: Further input is discarded.
        wanted: A task waits for the next message.
        watched: A task waits for ``out`` to drain.
        held: A message waits for capacity on the connection.
        content_left: The remainder of the peer's content-length, if it sent one.
        grants: The number of WINDOW_UPDATEs received.
        released: The application has finished with the stream, which is removed once it is closed.
        answered: We have sent DATA on it.
        opened_at: When a server read the request; ``timeout`` is its grpc-timeout.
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
        """Discard the unsent output, and return its size."""
        size = self.out_size
        self.out.clear()
        self.out_offset = self.out_size = 0
        self.tail = None
        return size

    def cut(self, size: int) -> list[bytes | memoryview]:
        """Remove the next ``size`` bytes of output (1 <= size <= out_size) and return them as pieces, uncopied."""
        self.out_size -= size
        # Fast path: the whole queue.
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
