"""The stream interface of a client call, which hides whether it has one attempt or several hedged ones."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit_net._rpc.http2 import HeaderBlock
    from orbit_net._rpc.transport.stream import Failure, StreamMeter


class AttemptStream(Protocol):
    """The stream of a call: an :class:`orbit_net.net.Stream`, or a :class:`FanoutStream` over hedged attempts.

    After any operation that returns no message, the call rereads its stream, which may have been replaced.
    """

    @property
    def headers(self) -> HeaderBlock | None:
        """The response headers, once they have arrived."""

    @property
    def trailers(self) -> HeaderBlock | None:
        """The trailers, once they have arrived."""

    @property
    def ended(self) -> bool:
        """Whether the response is complete."""

    @property
    def failure(self) -> Failure | None:
        """The reason why the stream ended abnormally."""

    @property
    def inbox(self) -> Collection[bytes]:
        """The received messages that have not been read."""

    @property
    def meter(self) -> StreamMeter | None:
        """The byte and message counter for observers."""

    async def arrival(self) -> None:
        """Wait until something arrives or the stream ends. Safe to cancel."""

    async def receive(self) -> bytes | None:
        """Return the next message, or None if this stream has no more. Safe to cancel."""

    def send(self, message: bytes, *, end: bool = False) -> bool:
        """Queue a message; False when the caller should wait for :meth:`room` before the next."""

    def send_end(self) -> None:
        """Queue the end of the request."""

    async def room(self) -> None:
        """Wait until the send queue has capacity or the stream ends. Safe to cancel."""

    def reset(self, error_code: int) -> None:
        """Send RST_STREAM immediately."""

    def fail(self, failure: Failure) -> None:
        """Fail the stream locally."""

    def release(self) -> None:
        """Release the stream, resetting it if it is still open."""
