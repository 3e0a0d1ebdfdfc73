"""The state of one stream: both phases, both windows, the message under way and the bytes still to be sent."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.http2.deframer import Deframer
from orbit_net._rpc.http2.grammar import Phase
from orbit_net._rpc.http2.receive_window import ReceiveWindow

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.http2.hpack import Field, HeaderBlock, HeaderTemplate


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
