"""The replies of a call whose requests are given at its beginning."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from orbit_net._base.public import set_module
from orbit_net._rpc.client.call_facts import CallFacts

if TYPE_CHECKING:
    from collections.abc import AsyncIterable, Iterable
    from types import TracebackType

    from orbit_net._rpc.client.call import ClientStream


Reply = TypeVar("Reply")


@set_module("orbit_net.client")
class ResponseStream(CallFacts, Generic[Reply]):
    """The replies of a call, to be iterated over.

    The request is sent when the iteration begins, or on entering ``async with``. To leave early, use the block, or call
    :meth:`aclose`: the server is told at once. Raises :class:`~orbit_net.errors.RpcError` when the call fails.
    """

    __slots__ = ("_begun", "_request", "_sent")

    def __init__(self, call: ClientStream[Any, Reply], request: Any) -> None:
        super().__init__(call)
        self._request = request
        self._begun = False
        self._sent = False

    async def _send(self) -> None:
        """Send the request; what was cancelled before the message was queued can be repeated."""
        self._begun = True
        try:
            await self._call.send_message(self._request, end=True)
        finally:
            self._sent = self._call.sent > 0

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Reply:
        try:
            if not self._sent:
                await self._send()
            message: Reply | None = await self._call.recv_message()
        # Not for a cancellation: whoever gave up waiting for a reply may ask for it again.
        except Exception:
            self._call.close()
            raise
        if message is None:
            self._call.close()
            raise StopAsyncIteration
        return message

    async def __aenter__(self) -> Self:
        try:
            if not self._sent:
                await self._send()
        except BaseException:
            self._call.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._call.close()

    async def aclose(self) -> None:
        """Cancel the call if it is still open. Does not wait."""
        self._call.close()

    def __del__(self) -> None:
        # One that was never iterated over has sent nothing, and its call has no end to be told of.
        if self._begun:
            self._call.close()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._call!r}>"


class Conversation(ResponseStream[Reply]):
    """The replies of a full-duplex call whose requests come from an iterable, while the replies are read.

    The iterable is read by a task of the channel, as far ahead as the server takes messages, and closed when the call
    is over. What it raises cancels the call, and is raised where the replies are read.
    """

    __slots__ = ()

    def __init__(self, call: ClientStream[Any, Reply], requests: Iterable[Any] | AsyncIterable[Any]) -> None:
        super().__init__(call, requests)

    async def _send(self) -> None:
        self._begun = True
        try:
            await self._call.send_request()
        except BaseException:
            # Half of a call is no use to anybody: its requests have not begun.
            self._call.close()
            raise
        self._call.start_sender(self._request)
        self._sent = True
