"""Counts the messages and bytes of each HTTP/2 stream, for metrics and traces."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._base.observe.call_record import failed
from orbit_net._rpc.http2.deframer import CompressedMessage

if TYPE_CHECKING:
    from collections.abc import MutableSequence

    from orbit_net._base.observe.call_record import CallObserver
    from orbit_net._rpc.transport.stream import StreamOutcome
    from orbit_net.status import Status


class Meter:
    """A :class:`StreamMeter` that is also the :class:`AttemptRecord` of its stream. Created only for observed calls."""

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
    # Set by the creator: an __init__ call would be a large part of the cost of observing a call.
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
        """Report a queued message to the observers."""
        self.sent += 1
        size = len(message)
        # A message that was compressed elsewhere and is forwarded has no known original size.
        before = (message.size or size) if isinstance(message, CompressedMessage) else size
        for observer in self.observers:
            try:
                observer.message_sent(self, before, size)
            except BaseException as error:  # noqa: BLE001 - an observer must not fail the call
                failed(observer, error)

    def on_received(self, message: bytes) -> None:
        """Count a consumed message. A compressed one is reported later, by :meth:`on_inflated`."""
        self.received += 1
        self.compressed_size = len(message)
        if type(message) is not CompressedMessage:
            self.on_inflated(len(message))

    def on_inflated(self, size: int) -> None:
        """Report the last consumed message, whose uncompressed size is ``size``."""
        if self.tells:
            for observer in self.observers:
                try:
                    observer.message_received(self, size, self.compressed_size)
                except BaseException as error:  # noqa: BLE001 - an observer must not fail the call
                    failed(observer, error)

    def on_released(self, stream: StreamOutcome) -> None:
        """Called when the stream is released, if ``ends`` is set."""

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.number}, {self.sent_bytes} bytes sent, {self.received_bytes} received>"
