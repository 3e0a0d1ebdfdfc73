"""The blocking interface of a bidirectional streaming call."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, Self, TypeVar

from orbit_net._base.public import set_module
from orbit_net._rpc.sync.response_stream import ResponseStream

if TYPE_CHECKING:
    from types import TracebackType

    from orbit_net._rpc.client.call import ClientStream as AsyncStream


Request = TypeVar("Request")
Reply = TypeVar("Reply")


@set_module("orbit_net.sync")
class ClientStream(ResponseStream[Reply], Generic[Request, Reply]):
    """A blocking bidirectional call: a context manager, and an iterator over the responses.

    Every operation raises :class:`~orbit_net.errors.RpcError` if the call has failed. A normal exit from the block
    waits for the final status as that of :class:`orbit_net.client.ClientStream` does. Any other exit cancels the call.
    One thread may receive while others send.
    """

    _call: AsyncStream[Request, Reply]

    def send_message(self, message: Request, *, end: bool = False, compress: bool = True) -> None:
        """Send one message, and with ``end`` close the sending side.

        Returns when the message is queued, and blocks under backpressure. ``compress=False`` sends it uncompressed.
        Raises :class:`~orbit_net.errors.EncodeError` if it does not match its type; the call stays open. Raises
        :class:`~orbit_net.errors.LocalProtocolError` if the server has already ended the call with OK.
        """
        self._run(self._send, message, end, compress)

    async def _send(self, message: Request, end: bool, compress: bool) -> None:
        await self._call.send_message(message, end=end, compress=compress)

    def end(self) -> None:
        """Close the sending side. The server may keep sending."""
        self._run(self._call.end)

    def recv_message(self) -> Reply | None:
        """Return the next message, or None after the last one of a call that ended with OK."""
        return self._receive()

    def _receive(self) -> Reply | None:
        message = super()._receive()
        self._call._call.note_read()  # noqa: SLF001
        return message

    def __iter__(self) -> Self:
        aiter(self._call)  # notes that leaving the block may be a break
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if kind is None and not self._closed:
                self._run(self._leave)
        finally:
            self.close()

    async def _leave(self) -> None:
        try:
            await self._call._leave(unread=len(self._arrived))  # noqa: SLF001
        finally:
            self._has_status = self._call._call.ended  # noqa: SLF001
            self._call.close()
