"""A call in which both sides send as they like, for threads that block."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

from orbit_net._base.public import set_module
from orbit_net._rpc.sync.response_stream import ResponseStream

if TYPE_CHECKING:
    from types import TracebackType

    from orbit_net._rpc.client.call import ClientStream as AsyncStream


Request = TypeVar("Request")
Reply = TypeVar("Reply")


@set_module("orbit_net.sync")
class ClientStream(ResponseStream[Reply], Generic[Request, Reply]):
    """One call: a block that sends messages of one type and receives messages of another, or an iterator of these.

    Every operation raises :class:`~orbit_net.errors.RpcError` when the call has failed. Leaving the block normally
    waits for the status of a call whose answer is due; leaving it early or by an exception cancels the call. One thread
    may receive while others send.
    """

    _call: AsyncStream[Request, Reply]

    def send_message(self, message: Request, *, end: bool = False, compress: bool = True) -> None:
        """Send one message; ``end`` says that it is the last.

        Returns when it is queued, and waits for the server's window. ``compress=False`` sends this message as it is.
        Raises :class:`~orbit_net.errors.EncodeError` when the message does not fit its type; the call goes on then.
        """
        self._run(self._send, message, end, compress)

    async def _send(self, message: Request, end: bool, compress: bool) -> None:
        await self._call.send_message(message, end=end, compress=compress)

    def end(self) -> None:
        """End the request; the server may go on."""
        self._run(self._call.end)

    def recv_message(self) -> Reply | None:
        """Return the next message, or None after the last one of a call that ended with OK."""
        return self._receive()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if kind is None and not self._over:
                self._run(self._leave)
        finally:
            self.close()

    async def _leave(self) -> None:
        await self._call.__aexit__(None, None, None)
