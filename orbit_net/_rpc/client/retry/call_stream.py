"""What a call sends on and receives from."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit_net._rpc.http2 import HeaderBlock
    from orbit_net._rpc.transport.stream import Failure, StreamMeter


class CallStream(Protocol):
    """The stream of a call: that of its one attempt, or what stands for those of several.

    :class:`orbit_net.net.Stream` is one, with the meaning that is documented there;
    :class:`FanoutStream` is the other. The call looks for its stream anew after
    each operation that has returned without a message: it may be another one by then.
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
        """Why the stream has ended before its proper end."""

    @property
    def inbox(self) -> Collection[bytes]:
        """Messages that have arrived and were not taken."""

    @property
    def meter(self) -> StreamMeter | None:
        """What counts its messages for observers."""

    async def arrival(self) -> None:
        """Wait until something arrives, or the stream is over. Cancellation: nothing is lost."""

    async def receive(self) -> bytes | None:
        """Return the next message, or None when there will be none here. Cancellation: nothing is lost."""

    def send(self, message: bytes, *, end: bool = False) -> bool:
        """Queue a message; False when the caller should wait for :meth:`room` before the next."""

    def send_end(self) -> None:
        """Queue the end of the request."""

    async def room(self) -> None:
        """Wait until more may be queued, or nobody wants it any more. Cancellation: nothing is lost."""

    def reset(self, error_code: int) -> None:
        """Abandon what is under way at once."""

    def fail(self, failure: Failure) -> None:
        """End the stream from our side."""

    def release(self) -> None:
        """Say that the call is over; what was still open is reset."""
