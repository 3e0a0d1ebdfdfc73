"""What counts the messages of one stream, and tells observers of them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._base.observe.call_record import failed
from orbit_net._rpc.http2.deframer import CompressedMessage

if TYPE_CHECKING:
    from collections.abc import MutableSequence

    from orbit_net._base.observe.call_record import CallObserver
    from orbit_net._rpc.transport.stream import Stream
    from orbit_net.status import Status


class Meter:
    """A :class:`StreamMeter`, and what is known of an attempt. Made only where somebody observes.

    It is an :class:`AttemptRecord`, whose ``observers`` are told of messages. Those are
    numbered only where somebody is.
    """

    __slots__ = (
        "compressed_size",
        "ends",
        "fields",
        "number",
        "observers",
        "peer",
        "previous",
        "received",
        "received_bytes",
        "seconds",
        "sent",
        "sent_bytes",
        "status",
        "tells",
        "transparent",
        "waited",
    )
    # Set by whoever makes one, in one step: of what a call that is observed costs more, half are calls of functions.
    peer: Any
    observers: list[CallObserver]
    tells: bool
    ends: bool
    fields: MutableSequence[tuple[bytes, bytes]]
    number: int
    previous: int
    transparent: bool
    waited: float | None
    sent: int
    sent_bytes: int
    received: int
    received_bytes: int
    compressed_size: int
    status: Status
    seconds: float

    def on_sent(self, message: bytes) -> None:
        """Tell of a message that was queued."""
        self.sent += 1
        size = len(message)
        # One that was compressed elsewhere, and is passed on as it is, does not know what it was.
        before = (message.size or size) if isinstance(message, CompressedMessage) else size
        for observer in self.observers:
            try:
                observer.message_sent(self, before, size)
            except BaseException as error:  # noqa: BLE001 - whatever an observer does, the call goes on
                failed(observer, error)

    def on_received(self, message: bytes) -> None:
        """Tell of a message that was taken; of one that is compressed when its size is known."""
        self.received += 1
        self.compressed_size = len(message)
        if type(message) is not CompressedMessage:
            self.on_inflated(len(message))

    def on_inflated(self, size: int) -> None:
        """Tell of the message that was taken last, which has ``size`` bytes without its compression."""
        if self.tells:
            for observer in self.observers:
                try:
                    observer.message_received(self, size, self.compressed_size)
                except BaseException as error:  # noqa: BLE001 - see above
                    failed(observer, error)

    def on_released(self, stream: Stream) -> None:
        """Take notice that the call has let go of the stream."""

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.number}, {self.sent_bytes} bytes sent, {self.received_bytes} received>"
