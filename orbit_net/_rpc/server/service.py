"""The base class of generated services, which adapts plain methods to handlers of the four call types."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

from orbit_net._base.aio.user_errors import close_iterator
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from grpclib.const import Handler

    from orbit_net._rpc.server.call import ServerStream


@set_module("orbit_net.server")
class Service(ABC):
    """The base class of services. A generated subclass maps method paths to its methods in ``__mapping__``."""

    @abstractmethod
    def __mapping__(self) -> dict[str, Handler]:
        """Return a ``grpclib.const.Handler`` for each method path."""

    def __descriptors__(self) -> tuple[bytes, ...]:
        """Return the serialized ``FileDescriptorProto`` of each file that defines the service, and of its imports.

        Generated bases override this. Without descriptors, server reflection can only list the service's name.
        """
        return ()

    def _unary_unary(
        self, method: Callable[[Any], Awaitable[Any]]
    ) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        async def handle(stream: ServerStream[Any, Any]) -> None:
            await stream.send_message(await method(await stream.recv_message()))

        return handle

    def _unary_stream(
        self, method: Callable[[Any], AsyncIterator[Any]]
    ) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        async def handle(stream: ServerStream[Any, Any]) -> None:
            replies = method(await stream.recv_message())
            if not hasattr(replies, "__aiter__"):
                raise _no_replies(stream, replies)
            await _send_all(stream, replies)

        return handle

    def _stream_unary(
        self, method: Callable[[AsyncIterator[Any]], Awaitable[Any]]
    ) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        async def handle(stream: ServerStream[Any, Any]) -> None:
            await stream.send_message(await method(stream))

        return handle

    def _stream_stream(
        self, method: Callable[[ServerStream[Any, Any]], Awaitable[None] | AsyncIterator[Any]]
    ) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        async def handle(stream: ServerStream[Any, Any]) -> None:
            answer: Any = method(stream)
            # Either an async generator that yields responses, or a coroutine that sends them on the stream.
            if hasattr(answer, "__aiter__"):
                await _send_all(stream, answer)
            else:
                await answer

        return handle


def _no_replies(stream: ServerStream[Any, Any], returned: object) -> TypeError:
    if isinstance(returned, Coroutine):
        returned.close()  # avoids the "never awaited" warning
    return TypeError(f"{stream.method} has a streaming response: its method must be an 'async def' that uses 'yield'")


async def _send_all(stream: ServerStream[Any, Any], replies: AsyncIterator[Any]) -> None:
    """Send what a generator yields, and close it in this task whatever happens."""
    try:
        async for reply in replies:
            sending = stream.send_message(reply)
            del reply  # do not keep the message alive during backpressure
            await sending
    finally:
        await close_iterator(replies, f"the generator of {stream.method}")
