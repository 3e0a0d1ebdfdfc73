"""The blocking iterator over the messages of a streaming gRPC response."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Generic, Self, TypeVar

from orbit_net._base.on_drop import OnDrop
from orbit_net._base.public import set_module
from orbit_net._rpc.client.stub import CallInfo
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from types import TracebackType

    from orbit_net._rpc.client.call import ClientStream as AsyncStream
    from orbit_net._rpc.sync.loop_thread import LoopThread


Reply = TypeVar("Reply")
Result = TypeVar("Result")

_BURST: Final = 64
"""The maximum number of buffered messages fetched from the loop in one round trip."""


@set_module("orbit_net.sync")
class ResponseStream(CallInfo, Generic[Reply]):
    """A blocking iterator over the responses of a call that has already started.

    The call is cancelled by :meth:`close`, by exiting the ``with`` block, by garbage collection, and by a
    KeyboardInterrupt while waiting for a message. Raises :class:`~orbit_net.errors.RpcError` if the call fails. One
    thread may receive at a time.
    """

    def __init__(self, thread: LoopThread, call: AsyncStream[Any, Reply], owner: object) -> None:
        super().__init__(call)
        self._thread = thread
        self._owner = owner  # keeps the channel from being collected and closed
        self._arrived: deque[Reply | None] = deque()
        self._error: BaseException | None = None
        self._closed = False
        self._closer: int | None = None
        """The thread that closed it before its end. No other may take that for the end of the response."""
        self._has_status = False
        """Whether the exit of a block has got the status. Another thread may then go on reading the replies."""
        self._on_drop = OnDrop(partial(_close, thread, call))

    def _run(self, function: Callable[..., Awaitable[Result]], *args: Any) -> Result:
        return self._thread.run(function, *args, interrupted=self._call.close)

    def _receive(self) -> Reply | None:
        if not self._arrived:
            if self._error is not None:
                raise self._error
            self._run(self._fetch)
        return self._arrived.popleft()

    async def _fetch(self) -> None:
        """Wait for one message, and take any others that are buffered. An error is deferred until they are consumed."""
        try:
            while True:
                message = await self._call.recv_message()
                self._arrived.append(message)
                if message is None or len(self._arrived) == _BURST or not self._call.arrived:
                    return
        except Exception as error:
            if not self._arrived:
                raise
            self._error = error

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Reply:
        try:
            is_closed_by_other = self._closed and self._closer not in (None, self._thread.threads.get_ident())
            if is_closed_by_other and not self._has_status:
                raise RpcError(Status.CANCELLED, "the call was cancelled by another thread")
            message = self._receive() if is_closed_by_other or not self._closed else None
        except BaseException:
            self.close()
            self._closer = None
            raise
        if message is None:
            self.close()
            self._closer = None
            raise StopIteration
        return message

    def close(self) -> None:
        """Cancel the call if it is still open. Thread-safe and idempotent; does not wait."""
        if not self._closed:
            self._closer = self._thread.threads.get_ident()
            _close(self._thread, self._call)
            self._on_drop.disarm()
            self._closed = True

    def cancel(self) -> None:
        """Cancel the call if it is still open. An alias of :meth:`close`."""
        self.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._call!r}>"


def _close(thread: LoopThread, call: AsyncStream[Any, Any]) -> None:
    with suppress(ConfigurationError):  # the program is exiting, or this is a forked process
        thread.call_soon(call.close)
        thread.threads.prepare_for_fork()
